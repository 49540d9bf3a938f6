//! `bossctl build`: builds an image in the cluster, and prints its name.

mod progress;
mod request;

use boss_client::{Error, build::Build};
use boss_proto::{snapshots, v1};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, output::clean, terminal};

use self::progress::Progress;
use super::{
    pod_snapshot,
    signals::{self, SIGINT, SIGTERM, Signals},
};

const ACTION: &str = "cannot build the image";

pub(super) async fn run(args: &args::Build, session: &Session) -> Result<Exit, Failure> {
    let mut signals = Signals::listen(&[SIGINT, SIGTERM]);
    let mut started = None;
    let number = tokio::select! {
        result = Box::pin(build(args, session, &mut started)) => return result,
        number = signals.termination() => number,
    };
    if let Some(build) = started {
        build
            .cancel()
            .await
            .map_err(|error| Failure::from_client("cannot cancel the build", &error))?;
        terminal::note("build canceled");
    }
    Ok(signals::exit_status(number))
}

async fn build(
    args: &args::Build,
    session: &Session,
    started: &mut Option<Build>,
) -> Result<Exit, Failure> {
    let request = request::from_args(args).await?;
    let start = Box::pin(Build::start(&session.client, &session.namespace, request));
    let build = started
        .insert(terminal::with_spinner("uploading the context", start).await.map_err(failure)?);
    if args.detach {
        terminal::print(&format!("{}\n", build.name()));
        return Ok(Exit::Ok);
    }
    let status = follow(build, Progress::new(args)).await.map_err(failure)?;
    if args.tag.is_empty() {
        terminal::print(&format!("{}\n", snapshots::image(&status.snapshot_name)));
    }
    for tag in &args.tag {
        if args.push {
            pod_snapshot::push(status.snapshot_name.clone(), tag, session).await?;
        } else {
            terminal::print(&format!("{tag}\n"));
        }
    }
    Ok(Exit::Ok)
}

async fn follow(build: &mut Build, mut progress: Progress) -> Result<v1::BuildStatus, Error> {
    while let Some(event) = build.next().await? {
        progress.show(event);
    }
    progress.finish();
    build.wait().await
}

fn failure(error: Error) -> Failure {
    let failure = Failure::from_client(ACTION, &error);
    match error {
        Error::Precondition(detail) => {
            Failure { exit: Exit::Failed, reason: clean(&detail.message), ..failure }
        }
        _ => failure,
    }
}
