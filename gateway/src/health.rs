//! Summarizes the state of an object, with the functions behind `bossctl get`, `bossctl rollout
//! status` and `bossctl doctor`. Pure.

mod pod;
mod workload;

use boss_kubernetes::columns::node::{node_is_ready, providers_of};
use boss_proto::{
    builds,
    v1::{self, Condition, object::Body},
};
use serde::Serialize;

/// How long a Service may have no endpoints before it counts as down.
const NO_ENDPOINTS_SECONDS: i64 = 60;

/// The state of an object, and its cause.
#[derive(Debug, Serialize)]
pub(crate) struct Health {
    tone: Tone,
    label: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    cause: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    stuck: Option<Stuck>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Tone {
    Ok,
    Busy,
    Idle,
    Bad,
}

/// The deadline of a transitional state. The object does not change when it passes, so the reader
/// compares it with the clock.
#[derive(Debug, Serialize)]
struct Stuck {
    /// The deadline in Unix seconds.
    at: i64,
    cause: String,
}

impl Health {
    /// Returns `None` for an object without a state, such as a ConfigMap.
    pub(crate) fn of(object: &v1::Object) -> Option<Self> {
        let is_terminating = object.metadata()?.deletion_timestamp.is_some();
        Some(match object.body.as_ref()? {
            Body::Pod(pod) => pod::health(pod),
            _ if is_terminating => Self::new(Tone::Busy, "Terminating"),
            Body::Node(node) => node_health(node),
            Body::Service(service) => service_health(service),
            Body::Ingress(ingress) => ingress_health(ingress),
            Body::Namespace(_) => Self::new(Tone::Ok, "Active"),
            Body::PersistentVolumeClaim(claim) => {
                let status = claim.status.clone().unwrap_or_default();
                let mut messages = status.conditions.iter().map(|entry| entry.message.as_str());
                let cause =
                    messages.find(|message| !message.is_empty()).filter(|_| status.phase == "Lost");
                Self::from_phase(&status.phase).because(cause.unwrap_or_default())
            }
            Body::PodSnapshot(snapshot) => match &snapshot.status {
                Some(status) => Self::from_phase(&status.phase).because(&status.message),
                None => Self::from_phase(""),
            },
            Body::StorageSnapshot(snapshot) => match &snapshot.status {
                Some(status) => Self::from_phase(&status.phase).because(&status.message),
                None => Self::from_phase(""),
            },
            Body::Build(build) => {
                let cause = build.status.as_ref().map_or("", |status| status.message.as_str());
                Self::from_phase(builds::Phase::of(build).as_str()).because(cause)
            }
            Body::Event(event) => {
                let tone = if event.r#type == "Warning" { Tone::Bad } else { Tone::Idle };
                Self::new(tone, &event.reason).because(&event.message)
            }
            _ => workload::health(object)?,
        })
    }

    fn new(tone: Tone, label: &str) -> Self {
        Self { tone, label: label.to_owned(), cause: String::new(), stuck: None }
    }

    fn from_phase(phase: &str) -> Self {
        match phase {
            "" => Self::new(Tone::Busy, "Pending"),
            "Lost" | "Failed" => Self::new(Tone::Bad, phase),
            "Bound" | "Ready" | "Succeeded" => Self::new(Tone::Ok, phase),
            _ => Self::new(Tone::Busy, phase),
        }
    }

