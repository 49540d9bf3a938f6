//! The clients of a sprint: each host runs some of every workload, on a thread of its own.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    thread::{self, JoinHandle},
};

use futures_util::future::{LocalBoxFuture, join_all, ready};

use super::{CLIENT_HOSTS, MEMBERS, Options, PAIRS, QUOTA, RIGHTS, TOKENS, Work, options::Client};
use crate::{
    cluster::{Cluster, Doors},
    history::Recorder,
    manifests::NAMESPACE,
    net::{Host, in_place},
    workload::{
        Stop,
        members::{self, Members},
        pairs::Pairs,
        pods::Pods,
        quota::Bank,
        register::Registers,
        rights::Tenants,
        tokens::Tokens,
    },
};

/// Few, so that clients meet.
pub(super) const REGISTERS: usize = 12;
/// How often in a second the clients of one host take a turn. What they look for is seen many times over by then, and each
/// token costs signatures, which starve elections where two cores without optimisation do everything.
const TOKENS_PER_SECOND: f64 = 2.0;
const RIGHTS_PER_SECOND: f64 = 5.0;
const QUOTA_PER_SECOND: f64 = 30.0;

/// What one host works with.
struct Desk {
    clients: Vec<Client>,
    doors: Doors,
    recorder: Arc<Recorder>,
    stop: Stop,
    /// Of each client in a second, on the average; none for as many as it can.
    turns: Option<u32>,
    /// Where pods keep their locks; none where none are started.
    locks: Option<PathBuf>,
}

/// Starts all clients.
pub(super) fn start(
    options: &Options,
    cluster: &Cluster,
    recorder: &Arc<Recorder>,
    stop: &Stop,
    locks: &Path,
) -> Vec<JoinHandle<()>> {
    let network = cluster.network().expect("a sprint has a network");
    let start_one = |number: usize| {
        let place = network.place(Host::client(number)).expect("it was made with so many");
        let host = Desk {
            clients: options.clients().into_iter().filter(|client| client.host == number).collect(),
            // Those of every other host are known by their certificates.
            doors: if number.is_multiple_of(2) {
                cluster.doors()
            } else {
                cluster.doors_by_certificate()
            },
            recorder: recorder.clone(),
            stop: stop.clone(),
            turns: options.turns,
            locks: (options.nodes > 0 && number == 0).then(|| locks.to_owned()),
        };
        thread::spawn(move || {
            in_place(&place, async || run(&host).await)
                .expect("the host is there as long as the sprint");
        })
    };
    (0..CLIENT_HOSTS).map(start_one).collect()
}

impl Desk {
    /// Ends the clients of one kind, who all together take no more than so many turns in a second.
    fn paced(&self, work: Work, most: Option<f64>) -> Stop {
        let clients = self.clients.iter().filter(|client| client.work == work).count();
        pace(most, self.turns, clients).map_or_else(|| self.stop.clone(), |pace| self.stop.at(pace))
    }
}

/// The turns of so many clients in a second, by what is the most for their kind and for each of them.
fn pace(of_all: Option<f64>, of_each: Option<u32>, clients: usize) -> Option<f64> {
    let together = of_each.map(|turns| f64::from(turns) * clients as f64);
    of_all.into_iter().chain(together).reduce(f64::min)
}

async fn run(host: &Desk) {
    let servers = host.doors.open();
    let recorder = &host.recorder;
    let registers =
        Registers::new(recorder.clone(), NAMESPACE, REGISTERS, host.paced(Work::Registers, None));
    let members = Members::new(recorder.clone(), MEMBERS, host.paced(Work::Set, None));
    let pairs = Pairs::new(recorder.clone(), PAIRS, host.paced(Work::Pairs, None));
    let tokens =
        Tokens::new(recorder.clone(), TOKENS, host.paced(Work::Tokens, Some(TOKENS_PER_SECOND)));
    let tenants =
        Tenants::new(recorder.clone(), RIGHTS, host.paced(Work::Rights, Some(RIGHTS_PER_SECOND)));
    let bank = Bank::new(recorder.clone(), QUOTA, host.paced(Work::Quota, Some(QUOTA_PER_SECOND)));
    let pods = host
        .locks
        .as_ref()
        .map(|locks| Pods::new(recorder.clone(), host.paced(Work::Pods, None), locks));
    let pods = pods.transpose().expect("the folder of the run is ours");
    let run = |client: &Client| -> LocalBoxFuture<'_, ()> {
        let seed = client.seed;
        match (client.work, &pods) {
            (Work::Registers, _) => Box::pin(registers.run(seed, &servers)),
            (Work::Set, _) => Box::pin(members.run(seed, &servers)),
            (Work::Pairs, _) => Box::pin(pairs.run(seed, &servers)),
            (Work::Pods, Some(pods)) => Box::pin(pods.run(seed, &servers)),
            (Work::Tokens, _) => Box::pin(tokens.run(seed, &servers)),
            (Work::Rights, _) => Box::pin(tenants.run(seed, &servers)),
            (Work::Quota, _) => Box::pin(bank.run(seed, &servers)),
            // That is no client's.
            (Work::Pods, None) | (Work::Backup | Work::Compaction | Work::Containers, _) => {
                Box::pin(ready(()))
            }
        }
    };
    join_all(host.clients.iter().map(run)).await;
}

/// A list of all members through each server, when all is over; tells of those that do not answer. That a server is
/// ready is only what it says of itself.
pub(super) async fn list_everywhere(cluster: &Cluster, recorder: &Recorder) -> Vec<String> {
    let mut problems = Vec::new();
    for id in cluster.running_servers() {
        let listed = members::list_at_last(recorder, &cluster.admin_at(id), MEMBERS).await;
        problems.extend(listed.err().map(|why| format!("server-{id} lists no members: {why}")));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_keep_to_what_their_kind_bears_and_to_what_is_asked_of_each() {
        assert_eq!(pace(None, None, 8), None);
        assert_eq!(pace(None, Some(2), 8), Some(16.0));
        assert_eq!(pace(Some(5.0), None, 1), Some(5.0));
        assert_eq!([2, 8].map(|turns| pace(Some(5.0), Some(turns), 1)), [Some(2.0), Some(5.0)]);
    }
}
