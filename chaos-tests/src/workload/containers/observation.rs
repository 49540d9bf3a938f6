//! Reads the state of the container workload: its objects, the containers' records, and the
//! responses of its Service.

use std::{collections::BTreeSet, fs, path::Path};

use boss_proto::{intent::PodPhase, object::Resource, v1};

use super::{Containers, VERSION_ANNOTATION};
use crate::{
    api::Api,
    checkers::{
        Verdict,
        guarantees::CheckResult,
        jobs,
        replicas::{self, State, Workload},
        services,
        stateful_sets::{self, Record, Records},
    },
    http,
    manifests::name_of,
    net::Host,
};

/// The number of requests to each node. With three pods, the chance that some pod gets no request
/// is about 1 in 60,000, in which case the observation is repeated.
const REQUESTS: usize = 30;

/// The input of all checkers.
pub(super) struct Observation {
    records: Records,
    jobs: Vec<jobs::Job>,
    workloads: Vec<Workload>,
    service: services::Service,
}

impl Observation {
    /// Takes an observation. A StatefulSet's pod counts as running only if it has appended a record
    /// since the `previous` observation.
    pub(super) async fn take(
        workload: &Containers,
        api: &Api,
        nodes: usize,
        previous: Option<&Self>,
    ) -> Result<Self, String> {
        let deployments = list::<v1::Deployment>(workload, api).await?;
        let sets = list::<v1::StatefulSet>(workload, api).await?;
        let jobs = list::<v1::Job>(workload, api).await?;
        let pods = list::<v1::Pod>(workload, api).await?;
        let service =
            list::<v1::Service>(workload, api).await?.pop().ok_or("the Service does not exist")?;
        let records = read_records(&workload.records)?;

        let count = |records: &Records, pod: &str| records.get(pod).map_or(0, Vec::len);
        let has_recorded = |pod: &str| {
            previous.is_some_and(|previous| count(&records, pod) > count(&previous.records, pod))
        };
        let mut workloads = Vec::new();
        for deployment in deployments {
            let name = name_of(deployment.metadata()).to_owned();
            let spec = deployment.spec.unwrap_or_default();
            workloads.push(Workload {
                pods: states(&pods, &name, spec.template, |_| true),
                name,
                replicas: spec.replicas.unwrap_or(1),
                ready_replicas: deployment.status.unwrap_or_default().ready_replicas,
            });
        }
        for set in sets {
            let name = name_of(set.metadata()).to_owned();
            let spec = set.spec.unwrap_or_default();
            workloads.push(Workload {
                pods: states(&pods, &name, spec.template, has_recorded),
                name,
                replicas: spec.replicas.unwrap_or(1),
                ready_replicas: set.status.unwrap_or_default().ready_replicas,
            });
        }
        let jobs = jobs.iter().map(|job| read_job(job, &workload.records)).collect();
        let mut observation =
            Self { records, jobs, workloads, service: observe_service(&service, &pods) };
        // While pods come and go, requests would only load the machine.
        if replicas::check(&observation.workloads).is_valid() {
            let ports = service.spec.unwrap_or_default().ports;
            let port = ports.first().map_or(0, |port| port.node_port);
            for node in 0..nodes {
                let address = format!("{}:{port}", Host::node(node).address());
                let responders = find_responders(&address).await;
                observation.service.reached.insert(address, responders);
            }
        }
        Ok(observation)
    }

    /// Whether the controllers have nothing left to do.
    pub(super) fn convergence(&self) -> Verdict {
        replicas::check(&self.workloads).and(jobs::check_finished(&self.jobs))
    }

    /// Whether the Service routes to exactly the ready pods.
    pub(super) fn routing(&self) -> Verdict {
        services::check(&self.service)
    }

    /// The verdict on each guarantee.
    pub(super) fn verdicts(&self) -> Vec<CheckResult> {
        let verdicts = [
            (stateful_sets::NEVER_TWICE, stateful_sets::check_no_overlap(&self.records)),
            (stateful_sets::DURABLE, stateful_sets::check_durability(&self.records)),
            (jobs::RUN_ONCE, jobs::check_run_once(&self.jobs)),
            (jobs::FINISH, jobs::check_finished(&self.jobs)),
            (replicas::GUARANTEE, replicas::check(&self.workloads)),
            (services::GUARANTEE, self.routing()),
        ];
        verdicts
            .into_iter()
            .map(|(guarantee, verdict)| CheckResult { guarantee, verdict })
            .collect()
    }
}

async fn list<T: Resource>(workload: &Containers, api: &Api) -> Result<Vec<T>, String> {
    let listed = api.list::<T>(&workload.namespace).await;
    listed.map(|(objects, _)| objects).map_err(|status| status.to_string())
}

