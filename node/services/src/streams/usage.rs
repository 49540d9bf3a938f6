//! The usage stream: the current or recorded usage of the node and of its containers.

use std::{
    collections::BTreeMap,
    fs, io,
    sync::{Arc, Mutex},
    time::Duration,
};

use boss_node_runtime::guest::Usage;
use boss_proto::{streams::Usage as UsagePurpose, v1};
use boss_sandbox::SandboxId;
use futures_util::{StreamExt, stream};
use tokio::time::Instant;

use super::channels::Output;
use crate::{
    metrics::{disk, interfaces::Interfaces, machine, rates},
    sandbox::Sandbox,
    sandbox_index::SandboxIndex,
};

/// The shortest time over which CPU is averaged.
const WINDOW_MIN: Duration = Duration::from_secs(1);
/// A guest that takes longer to respond is left out.
const GUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of guests that are queried concurrently.
const CONCURRENCY: usize = 8;

/// One request.
pub(crate) struct UsageStream {
    /// The request.
    pub(crate) request: v1::UsageRequest,
    /// The node's sandboxes.
    pub(crate) index: SandboxIndex,
    /// The samples of earlier requests.
    pub(crate) history: UsageHistory,
    /// Receives the response.
    pub(crate) output: Output<UsagePurpose>,
}

/// The latest sample of the node and of each sandbox. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct UsageHistory(Arc<Mutex<Samples>>);

#[derive(Debug, thiserror::Error)]
#[error("failed to measure usage: {0}")]
pub(super) struct Error(#[from] io::Error);

type Samples = BTreeMap<Source, Sample>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Node,
    Sandbox(SandboxId),
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    at: Instant,
    usage: Usage,
}

/// A container that the request is about.
struct Container {
    namespace: String,
    pod: String,
    sandbox: Sandbox,
}

impl UsageStream {
    /// Measures the usage and sends the response.
    pub(super) async fn run(self) -> Result<(), Error> {
        let sandboxes = self.index.latest();
        if self.request.history_seconds > 0 {
            let _ = self.output.send(&self.recorded(&sandboxes)).await;
            return Ok(());
        }
        let containers = self.containers(&sandboxes);
        let mut current = self.sample(&containers).await?;
        let window_max = Duration::from_secs(self.request.window_seconds_max.into());
        let baselines = self.history.baselines(&current, window_max);
        if baselines.iter().any(|(source, sample)| current[source].at - sample.at < WINDOW_MIN) {
            tokio::time::sleep(WINDOW_MIN).await;
            current = self.sample(&containers).await?;
        }
        self.history.record(&current, &sandboxes);
        let selected = containers.iter().map(|container| container.sandbox.clone()).collect();
        let mut message = response(containers, &baselines, &current);
        if let [pod] = &mut message.pods[..]
            && pod.uid == self.request.pod_uid
            && !self.request.current_only
        {
            pod.history = self.index.usage.pod_history(&pod.uid.as_str().into(), u32::MAX);
            (pod.disk_bytes, pod.disk_capacity_bytes) = disk::measure(selected).await;
        }
        if let Some(node) = &mut message.node {
            // Rounding to whole ticks can slightly exceed the machine's capacity.
            let stat = fs::read_to_string("/proc/stat")?;
            let cpus = stat.lines().skip(1).take_while(|line| line.starts_with("cpu")).count();
            node.cpu_millis = node.cpu_millis.min(u32::try_from(cpus * 1_000).unwrap_or(u32::MAX));
        }
        let _ = self.output.send(&message).await;
        Ok(())
    }

    /// Returns the history of the requested pod, or of the node.
    fn recorded(&self, sandboxes: &[Sandbox]) -> v1::UsageResponse {
        let seconds = self.request.history_seconds;
        let mut response = v1::UsageResponse::default();
        if self.request.pod_uid.is_empty() {
            // The server has authorized access to the node only for a request without a namespace.
            if self.request.namespace.is_empty() {
                response.node_history = self.index.usage.node_history(seconds);
            }
        } else if let Some(Container { namespace, pod: name, sandbox }) =
            self.containers(sandboxes).pop()
        {
            let history = self.index.usage.pod_history(&sandbox.id.pod_uid(), seconds);
            let uid = sandbox.id.uid;
            response.pods.push(v1::PodUsage {
                namespace,
                name,
                uid,
                history,
                ..Default::default()
            });
        }
        response
    }

