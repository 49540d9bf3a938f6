//! Benchmarks the queue on simulated nodes: one team's burst fills the cluster, a second team
//! arrives, and the oldest pods are deleted until all have run.

use std::{
    collections::{HashSet, VecDeque},
    time::Duration,
};

use boss_chaos_tests::{
    cluster::{Cluster, Spec},
    manifests::with_requests,
};
use boss_client::{
    Client, Deadlines, DeleteOptions, Query, Watch,
    sandbox::{self, QueueLease},
    watch::{EventKind, Item},
};
use boss_proto::{intent::PodPhase, key::Key, kind::Kind, object::Resource, queue, v1};
use futures_util::{StreamExt, TryStreamExt, future::try_join_all, stream};
use tokio::time::Instant;

use super::{Environment, Latencies};

/// The namespaces and their weights.
const TEAMS: [(&str, usize); 2] = [("first", 3), ("second", 1)];
/// A simulated node has 64 CPUs.
const CPU_REQUEST: &str = "1280m";
const PLACES_PER_NODE: usize = 50;
const CONCURRENT_WRITES: usize = 64;
/// The number of places that are freed one at a time.
const SINGLE_PLACES: usize = 100;
const STALL_TIMEOUT: Duration = Duration::from_secs(180);

type Failure = Box<dyn std::error::Error>;

/// The parameters of the queue benchmark.
#[derive(Debug, Clone, clap::Args)]
pub struct QueueLoad {
    /// Requests of the first team; at least three times the places.
    #[arg(long, default_value_t = 32_000)]
    requests: usize,
    /// Pods that fit the cluster, as a multiple of 50. The second team makes as many requests.
    #[arg(long, default_value_t = 5_000)]
    places: usize,
}

/// Starts a cluster, and passes each line of results to `report`.
pub async fn measure_queue(
    spec: Spec,
    load: QueueLoad,
    report: &dyn Fn(&str),
) -> Result<Environment, String> {
    let QueueLoad { requests, places } = load;
    if places < 2 * SINGLE_PLACES || places % PLACES_PER_NODE != 0 || requests / 3 < places {
        return Err("--places must be a multiple of 50, from 200 to a third of --requests".into());
    }
    let spec = Spec { nodes: places / PLACES_PER_NODE, ..spec };
    let environment = Environment::capture(spec);
    let (cluster, _nodes) = Cluster::start_with_simulated_nodes(spec).await;
    let deadlines =
        Deadlines { attempt: STALL_TIMEOUT, overall: STALL_TIMEOUT, ..Deadlines::default() };
    let client = cluster.client(cluster.leader().await).with_deadlines(deadlines);
    run(&client, requests, places, report).await.map_err(|error| error.to_string())?;
    Ok(environment)
}

async fn run(
    client: &Client,
    requests: usize,
    places: usize,
    report: &dyn Fn(&str),
) -> Result<(), Failure> {
    let mut pods = BoundPods::watch(client).await?;
    let start = Instant::now();
    let (_first, ()) = tokio::try_join!(
        Box::pin(submit(client, TEAMS[0], requests)),
        Box::pin(pods.wait_for(|pods| pods.started == places))
    )?;
    report(&format!(
        "{requests} requests for {places} places were accepted in {:.1?}",
        start.elapsed()
    ));
    let _second = submit(client, TEAMS[1], places).await?;
    let mut until_bound = Vec::new();
    for freed in 1..=SINGLE_PLACES {
        let free_and_bind = async |pods: &mut BoundPods| {
            pods.wait_for(|pods| pods.holding.len() < places).await?;
            let free_at = Instant::now();
            pods.wait_for(|pods| pods.holding.len() == places).await?;
            Ok::<_, Failure>(free_at.elapsed())
        };
        let oldest = pods.take_oldest(1);
        // A watch can deliver both events together, so a single sample counts from the request.
        let deleted_at = Instant::now();
        let ((), elapsed) =
            tokio::try_join!(Box::pin(delete(client, oldest)), Box::pin(free_and_bind(&mut pods)))?;
        until_bound.push(elapsed);
        pods.wait_for(|pods| pods.started == places + freed).await?;
        if freed == 1 && pods.of_second_team() == 0 {
            return Err("the first free place did not go to the second team".into());
        } else if freed == 1 {
            report(&format!(
                "a delete request, until the second team's first pod runs: {:.1?}",
                deleted_at.elapsed()
            ));
        }
    }
    report(&format!("a free place, until the next binding: {}", Latencies::new(until_bound)));
    let total = requests + places;
    let mut shares = Vec::new();
    while pods.started < total {
        let target = total.min(pods.started + CONCURRENT_WRITES);
        delete(client, pods.take_oldest(CONCURRENT_WRITES)).await?;
        pods.wait_for(|pods| pods.started >= target).await?;
        // From then on the shares have had time to converge, and both teams still wait.
        if (places * 3 / 2..places * 3).contains(&pods.started) {
            shares.push(pods.of_second_team());
        }
    }
    let expected = places * TEAMS[1].1 / (TEAMS[0].1 + TEAMS[1].1);
    let (min, max) = shares.iter().min().zip(shares.iter().max()).ok_or("no share was sampled")?;
    report(&format!("the second team held {min} to {max} places; its weight gives it {expected}"));
    report(&format!("all {total} pods have run after {:.1?}", start.elapsed()));
    Ok(())
}

