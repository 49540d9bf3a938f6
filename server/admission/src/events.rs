//! Restricts the source and the subject of events. Readers trust events as observations by Boss, so
//! users may not use the source of a server or an agent, or refer to an object outside the event's
//! namespace. Cluster-scoped objects require a cluster-wide permission.

use boss_proto::{kind::Kind, v1::Event};
use boss_raft_state::rbac::Attributes;

use super::{AdmissionContext, checks::Report};

/// The event sources of server components. Node agents have their own.
const SERVER_SOURCES: &[&str] = &[
    "autoscaler",
    "bootstrap",
    "claim-snapshots",
    "cron-jobs",
    "daemon-sets",
    "default-accounts",
    "deployments",
    "endpoints",
    "event-retention",
    "evictions",
    "failing-nodes",
    "failure-conditions",
    "fast-sandbox-pools",
    "fast-sandboxes",
    "garbage-collector",
    "ingresses",
    "jobs",
    "leases",
    "lifecycle-webhooks",
    "lifetimes",
    "lost-pods",
    "membership",
    "memory-pressure",
    "moves",
    "namespaces",
    "network-policies",
    "node-health",
    "orphaned-job-pods",
    "pod-snapshots",
    "pool-images",
    "recovery",
    "replica-sets",
    "sandbox-pools",
    "scheduler",
    "services",
    "stateful-sets",
    "storage-snapshots",
    "volume-claims",
];

/// Returns whether the source is reserved for a server or an agent.
pub fn is_reserved(source: &str) -> bool {
    let (component, _) = source.split_once('/').unwrap_or((source, ""));
    component == "agent" || SERVER_SOURCES.contains(&component)
}

impl AdmissionContext<'_> {
    /// Checks an event written by a user. An update that leaves the event's content unchanged
    /// always passes.
    pub(super) fn check_event(
        &self,
        stored: Option<&Event>,
        event: &mut Event,
        report: &mut Report,
    ) {
        // Events of agents are checked by the node restriction.
        if self.identity.node().is_some() || self.is_server() {
            return;
        }
        if stored.is_some_and(|stored| content(stored) == content(event)) {
            return;
        }
        if is_reserved(&event.source) || stored.is_some_and(|stored| is_reserved(&stored.source)) {
            report.add(
                "source",
                "is reserved for a Boss component",
                "use the name of your program",
            );
        }
        let everywhere =
            Attributes { verb: "create", resource: Kind::Event.plural(), ..Attributes::default() };
        check_subject(event, self.view.authorize(self.caller, &everywhere).allowed, report);
    }
}

/// Returns the event without its metadata and type information.
fn content(event: &Event) -> Event {
    Event { metadata: None, api_version: String::new(), kind: String::new(), ..event.clone() }
}

fn check_subject(event: &mut Event, is_cluster_wide: bool, report: &mut Report) {
    let namespace = event.metadata.as_ref().map_or("", |metadata| &metadata.namespace);
    let Some(involved) = &mut event.involved_object else { return };
    // The scope of a kind that is not built in is unknown here.
    let kind =
        Kind::ALL.into_iter().find(|kind| kind.as_str().eq_ignore_ascii_case(&involved.kind));
    if let Some(kind) = kind.filter(|kind| !kind.is_namespaced()) {
        if !is_cluster_wide {
            let problem = format!(
                "is {kind}, which requires the permission to create events in all namespaces"
            );
            report.add(
                "involvedObject.kind",
                problem,
                "refer to an object in the event's namespace",
            );
        }
    } else if involved.namespace.is_empty() {
        if kind.is_some() || !is_cluster_wide {
            namespace.clone_into(&mut involved.namespace);
        }
    } else if involved.namespace != namespace {
        let problem = format!("is {:?}, but the event is in {namespace:?}", involved.namespace);
        let hint = "create the event in the namespace of its object";
        report.add("involvedObject.namespace", problem, hint);
    }
}
