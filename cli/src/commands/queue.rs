//! `bossctl queue`: shows the share of each namespace, and the pods that wait for capacity.

use std::time::Duration;

use boss_proto::v1::{ListQueueRequest, NamespaceQueue};
use bossctl_args::{self as args, ReportFormat};
use bossctl_runtime::{Exit, Failure, Session, output, terminal};

pub(super) async fn run(args: &args::Queue, session: &Session) -> Result<Exit, Failure> {
    let namespace = if args.all_namespaces { String::new() } else { session.namespace.clone() };
    let request = ListQueueRequest { namespace, name: String::new(), limit: args.limit };
    let response = terminal::with_spinner("loading", session.client.list_queue(request))
        .await
        .map_err(|error| Failure::from_client("cannot list the queue", &error))?;
    match args.output {
        ReportFormat::Table => print_tables(&response.namespaces),
        ReportFormat::Json => terminal::print(&format!("{:#}\n", serde_json::json!(response))),
    }
    Ok(Exit::Ok)
}

fn print_tables(queues: &[NamespaceQueue]) {
    let mut namespaces = Vec::new();
    let mut pods = Vec::new();
    for queue in queues {
        namespaces.push(vec![
            queue.namespace.clone(),
            queue.weight.to_string(),
            output::clean(if queue.guaranteed.is_empty() { "<none>" } else { &queue.guaranteed }),
            format!("{:.1}%", queue.share * 100.0),
            queue.running.to_string(),
            queue.waiting.to_string(),
        ]);
        pods.extend(queue.entries.iter().map(|entry| {
            let waited = Duration::from_secs(entry.waited_seconds.into());
            vec![
                queue.namespace.clone(),
                entry.position.to_string(),
                entry.name.clone(),
                entry.operation.clone(),
                humantime::format_duration(waited).to_string().replace(' ', ""),
                entry.reason.clone(),
                output::clean(&entry.message),
            ]
        }));
    }
    if !namespaces.is_empty() {
        let headers = ["NAMESPACE", "WEIGHT", "GUARANTEED", "SHARE", "RUNNING", "WAITING"];
        terminal::print(&output::plain(&headers, &namespaces));
    }
    if pods.is_empty() {
        return terminal::note("no pods are waiting");
    }
    let headers = ["NAMESPACE", "POSITION", "POD", "OPERATION", "WAITED", "REASON", "MESSAGE"];
    terminal::print(&format!("\n{}", output::plain(&headers, &pods)));
}
