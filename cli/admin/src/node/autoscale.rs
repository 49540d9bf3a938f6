//! `bossctl node autoscale`: adds and removes the machines that a node group's status asks for.
//! Each step is recorded there before it is taken, so the program has no state of its own.

mod hook;
mod removal;

use std::{collections::BTreeSet, convert::Infallible, time::Duration};

use boss_base::{
    clock::{Clock, SystemClock},
    tasks::Tasks,
};
use boss_client::{Api, Error, LeaseOptions};
use boss_proto::{
    limits::JOIN_TOKENS_MAX,
    node_groups::{
        MemberPhase::{self, Draining, Joining, Lost, Ready, Removing, Requested, Unneeded},
        is_backing_off, normalize, record_failure,
    },
    v1::{CreateJoinTokenRequest, NodeGroup, NodeGroupMember, NodeGroupStatus, NodeScope},
};
use bossctl_args::AutoscaleNodes;
use bossctl_runtime::{Exit, Failure, Session, holder_identity, output, terminal};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::Mutex,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const LEASE_NAMESPACE: &str = "boss-system";
const LEASE_DURATION: Duration = Duration::from_secs(15);
/// Each joining machine has a token. The rest is left to other groups and to operators.
const JOINING_MAX: usize = JOIN_TOKENS_MAX / 2;
const DRAINING_MAX: usize = 8;

struct Autoscaler<'a> {
    args: &'a AutoscaleNodes,
    session: &'a Session,
    groups: Api<NodeGroup>,
    /// Keeps the concurrent steps from conflicting with each other.
    writing: Mutex<()>,
}

pub(super) async fn run(args: &AutoscaleNodes, session: &Session) -> Result<Exit, Failure> {
    let action = format!("cannot scale nodegroups/{}", args.group);
    let failed = |error: Error| Failure::from_client(&*action, &error);
    hook::check(&args.hook)?;
    let groups = session.client.api::<NodeGroup>("");
    groups.get(&args.group).await.map_err(failed)?;
    let autoscaler = Autoscaler { args, session, groups, writing: Mutex::new(()) };
    let mut sigterm = signal(SignalKind::terminate())
        .map_err(|error| Failure::new(Exit::Failed, &*action, error))?;
    let options = LeaseOptions {
        namespace: LEASE_NAMESPACE.to_owned(),
        name: format!("node-group-{}", args.group),
        holder: holder_identity(),
        duration: LEASE_DURATION,
    };
    terminal::continue_on_closed_stdout();
    let _servers = session.follow_servers();
    let tasks = Tasks::new();
    loop {
        terminal::note(&format!("acquiring leases/{}", options.name));
        let lease = tokio::select! {
            lease = Box::pin(session.client.hold(&options, &tasks)) => lease.map_err(failed),
            _ = sigterm.recv() => return Ok(Exit::Ok),
        };
        let lease = match lease {
            Err(failure) if failure.exit == Exit::Unavailable => continue,
            lease => lease?,
        };
        terminal::note(&format!("scaling nodegroups/{}", args.group));
        let outcome = tokio::select! {
            Err(error) = Box::pin(autoscaler.reconcile_loop()) => Err(failed(error)),
            _ = sigterm.recv() => Ok(Exit::Ok),
            () = lease.lost() => continue,
        };
        // A lease that cannot be released expires.
        lease.release().await.ok();
        return outcome;
    }
}