    fn containers(&self, sandboxes: &[Sandbox]) -> Vec<Container> {
        let mut containers = Vec::new();
        let uid = &self.request.pod_uid;
        for sandbox in sandboxes.iter().filter(|sandbox| uid.is_empty() || sandbox.id.uid == *uid) {
            let from_files = || {
                let spec = sandbox.runtime.inspect(&sandbox.id).ok()?.spec?;
                Some((spec.namespace, spec.name))
            };
            let Some((namespace, pod)) = self.index.usage.pod_name(sandbox).or_else(from_files)
            else {
                continue;
            };
            if self.request.namespace.is_empty() || self.request.namespace == namespace {
                let sandbox = sandbox.clone();
                containers.push(Container { namespace, pod, sandbox });
            }
        }
        containers
    }

    /// Takes a sample of each running container and, unless a namespace is given, of the node.
    async fn sample(&self, containers: &[Container]) -> io::Result<Samples> {
        let interfaces = self.index.usage.interfaces().await;
        let requests: Vec<_> = containers
            .iter()
            .map(|container| self.sample_sandbox(&container.sandbox, &interfaces))
            .collect();
        let results: Vec<_> = stream::iter(requests).buffer_unordered(CONCURRENCY).collect().await;
        let mut samples: Samples = results.into_iter().flatten().collect();
        if self.request.namespace.is_empty() {
            let (usage, _) = machine::read(&interfaces)?;
            samples.insert(Source::Node, Sample { at: Instant::now(), usage });
        }
        Ok(samples)
    }

    async fn sample_sandbox(
        &self,
        sandbox: &Sandbox,
        interfaces: &Interfaces,
    ) -> Option<(Source, Sample)> {
        let read = {
            let recorder = self.index.usage.clone();
            let sandbox = sandbox.clone();
            move || recorder.read_located(&sandbox)
        };
        let mut usage = match boss_base::tasks::spawn_blocking(read).await.ok()? {
            Some(usage) => usage,
            None => {
                tokio::time::timeout(GUEST_TIMEOUT, sandbox.guest().usage()).await.ok()?.ok()?
            }
        };
        interfaces.fill_pod(sandbox, &mut usage);
        Some((Source::Sandbox(sandbox.id.clone()), Sample { at: Instant::now(), usage }))
    }
}

impl UsageHistory {
    /// Returns the baseline for each current sample: an earlier sample that is recent enough, or
    /// else the sample itself.
    fn baselines(&self, current: &Samples, window_max: Duration) -> Samples {
        let earlier = self.0.lock().expect("the lock is not poisoned");
        let baseline = |(source, now): (&Source, &Sample)| {
            let recent = earlier
                .get(source)
                .filter(|previous| previous.at <= now.at && now.at - previous.at <= window_max);
            (source.clone(), *recent.unwrap_or(now))
        };
        current.iter().map(baseline).collect()
    }

    /// Stores the samples, and drops those of sandboxes that the node no longer has.
    fn record(&self, samples: &Samples, sandboxes: &[Sandbox]) {
        let mut history = self.0.lock().expect("the lock is not poisoned");
        let sandboxes = sandboxes.iter().map(|sandbox| Source::Sandbox(sandbox.id.clone()));
        let latest = sandboxes.chain([Source::Node]).filter_map(|source| {
            let sample = *samples.get(&source).or_else(|| history.get(&source))?;
            Some((source, sample))
        });
        *history = latest.collect();
    }
}

