//! Prints the end of a log from a sandbox's record.

use std::io::{self, IsTerminal};

use boss_proto::{
    history::{DELETED, FORBIDDEN},
    v1::{self, SandboxRecord},
};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, output::clean, target, terminal};

use super::{Printer, multi_pod::PODS_MAX, since};
use crate::commands::history;

const ACTION: &str = "cannot read the recorded log";

/// Serves `--history`.
pub(super) async fn run(args: &args::Logs, session: &Session) -> Result<Exit, Failure> {
    let mut result = Ok(Exit::Ok);
    let mut sandboxes = select(args, session, PODS_MAX + 1).await?;
    if sandboxes.len() > PODS_MAX {
        sandboxes.truncate(PODS_MAX);
        terminal::note(&format!("Only the latest {PODS_MAX} sandboxes are shown."));
    }
    for sandbox in sandboxes.iter().rev() {
        result = result.and(print(args, &fetch(sandbox, session).await?, session));
    }
    result
}

/// Looks for a record after no pod was found. Only an id is served from it: names and labels are
/// reused, and a script that waits for a new pod must not get the log of an earlier one.
pub(super) async fn fall_back(
    args: &args::Logs,
    session: &Session,
    failure: Failure,
) -> Result<Exit, Failure> {
    let Ok(sandboxes) = select(args, session, 1).await else { return Err(failure) };
    match fetch(&sandboxes[0], session).await {
        Ok(record) if args.pod.is_some() && sandboxes[0] != record.name => {
            if record.state == DELETED {
                return print(args, &record, session);
            }
            let args = args::Logs { pod: Some(record.name), ..args.clone() };
            super::print_current(&args, session).await
        }
        Ok(record) if record.state == DELETED => {
            let name = clean(&record.name);
            Err(failure
                .with_hint(format!("pod {name} was deleted: add --history for the end of its log")))
        }
        _ => Err(failure),
    }
}

/// Returns at least one name or id, newest first.
async fn select(
    args: &args::Logs,
    session: &Session,
    limit: usize,
) -> Result<Vec<String>, Failure> {
    let labels = match (&args.pod, &args.labels) {
        (Some(pod), None) => return Ok(vec![target::pod(pod)?]),
        (None, Some(labels)) => labels,
        _ => return Err(Failure::bad_input(ACTION, "specify either a sandbox or a selector")),
    };
    let listed = session.client.history(&session.namespace, labels, limit).await;
    let records = listed.map_err(|error| Failure::from_client(ACTION, &error))?;
    if records.is_empty() {
        return Err(Failure::new(Exit::NotFound, ACTION, "no matching records found"));
    }
    Ok(records.into_iter().map(|record| record.id).collect())
}

async fn fetch(sandbox: &str, session: &Session) -> Result<SandboxRecord, Failure> {
    let record = session.client.sandbox_record(&session.namespace, sandbox).await;
    record.map_err(|error| Failure::from_client(ACTION, &error))
}

fn print(args: &args::Logs, record: &SandboxRecord, session: &Session) -> Result<Exit, Failure> {
    let failed = |exit, reason: &str| {
        Err(Failure::new(exit, format!("{ACTION} of pods/{}", record.name), clean(reason)))
    };
    match record.withheld.as_str() {
        "" => history::print_warnings(record),
        FORBIDDEN => return failed(Exit::Forbidden, &record.warnings.join("; ")),
        _ => return failed(Exit::NotFound, &record.warnings.join("; ")),
    }
    let mut containers: Vec<_> = record.containers.iter().collect();
    containers.retain(|container| args.container.is_empty() || container.name == args.container);
    containers.truncate(if args.all_containers { usize::MAX } else { 1 });
    if containers.is_empty() {
        return failed(Exit::NotFound, "the record has no log of the container");
    }
    let is_terminal = io::stdout().is_terminal();
    for container in containers {
        let mut printer = Printer {
            timestamps: args.timestamps,
            since: since(args, session),
            ..Printer::default()
        };
        if args.all_containers {
            printer.prefix = format!("[{}] ", clean(&container.name));
        } else if args.prefix {
            printer.prefix = format!("[pod/{}] ", record.name);
        }
        let lines: Vec<_> = container.log.split_inclusive(|part| !part.partial).collect();
        let skipped = args.tail.map_or(0, |tail| lines.len().saturating_sub(tail as usize));
        for part in lines.into_iter().skip(skipped).flatten() {
            let content = if is_terminal {
                history::printable(&part.content).into()
            } else {
                part.content.clone()
            };
            printer.print(&v1::LogRecord { content, ..part.clone() });
        }
    }
    Ok(Exit::Ok)
}
