//! `bossctl why`: explains a pod's placement, or why it is unscheduled, and breaks down its startup
//! time.

use bossctl_args::{self as args, ReportFormat};
use bossctl_runtime::{Exit, Failure, Session, output, target, terminal};

pub(super) async fn run(args: &args::Why, session: &Session) -> Result<Exit, Failure> {
    let name = target::pod(&args.pod)?;
    let request = session.client.explain_placement(&session.namespace, &name);
    let response = terminal::with_spinner("loading", request)
        .await
        .map_err(|error| Failure::from_client(format!("cannot explain pods/{name}"), &error))?;
    match args.output {
        ReportFormat::Table => terminal::print(&output::placement(&response)),
        ReportFormat::Json => terminal::print(&format!("{:#}\n", serde_json::json!(response))),
    }
    Ok(Exit::Ok)
}
