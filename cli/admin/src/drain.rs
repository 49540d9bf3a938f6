//! `bossctl drain`: asks the leader to take nodes out of service, and prints its progress.

use boss_proto::{
    drains::FailureReason,
    kind::Kind,
    v1::{NodeDrain, NodeDrainFailure, NodeDrainMessage},
};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, output, target, terminal};
use futures_util::future::join_all;

use crate::cordon::{self, Scheduling};

pub(super) async fn run(args: &args::Drain, session: &Session) -> Result<Exit, Failure> {
    // All nodes are cordoned first, so that no pod moves from one of them to another.
    cordon::run(&args.cordon, session, Scheduling::Disabled).await?;
    let nodes = args.cordon.nodes.iter().map(|node| target::named(Kind::Node, node));
    let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
    // An explicit --timeout limits the wait too, as it does for delete.
    let timeout = session.timeout_given.unwrap_or(args.wait_timeout).min(args.wait_timeout);
    let time = args.deadline.unwrap_or(timeout);
    let request = NodeDrain {
        force: args.force,
        ignore_daemonsets: args.ignore_daemonsets,
        delete_emptydir_data: args.delete_emptydir_data,
        move_volumes: args.move_volumes,
        disable_eviction: args.disable_eviction,
        grace_period_seconds: args.grace_period,
        timeout_seconds: u32::try_from(time.as_secs()).unwrap_or(u32::MAX).max(1),
        best_effort: args.deadline.is_some(),
        scale_in: args.is_scale_in,
        ..NodeDrain::default()
    };
    let drains = nodes.iter().map(|node| match args.cordon.dry_run.is_enabled() {
        true => session.client.dry_run_drain(node, &nodes, &request, time, &print),
        false => session.client.drain(node, &request, &print),
    });
    let results = terminal::with_spinner("draining", join_all(drains)).await;
    let mut failures = results.into_iter().filter_map(Result::err).map(to_failure);
    if let Some(first) = failures.next() {
        failures.for_each(|other| terminal::note(&other.to_string()));
        return Err(first);
    }
    let (nodes, suffix) = (nodes.join(", "), args.cordon.dry_run.suffix());
    let next = match args.deadline {
        Some(_) => "everything is saved",
        None => "run bossctl uncordon to allow new pods",
    };
    terminal::note(&format!("{nodes} drained{suffix}; {next}"));
    Ok(Exit::Ok)
}

fn print(NodeDrainMessage { text, note }: NodeDrainMessage) {
    let text = output::clean(&text);
    if note { terminal::note(&text) } else { terminal::print(&format!("{text}\n")) }
}

fn to_failure(NodeDrainFailure { reason, action, message, hint }: NodeDrainFailure) -> Failure {
    let exit = match reason.parse() {
        Ok(FailureReason::Blocked) => Exit::Conflict,
        Ok(FailureReason::Timeout) => Exit::Unavailable,
        Ok(FailureReason::Forbidden) => Exit::Forbidden,
        Ok(FailureReason::NotFound) => Exit::NotFound,
        Ok(FailureReason::Invalid) => Exit::BadInput,
        Ok(FailureReason::NotStarted | FailureReason::Failed) | Err(_) => Exit::Failed,
    };
    Failure { exit, action, reason: message, hint: Some(hint).filter(|hint| !hint.is_empty()) }
}