async fn submit(
    client: &Client,
    (team, weight): (&str, usize),
    count: usize,
) -> Result<QueueLease, Failure> {
    let annotations = [(queue::WEIGHT.to_owned(), weight.to_string())].into();
    let metadata =
        Some(v1::ObjectMeta { name: team.to_owned(), annotations, ..Default::default() });
    client.create(v1::Namespace { metadata, ..Default::default() }.into()).await?;
    let lease = QueueLease::acquire(client, team).await?;
    let creates = stream::iter(0..count).map(|number| {
        let pod = sandbox::pod(team, &format!("p{number}"), "example.com/none", ["true"]);
        let mut pod = with_requests(pod, CPU_REQUEST, "");
        pod.spec.get_or_insert_default().queue = Some(lease.request(None));
        Box::pin(client.create(pod.into()))
    });
    creates.buffer_unordered(CONCURRENT_WRITES).map_ok(drop).try_collect::<()>().await?;
    Ok(lease)
}

async fn delete(client: &Client, keys: Vec<Key>) -> Result<(), Failure> {
    let options = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
    try_join_all(keys.iter().map(|key| Box::pin(client.delete(key, &options)))).await?;
    Ok(())
}

/// The pods that have a place, as a watch shows them.
struct BoundPods {
    watch: Watch,
    holding: HashSet<Key>,
    /// The pods that run and have not been deleted, oldest first.
    running: VecDeque<Key>,
    have_run: HashSet<Key>,
    started: usize,
}

impl BoundPods {
    async fn watch(client: &Client) -> Result<Self, Failure> {
        let mut watch = client.watch(Query::all(Kind::Pod).fields("spec.nodeName!="));
        watch.next().await?;
        let (holding, running, have_run) = Default::default();
        Ok(Self { watch, holding, running, have_run, started: 0 })
    }

    fn take_oldest(&mut self, count: usize) -> Vec<Key> {
        self.running.drain(..count).collect()
    }

    fn of_second_team(&self) -> usize {
        self.holding.iter().filter(|key| key.namespace == TEAMS[1].0).count()
    }

    async fn wait_for(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<(), Failure> {
        let mut deadline = Instant::now() + STALL_TIMEOUT;
        while !is_done(self) {
            let next = tokio::time::timeout_at(deadline, Box::pin(self.watch.next())).await;
            match next.map_err(|_| format!("stalled after {} starts", self.started))?? {
                Item::Event { kind, object, .. } => {
                    self.observe(&object, kind != EventKind::Deleted)
                }
                Item::Restarted { objects, .. } => {
                    self.holding.clear();
                    objects.iter().for_each(|object| self.observe(object, true));
                }
                Item::Bookmark(_) | Item::Interrupted(_) => continue,
            }
            deadline = Instant::now() + STALL_TIMEOUT;
        }
        Ok(())
    }

    fn observe(&mut self, object: &v1::Object, exists: bool) {
        let (Some(pod), Some(metadata)) = (v1::Pod::from_object(object), object.metadata()) else {
            return;
        };
        let key = Key::new(Kind::Pod, &*metadata.namespace, &*metadata.name);
        if PodPhase::of(pod) == PodPhase::Running && self.have_run.insert(key.clone()) {
            self.running.push_back(key.clone());
            self.started += 1;
        }
        if exists && !PodPhase::of(pod).is_terminal() {
            self.holding.insert(key);
        } else {
            self.holding.remove(&key);
        }
    }
}