impl Autoscaler<'_> {
    /// Runs one step at a time for each member, until the group is deleted.
    async fn reconcile_loop(&self) -> Result<Infallible, Error> {
        let mut steps = FuturesUnordered::new();
        let mut busy = BTreeSet::<String>::new();
        loop {
            let mut finished = Vec::new();
            let mut read = Box::pin(async {
                tokio::time::sleep(POLL_INTERVAL).await;
                self.groups.get(&self.args.group).await
            });
            let group = loop {
                tokio::select! {
                    group = &mut read => break group,
                    Some(name) = steps.next() => finished.push(name),
                }
            };
            match group {
                Ok(group) => {
                    let join_seconds = group.spec.unwrap_or_default().join_timeout_seconds();
                    for (name, phase) in due_steps(&group.status.unwrap_or_default(), &busy) {
                        busy.insert(name.clone());
                        steps.push(Box::pin(self.step(name, phase, join_seconds)));
                    }
                }
                Err(error @ (Error::NotFound(_) | Error::Forbidden(_))) => return Err(error),
                Err(error) => terminal::note(&format!("warning: cannot read the group: {error}")),
            }
            // Only now: the group may have been read before these steps were recorded.
            busy.retain(|name| !finished.contains(name));
        }
    }

    async fn step(&self, name: String, phase: MemberPhase, join_seconds: u32) -> String {
        let result = match phase {
            Requested => self.add(&name, join_seconds).await,
            Unneeded | Draining => self.drain(&name, phase).await,
            Removing => self.remove(&name).await,
            Joining | Ready | Lost => Ok(()),
        };
        if let Err(error) = result {
            warn(&name, &format!("cannot record the progress: {error}"));
        }
        name
    }

    async fn add(&self, name: &str, ttl_seconds: u32) -> Result<(), Error> {
        if !self.advance(name, Requested, Joining).await? {
            return Ok(());
        }
        terminal::print(&format!("nodes/{name} adding\n"));
        let node = Some(NodeScope { name: name.to_owned(), uses_max: 1, ..NodeScope::default() });
        let request = CreateJoinTokenRequest { ttl_seconds, node, replaces_server_id: 0 };
        let added = match self.session.client.create_join_token(request).await {
            Ok(created) => hook::run(self.args, "add", name, &created.token).await,
            Err(error) => Err(Failure::from_client("cannot create a join token", &error)),
        };
        let Err(failure) = added else { return Ok(()) };
        let message = report(name, &failure);
        // The hook may have created a machine before it failed.
        let give_up = |status: &mut NodeGroupStatus, index: usize| {
            record_failure(&mut status.failure, message.clone(), now_ms());
            Removing.enter(&mut status.nodes[index], now_ms());
        };
        self.update(name, Joining, give_up).await.map(drop)
    }

    async fn advance(&self, name: &str, from: MemberPhase, to: MemberPhase) -> Result<bool, Error> {
        self.update(name, from, |status, index| to.enter(&mut status.nodes[index], now_ms())).await
    }

    /// Changes the status if the member is still in this phase, and returns whether it was.
    async fn update(
        &self,
        name: &str,
        phase: MemberPhase,
        change: impl Fn(&mut NodeGroupStatus, usize),
    ) -> Result<bool, Error> {
        let _writing = self.writing.lock().await;
        let is_match = |member: &NodeGroupMember| {
            member.name == name && MemberPhase::of(member) == Some(phase)
        };
        loop {
            let mut group = self.groups.get(&self.args.group).await?;
            let status = group.status.get_or_insert_default();
            let Some(index) = status.nodes.iter().position(is_match) else { return Ok(false) };
            change(status, index);
            normalize(status);
            match self.groups.update_status(group).await {
                Err(Error::Conflict { .. }) => {}
                updated => return updated.map(|_| true),
            }
        }
    }
}

/// Returns the members for which a step can start now.
fn due_steps(status: &NodeGroupStatus, busy: &BTreeSet<String>) -> Vec<(String, MemberPhase)> {
    let in_phase =
        |phase| status.nodes.iter().filter(move |member| MemberPhase::of(member) == Some(phase));
    let joins = JOINING_MAX.saturating_sub(in_phase(Joining).count());
    let drains = DRAINING_MAX.saturating_sub(in_phase(Draining).count());
    let may_add = !is_backing_off(status.failure.as_ref(), now_ms());
    let additions = in_phase(Requested).take(joins).filter(|_| may_add);
    additions
        .chain(in_phase(Unneeded).take(drains))
        .chain(in_phase(Draining))
        .chain(in_phase(Removing))
        .filter(|member| {
            !busy.contains(&member.name) && !is_backing_off(member.failure.as_ref(), now_ms())
        })
        .filter_map(|member| Some((member.name.clone(), MemberPhase::of(member)?)))
        .collect()
}

/// Prints a failure, and returns its text for the status.
fn report(node: &str, failure: &Failure) -> String {
    let message = output::clean(&format!("{}: {}", failure.action, failure.reason));
    warn(node, &message);
    message
}

fn warn(node: &str, message: &str) {
    terminal::note(&format!("warning: nodes/{node}: {message}"));
}

fn now_ms() -> u64 {
    SystemClock.unix_millis()
}