fn response(containers: Vec<Container>, before: &Samples, after: &Samples) -> v1::UsageResponse {
    let measure = |source: &Source| Some(rate(before.get(source)?, after.get(source)?));
    let mut pods = BTreeMap::new();
    for Container { namespace, pod: name, sandbox: Sandbox { id, container, .. } } in containers {
        let uid = id.uid.clone();
        let source = Source::Sandbox(id);
        let Some((used, window)) = measure(&source) else { continue };
        let cpu_total_micros =
            u64::try_from(after[&source].usage.cpu_time.as_micros()).unwrap_or(u64::MAX);
        let key = (namespace.clone(), name.clone(), uid.clone());
        let pod =
            pods.entry(key).or_insert(v1::PodUsage { namespace, name, uid, ..Default::default() });
        rates::add(pod.usage.get_or_insert_default(), &used);
        rates::add_totals(pod.totals.get_or_insert_default(), &after[&source].usage.totals);
        pod.window_millis =
            pod.window_millis.max(u32::try_from(window.as_millis()).unwrap_or(u32::MAX));
        pod.containers.push(v1::ContainerUsage {
            name: container,
            usage: Some(v1::Usage {
                network_receive_bytes_per_second: 0,
                network_transmit_bytes_per_second: 0,
                ..used
            }),
            cpu_total_micros,
        });
    }
    let node = measure(&Source::Node).map(|(used, _)| used);
    v1::UsageResponse { pods: pods.into_values().collect(), node, ..Default::default() }
}

/// The usage between two samples, and the time between them.
fn rate(before: &Sample, after: &Sample) -> (v1::Usage, Duration) {
    let window = after.at - before.at;
    (rates::between(&before.usage, &after.usage, window), window)
}

#[cfg(test)]
mod tests {
    use boss_node_runtime::fake::FakeRuntime;

    use super::*;

    fn container(name: &str, attempt: u32) -> Container {
        let id = SandboxId { uid: "u".to_owned(), attempt };
        let runtime = Arc::new(FakeRuntime::default());
        let sandbox = Sandbox { runtime, id, container: name.to_owned() };
        Container { namespace: "default".to_owned(), pod: "web".to_owned(), sandbox }
    }

    /// The CPU time in milliseconds of attempt 1, 2 and so on.
    fn samples(at: Instant, cpu_millis: &[u64]) -> Samples {
        let sample = |(attempt, millis): (u32, &u64)| {
            let usage = Usage::new(Duration::from_millis(*millis), 100);
            (Source::Sandbox(container("", attempt).sandbox.id), Sample { at, usage })
        };
        (1..).zip(cpu_millis).map(sample).collect()
    }

    #[test]
    fn a_pod_uses_the_sum_of_its_running_containers() {
        let start = Instant::now();
        let before = samples(start, &[1_000, 0, 900, 0]);
        let after = samples(start + Duration::from_secs(2), &[2_000, 200, 0]);
        let containers = (1..).zip(["a", "b", "went-back", "ended"]);
        let containers = containers.map(|(attempt, name)| container(name, attempt)).collect();
        let [pod] = &response(containers, &before, &after).pods[..] else { panic!("one pod") };
        let cpu: Vec<u32> =
            pod.containers.iter().map(|entry| entry.usage.unwrap().cpu_millis).collect();
        assert_eq!((cpu, pod.window_millis), (vec![500, 100, 0], 2_000));
        assert_eq!(
            pod.usage,
            Some(v1::Usage { cpu_millis: 600, memory_bytes: 300, ..Default::default() })
        );
    }

    #[test]
    fn an_earlier_sample_counts_while_it_is_recent_and_its_sandbox_exists() {
        let start = Instant::now();
        let history = UsageHistory::default();
        let later = start + Duration::from_secs(15);
        history.record(&samples(start, &[1, 1]), &[container("a", 1).sandbox]);
        let times = |window_max| -> Vec<Instant> {
            let baselines =
                history.baselines(&samples(later, &[2, 2]), Duration::from_secs(window_max));
            baselines.values().map(|sample| sample.at).collect()
        };
        assert_eq!((times(60), times(0)), (vec![start, later], vec![later, later]));
    }
}
