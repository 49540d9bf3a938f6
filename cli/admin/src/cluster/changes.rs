//! `bossctl cluster transfer-leader|remove|change|cancel-change|compact`: leadership transfers,
//! membership changes and compaction.

use std::time::Duration;

use boss_proto::{ids::Uid, v1};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, output, terminal};

/// How often to poll a membership change. The controller that performs it runs at the same
/// interval.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Hints for errors that have none of their own. They say where to find the IDs and numbers that
/// these commands take.
const STATUS_HINT: &str = "bossctl cluster status shows which servers respond, and their progress";
const CHANGE_HINT: &str = "bossctl cluster members shows the change in progress";

pub(super) async fn transfer_leader(to: Option<u64>, session: &Session) -> Result<Exit, Failure> {
    let response =
        terminal::with_spinner("waiting for the new leader", session.client.transfer_leader(to))
            .await;
    let response = response.map_err(|error| {
        Failure::from_client("cannot transfer the leadership", &error).with_hint(STATUS_HINT)
    })?;
    terminal::print(&format!(
        "server {} is the leader (term {})\n",
        response.leader_id, response.term
    ));
    Ok(Exit::Ok)
}

pub(super) async fn compact(revision: Option<u64>, session: &Session) -> Result<Exit, Failure> {
    let response = terminal::with_spinner("compacting", session.client.compact(revision)).await;
    let response = response.map_err(|error| Failure::from_client("cannot compact", &error))?;
    terminal::print(&format!("the history begins after revision {}\n", response.floor));
    Ok(Exit::Ok)
}

pub(super) async fn show(
    number: u64,
    wait: Option<Duration>,
    session: &Session,
) -> Result<Exit, Failure> {
    let to_failure = |error| {
        Failure::from_client(format!("cannot show change {number}"), &error).with_hint(CHANGE_HINT)
    };
    let mut change = session.client.membership_change(number).await.map_err(to_failure)?;
    if let Some(wait) = wait {
        let completion = tokio::time::timeout(wait, wait_until_finished(change.clone(), session));
        if let Ok(result) = terminal::with_spinner("waiting for the change", completion).await {
            change = result.map_err(to_failure)?;
        }
    }
    terminal::print(&describe(&change));
    let has_ended = change.finished_at.is_some();
    if has_ended {
        session.discover_servers().await;
    }
    Ok(match wait {
        Some(_) if !has_ended => Exit::Unavailable,
        Some(_) if change.phase != "Done" => Exit::Failed,
        _ => Exit::Ok,
    })
}

pub(super) async fn cancel(number: u64, session: &Session) -> Result<Exit, Failure> {
    let change = session.client.cancel_membership_change(number).await;
    let to_failure = |error| {
        Failure::from_client(format!("cannot cancel change {number}"), &error)
            .with_hint(CHANGE_HINT)
    };
    let change = change.map_err(to_failure)?;
    terminal::print(&describe(&change));
    Ok(Exit::Ok)
}

pub(super) async fn remove(args: &args::Remove, session: &Session) -> Result<Exit, Failure> {
    let action = format!("cannot remove server {}", args.server_id);
    if args.force {
        super::print_force_warning();
    }
    // Learn the other servers first, because the one being removed may be the only one configured.
    session.discover_servers().await;
    let request_id = Uid::random().to_string();
    let request =
        v1::RemoveServerRequest { server_id: args.server_id, request_id, force: args.force };
    let started = session.client.remove_server(request).await;
    let started =
        started.map_err(|error| Failure::from_client(&*action, &error).with_hint(STATUS_HINT))?;
    let completion = tokio::time::timeout(args.wait, wait_until_finished(started.clone(), session));
    match terminal::with_spinner("removing the server", completion).await {
        Ok(change) => {
            let change = change.map_err(|error| Failure::from_client(&*action, &error))?;
            terminal::print(&describe(&change));
            session.discover_servers().await;
            Ok(if change.phase == "Done" { Exit::Ok } else { Exit::Failed })
        }
        Err(_) => {
            let number = started.number;
            let reason = format!("change {number} is still in progress after {:?}", args.wait);
            Err(Failure::new(Exit::Unavailable, action, reason)
                .with_hint(format!("bossctl cluster change {number}")))
        }
    }
}

/// Polls until the change has finished. If the leader fails, the next one responds.
async fn wait_until_finished(
    mut change: v1::MembershipChange,
    session: &Session,
) -> Result<v1::MembershipChange, boss_client::Error> {
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    while change.finished_at.is_none() {
        ticks.tick().await;
        change = session.client.membership_change(change.number).await?;
    }
    Ok(change)
}

/// Formats a change: the added and removed servers, and its progress.
pub(super) fn describe(change: &v1::MembershipChange) -> String {
    let added = change
        .add
        .as_ref()
        .map(|server| format!(" add {} ({})", server.id, output::clean(&server.name)));
    let removed = (change.remove_id != 0).then(|| format!(" remove {}", change.remove_id));
    let servers = [added, removed].into_iter().flatten().collect::<String>();
    format!(
        "change {}:{servers}: {} {}\n",
        change.number,
        change.phase,
        output::clean(&change.message)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_shows_its_servers_and_what_it_waits_for() {
        let add = Some(v1::Member { id: 4, name: "boss-4".into(), ..Default::default() });
        let change = v1::MembershipChange {
            number: 2,
            add,
            remove_id: 1,
            phase: "Running".into(),
            message: "waits for server 4".into(),
            ..Default::default()
        };
        assert_eq!(
            describe(&change),
            "change 2: add 4 (boss-4) remove 1: Running waits for server 4\n"
        );
    }
}