/// Whether the pod has this label and has not finished.
pub(super) fn is_live(pod: &v1::Pod, label: &str, value: &str) -> bool {
    let actual = pod.metadata().and_then(|metadata| metadata.labels.get(label));
    actual.is_some_and(|found| found == value) && !PodPhase::of(pod).is_terminal()
}

fn is_terminating(pod: &v1::Pod) -> bool {
    pod.metadata().is_some_and(|metadata| metadata.deletion_timestamp.is_some())
}

fn is_ready(pod: &v1::Pod) -> bool {
    let conditions = pod.status.as_ref().map_or(&[][..], |status| &status.conditions);
    PodPhase::of(pod) == PodPhase::Running && is_true(conditions, "Ready")
}

fn is_true(conditions: &[v1::Condition], name: &str) -> bool {
    conditions.iter().any(|condition| condition.r#type == name && condition.status == "True")
}

fn version(metadata: Option<&v1::ObjectMeta>) -> Option<&String> {
    metadata?.annotations.get(VERSION_ANNOTATION)
}

fn states(
    pods: &[v1::Pod],
    app: &str,
    template: Option<v1::PodTemplateSpec>,
    is_running: impl Fn(&str) -> bool,
) -> Vec<(String, State)> {
    let template = template.unwrap_or_default().metadata;
    let state = |pod: &v1::Pod| {
        let name = name_of(pod.metadata());
        let state = match () {
            () if is_terminating(pod) => State::Terminating,
            () if !is_ready(pod) => State::Unready,
            () if version(pod.metadata()) != version(template.as_ref()) => State::Outdated,
            () if !is_running(name) => State::Silent,
            () => State::Ready,
        };
        (name.to_owned(), state)
    };
    pods.iter().filter(|pod| is_live(pod, "app", app)).map(state).collect()
}

fn observe_service(service: &v1::Service, pods: &[v1::Pod]) -> services::Service {
    let is_endpoint =
        |pod: &&v1::Pod| is_live(pod, "service", "web") && is_ready(pod) && !is_terminating(pod);
    let ready = pods.iter().filter(is_endpoint).map(|pod| {
        (name_of(pod.metadata()).to_owned(), pod.status.clone().unwrap_or_default().pod_ip)
    });
    let endpoints = service.status.iter().flat_map(|status| &status.endpoints);
    services::Service {
        ready: ready.collect(),
        endpoints: endpoints
            .map(|endpoint| (endpoint.pod_name.clone(), endpoint.ip.clone()))
            .collect(),
        reached: Default::default(),
    }
}

/// The names of the pods that respond at this address.
async fn find_responders(address: &str) -> Result<BTreeSet<String>, String> {
    let mut names = BTreeSet::new();
    for _ in 0..REQUESTS {
        let (_, name) = http::get(address, "/hostname").await.map_err(|error| error.to_string())?;
        names.insert(name.trim().to_owned());
    }
    Ok(names)
}

/// Reads all record files except those of Jobs.
fn read_records(directory: &Path) -> Result<Records, String> {
    let mut records = Records::new();
    for entry in fs::read_dir(directory).map_err(|error| error.to_string())?.flatten() {
        let pod = entry.file_name().to_string_lossy().into_owned();
        if !pod.starts_with("job-") {
            let text = fs::read_to_string(entry.path()).map_err(|error| error.to_string())?;
            records.insert(pod, parse(&text));
        }
    }
    Ok(records)
}

/// Parses a record file, skipping an incomplete last line.
fn parse(text: &str) -> Vec<Record> {
    let lines = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    let record = |line: &str| {
        let (run, value) = line.split_once(' ').unwrap_or((line, ""));
        Record { run: run.to_owned(), value: value.parse().ok() }
    };
    lines.map(record).collect()
}

fn read_job(job: &v1::Job, directory: &Path) -> jobs::Job {
    let name = name_of(job.metadata()).to_owned();
    let conditions = job.status.as_ref().map_or(&[][..], |status| &status.conditions);
    let status = match () {
        () if is_true(conditions, "Complete") => jobs::Status::Complete,
        () if is_true(conditions, "Failed") => jobs::Status::Failed,
        () => jobs::Status::Active,
    };
    // A Job whose pod never started has no file.
    let text = fs::read_to_string(directory.join(&name)).unwrap_or_default();
    let count = |expected: &str| text.lines().filter(|line| *line == expected).count();
    jobs::Job { name, status, starts: count("started"), successes: count("exited 0") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_records_are_read_with_or_without_a_value() {
        let record = |run: &str, value| Record { run: run.to_owned(), value };
        assert_eq!(parse("a 12\nb\nc 1"), [record("a", Some(12)), record("b", None)]);
    }
}