    fn because(self, cause: &str) -> Self {
        Self { cause: cause.to_owned(), ..self }
    }
}

/// Returns the conditions that report a fault of the node: every true one except Ready.
pub fn node_faults(node: &v1::Node) -> impl Iterator<Item = &Condition> {
    let conditions = node.status.iter().flat_map(|status| &status.conditions);
    conditions.filter(|condition| condition.status == "True" && condition.r#type != "Ready")
}

fn node_health(node: &v1::Node) -> Health {
    if !node_is_ready(node) {
        let mut conditions = node.status.iter().flat_map(|status| &status.conditions);
        let ready = conditions.find(|condition| condition.r#type == "Ready");
        let cause = ready.map_or("it has not reported yet", |ready| ready.message.as_str());
        return Health::new(Tone::Bad, "NotReady").because(cause);
    }
    if let Some(fault) = node_faults(node).next() {
        return Health::new(Tone::Bad, &fault.r#type).because(&fault.message);
    }
    let mut providers = node.status.iter().flat_map(providers_of);
    if let Some(broken) =
        providers.find(|provider| provider.name == "container" && !provider.healthy)
    {
        let cause = format!("it cannot run containers: {}", broken.reason);
        return Health::new(Tone::Bad, "Degraded").because(&cause);
    }
    let drain = node.status.as_ref().and_then(|status| status.drain.as_ref());
    if node.spec.iter().any(|spec| spec.drain.is_some()) {
        let last = drain.and_then(|drain| drain.messages.last());
        Health::new(Tone::Busy, "Draining").because(last.map_or("", |message| &message.text))
    } else if let Some(failure) = drain.and_then(|drain| drain.failure.as_ref()) {
        let cause = format!("{}: {}", failure.action, failure.message);
        Health::new(Tone::Bad, "DrainFailed").because(&cause)
    } else if node.spec.as_ref().is_some_and(|spec| spec.unschedulable) {
        Health::new(Tone::Idle, "Cordoned")
    } else {
        Health::new(Tone::Ok, "Ready")
    }
}

fn service_health(service: &v1::Service) -> Health {
    let unready =
        service.status.as_ref().and_then(|status| condition(&status.conditions, "Ready", "False"));
    let Some(unready) = unready else { return Health::new(Tone::Ok, "Ready") };
    let health = Health::new(Tone::Bad, "No endpoints").because(&unready.message);
    if !matches!(unready.reason.as_str(), "NoPods" | "NotReady") {
        return health;
    }
    let created = service.metadata.as_ref().and_then(|metadata| metadata.creation_timestamp);
    let stuck = unready.last_transition_time.or(created).map(|since| Stuck {
        at: since.seconds + NO_ENDPOINTS_SECONDS,
        cause: unready.message.clone(),
    });
    Health { tone: Tone::Busy, stuck, ..health }
}

fn ingress_health(ingress: &v1::Ingress) -> Health {
    let mut conditions = ingress.status.iter().flat_map(|status| &status.conditions);
    match conditions.find(|condition| condition.status == "False") {
        Some(unmet) => Health::new(Tone::Bad, &unmet.reason).because(&unmet.message),
        None => Health::new(Tone::Ok, "Accepted"),
    }
}

fn condition<'a>(conditions: &'a [Condition], name: &str, status: &str) -> Option<&'a Condition> {
    conditions.iter().find(|condition| condition.r#type == name && condition.status == status)
}

#[cfg(test)]
mod tests {
    use boss_proto::manifest;

    use super::*;

    fn health(kind: &str, fields: &str) -> Option<Health> {
        let metadata = "{name: a, creationTimestamp: '1970-01-01T00:00:10Z'}";
        let text = format!("apiVersion: boss.dev/v1\nkind: {kind}\nmetadata: {metadata}\n{fields}");
        Health::of(&manifest::from_yaml(&text).unwrap()[0])
    }

    #[test]
    fn each_kind_reports_its_state() {
        let failed = "status: {conditions: [{type: Failed, status: 'True'}]}";
        let taken =
            "status: {conditions: [{type: HostsOwned, status: 'False', reason: HostTaken}]}";
        for (kind, fields, tone, label) in [
            ("Pod", "status: {phase: Running}", Tone::Ok, "Running"),
            ("Pod", "status: {phase: Pending, reason: Stopped}", Tone::Idle, "Stopped"),
            ("Pod", "status: {phase: Pending, reason: Unschedulable}", Tone::Bad, "Unschedulable"),
            ("Deployment", "spec: {replicas: 0}", Tone::Idle, "Scaled to 0"),
            ("Deployment", "spec: {paused: true}", Tone::Idle, "Paused"),
            ("CronJob", "spec: {suspend: true}", Tone::Idle, "Suspended"),
            ("Job", failed, Tone::Bad, "Failed"),
            ("Node", "", Tone::Bad, "NotReady"),
            ("Ingress", taken, Tone::Bad, "HostTaken"),
            ("Build", "", Tone::Busy, "Running"),
            ("PersistentVolumeClaim", "status: {phase: Lost}", Tone::Bad, "Lost"),
        ] {
            let found = health(kind, fields).unwrap();
            assert_eq!((found.tone, found.label.as_str()), (tone, label), "{kind} {fields}");
        }
        assert!(health("ConfigMap", "").is_none());
    }

    #[test]
    fn a_workload_with_ready_pods_is_progressing_until_its_rollout_is_done() {
        let fields = "spec: {replicas: 2}\nstatus: {readyReplicas: 2, updatedReplicas: 1}";
        let found = health("StatefulSet", fields).unwrap();
        assert_eq!(found.tone, Tone::Busy);
        assert_eq!(found.cause, "1 of 2 pods have the new template");
    }

    #[test]
    fn a_service_without_pods_is_stuck_after_a_minute() {
        let fields = "status: {conditions: [{type: Ready, status: 'False', reason: NoPods}]}";
        assert_eq!(health("Service", fields).unwrap().stuck.unwrap().at, 70);
    }
}
