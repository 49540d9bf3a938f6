//! Formats the output of `bossctl describe`: one object in detail, with its recent events.

use boss_kubernetes::columns::{credentials, event, node, pod, service, workload};
use boss_proto::{
    lifetime, manifest,
    v1::{self, object::Body},
};
use serde_json::Value;

use super::{age, clean, rfc3339, table};

/// The annotation in which `bossctl apply` records which fields the last manifest set, without
/// their values.
const APPLIED_FIELDS: &str = "boss.dev/applied-fields";
/// Wide enough for the longest label here.
const LABEL_WIDTH: usize = 18;

/// Formats the object and its events, oldest first. `now` is in milliseconds since the Unix epoch.
#[must_use]
pub fn describe(object: &v1::Object, events: &[v1::Event], now: u64) -> String {
    let mut page = Page::default();
    if let Some(metadata) = object.metadata() {
        metadata_lines(&mut page, object, metadata, now);
    }
    match &object.body {
        Some(Body::Pod(pod)) => pod_lines(&mut page, pod, now),
        Some(Body::Node(node)) => node_lines(&mut page, node),
        Some(Body::Namespace(namespace)) => {
            let status = namespace.status.clone().unwrap_or_default();
            page.line("Status", &status.phase);
            page.block("Conditions", &conditions(&status.conditions));
        }
        Some(Body::PersistentVolumeClaim(claim)) => {
            let status = claim.status.clone().unwrap_or_default();
            page.line("Status", service::claim_phase(claim));
            page.line("Reclaim", service::claim_reclaim(claim));
            page.line("Files on node", &status.node_name);
            page.line("Capacity", &status.capacity.unwrap_or_default().storage);
            if let Some(origin) = status.restored_from {
                let time =
                    origin.captured_at.map(|at| super::rfc3339(at.seconds)).unwrap_or_default();
                let label = if origin.pending { "To restore from" } else { "Restored from" };
                page.line(
                    label,
                    &format!("{} of {time} ({})", origin.snapshot_name, origin.reason),
                );
            }
            page.block("Conditions", &conditions(&status.conditions));
        }
        Some(Body::StorageSnapshot(snapshot)) => {
            let status = serde_json::to_value(snapshot.status.clone().unwrap_or_default());
            page.block("Status", &manifest::value_to_yaml(&status.unwrap_or_default()));
        }
        Some(Body::ResourceQuota(quota)) => {
            let v1::ResourceQuotaStatus { hard, used } = quota.status.clone().unwrap_or_default();
            let row = |(resource, used): (String, String)| {
                let hard = hard.get(&resource).cloned().unwrap_or_default();
                vec![resource, used, hard]
            };
            let rows: Vec<_> = used.into_iter().map(row).collect();
            page.block("Usage", &super::plain(&["RESOURCE", "USED", "HARD"], &rows));
        }
        Some(Body::Service(service)) => service_lines(&mut page, service),
        Some(Body::Custom(custom)) => {
            if let Ok(status) = serde_json::from_slice::<Value>(&custom.status) {
                page.block("Status", &manifest::value_to_yaml(&status));
            }
        }
        Some(Body::NodeGroup(group)) => {
            let status = group.status.clone().unwrap_or_default();
            page.line("Message", &status.message);
            let row = |node: v1::NodeGroupMember| {
                vec![node.name, node.phase, node.message, node.failure.unwrap_or_default().message]
            };
            let rows: Vec<_> = status.nodes.into_iter().map(row).collect();
            page.block("Nodes", &super::plain(&["NAME", "PHASE", "MESSAGE", "FAILURE"], &rows));
        }
        Some(body) => page.block("Conditions", &conditions(workload::conditions(body))),
        None => {}
    }
    page.block("Contents", &contents(object));
    event_lines(&mut page, events, now);
    page.0
}

#[derive(Default)]
struct Page(String);

impl Page {
    /// Appends a labelled line, unless the text is empty.
    fn line(&mut self, label: &str, text: &str) {
        if !text.is_empty() {
            let label = format!("{label}:");
            // Keep a space after a label that fills the column, such as a long container name.
            let gap = if label.len() < LABEL_WIDTH { "" } else { " " };
            self.0.push_str(&format!("{label:LABEL_WIDTH$}{gap}{}\n", clean(text)));
        }
    }

    fn block(&mut self, label: &str, text: &str) {
        if !text.is_empty() {
            self.0.push_str(&format!("{label}:\n"));
            text.lines().for_each(|line| self.0.push_str(&format!("  {}\n", clean(line))));
        }
    }
}

fn metadata_lines(page: &mut Page, object: &v1::Object, metadata: &v1::ObjectMeta, now: u64) {
    let format_time = |time: Option<i64>| {
        time.map_or_else(String::new, |at| format!("{} ({} ago)", rfc3339(at), age(Some(at), now)))
    };
    page.line("Name", &metadata.name);
    page.line("Namespace", &metadata.namespace);
    page.line("Kind", object.kind().map_or("", |kind| kind.as_str()));
    page.line("UID", &metadata.uid);
    page.line(
        "Created",
        &format_time(metadata.creation_timestamp.as_ref().map(|time| time.seconds)),
    );
    page.line(
        "Terminating",
        &format_time(metadata.deletion_timestamp.as_ref().map(|time| time.seconds)),
    );
    page.line("Finalizers", &metadata.finalizers.join(", "));
    page.line("Labels", &pairs(&metadata.labels));
    let annotations = metadata.annotations.iter().filter(|(key, _)| *key != APPLIED_FIELDS);
    page.line("Annotations", &pairs(annotations));
}

fn pairs<'a>(entries: impl IntoIterator<Item = (&'a String, &'a String)>) -> String {
    entries.into_iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(", ")
}

fn lifetime_lines(page: &mut Page, pod: &v1::Pod) {
    let (Some(spec), Some(status)) = (&pod.spec, &pod.status) else { return };
    page.line("Failure", &status.infrastructure_failure);
    if let Some((expiry, at)) =
        spec.expiry.as_ref().and_then(|expiry| Some((expiry, expiry.expires_at?)))
    {
        let action = if expiry.action.is_empty() { "Delete" } else { &expiry.action };
        page.line("Expires", &format!("{} ({action})", rfc3339(at.seconds)));
    }
    page.line(
        "Files reset",
        &status.files_reset_at.map(|at| rfc3339(at.seconds)).unwrap_or_default(),
    );
}

fn pod_lines(page: &mut Page, pod: &v1::Pod, now: u64) {
    let spec = pod.spec.clone().unwrap_or_default();
    let status = pod.status.clone().unwrap_or_default();
    page.line("Status", &pod::state(pod));
    page.line("Reason", &status.reason);
    page.line("Message", &status.message);
    lifetime_lines(page, pod);
    page.line(
        "Class",
        &if status.class.is_empty() { pod::class(&spec) } else { status.class.clone() },
    );
    page.line("Provider", &status.provider);
    page.line("Node", &spec.node_name);
    page.line("Sandbox ID", lifetime::sandbox_uid(pod));
    if let Some(last) = &status.last_move {
        let target = if last.target_node.is_empty() {
            String::new()
        } else {
            format!(" to {}", last.target_node)
        };
        page.line(
            "Last move",
            format!("{} from {}{target} {}", last.phase, last.source_node, last.message).trim(),
        );
    }
    page.line("Sandbox", format!("{} {}", status.sandbox_id, status.sandbox_state).trim());
    page.line(
        "Started",
        &status
            .start_time
            .as_ref()
            .map_or_else(String::new, |time| age(Some(time.seconds), now) + " ago"),
    );
    for (kind, containers) in [
        ("Init container", &status.init_container_statuses),
        ("Container", &status.container_statuses),
        ("Ephemeral container", &status.ephemeral_container_statuses),
    ] {
        for container in containers {
            page.line(&format!("{kind} {}", container.name), &container_line(container));
            page.line("  Last state", &state_line(container.last_state.as_ref()));
        }
    }
    page.block("Conditions", &conditions(&status.conditions));
}

fn container_line(container: &v1::ContainerStatus) -> String {
    let pid = if container.pid == 0 { String::new() } else { format!(", pid {}", container.pid) };
    let state = state_line(container.state.as_ref());
    let state = if state.is_empty() { "unknown" } else { &state };
    // Older nodes do not report readiness.
    let is_unready = container.started.is_some() && !container.ready && container.pid != 0;
    let ready = if is_unready { ", not ready" } else { "" };
    format!("{state}{pid}{ready}, {} restarts", container.restart_count)
}

fn state_line(state: Option<&v1::ContainerState>) -> String {
    let Some(state) = state else { return String::new() };
    let explain = |reason: &str, message: &str| {
        [reason, message].into_iter().filter(|text| !text.is_empty()).collect::<Vec<_>>().join(": ")
    };
    if let Some(terminated) = &state.terminated {
        let cause = if terminated.signal == 0 {
            format!("exit code {}", terminated.exit_code)
        } else {
            format!("signal {}", terminated.signal)
        };
        let details = explain(&terminated.reason, &terminated.message);
        return if details.is_empty() {
            format!("terminated with {cause}")
        } else {
            format!("terminated with {cause} ({details})")
        };
    }
    if let Some(running) = &state.running {
        let since = running
            .started_at
            .as_ref()
            .map_or_else(String::new, |time| format!(" since {}", rfc3339(time.seconds)));
        return format!("running{since}");
    }
    state.waiting.as_ref().map_or_else(String::new, |waiting| {
        let details = explain(&waiting.reason, &waiting.message);
        if details.is_empty() { "waiting".to_owned() } else { format!("waiting ({details})") }
    })
}

fn node_lines(page: &mut Page, node: &v1::Node) {
    let status = node.status.clone().unwrap_or_default();
    page.line("Status", &node::state(node));
    page.line("Addresses", &status.addresses.join(", "));
    page.block("Conditions", &conditions(&status.conditions));
    let provider = |provider: &v1::Provider| {
        let health = match (provider.healthy, provider.reason.as_str()) {
            (true, "") => "healthy".to_owned(),
            (true, limit) => format!("healthy; {limit}"),
            (false, reason) => format!("not healthy: {reason}"),
        };
        vec![provider.name.clone(), provider.classes.join(","), provider.version.clone(), health]
    };
    let rows: Vec<_> = node::providers_of(&status).iter().map(provider).collect();
    if !rows.is_empty() {
        page.block("Providers", &table::plain(&["NAME", "CLASSES", "VERSION", "HEALTH"], &rows));
    }
}

fn service_lines(page: &mut Page, service: &v1::Service) {
    let spec = service.spec.clone().unwrap_or_default();
    let status = service.status.clone().unwrap_or_default();
    page.line("Type", &spec.r#type);
    page.line("Address", &spec.cluster_ip);
    page.block("Conditions", &conditions(&status.conditions));
    let ports = |endpoint: &v1::Endpoint| {
        let ports = endpoint.ports.iter().map(|port| match port {
            0 => "-".to_owned(),
            port => port.to_string(),
        });
        ports.collect::<Vec<_>>().join(",")
    };
    let row = |endpoint: &v1::Endpoint| {
        let ready = if endpoint.ready { "yes" } else { "no" };
        vec![
            endpoint.pod_name.clone(),
            endpoint.node_name.clone(),
            endpoint.ip.clone(),
            ports(endpoint),
            ready.to_owned(),
        ]
    };
    let rows: Vec<_> = status.endpoints.iter().map(row).collect();
    if rows.is_empty() {
        page.line("Endpoints", "none")
    } else {
        page.block("Endpoints", &table::plain(&["POD", "NODE", "ADDRESS", "PORTS", "READY"], &rows))
    }
}

fn conditions(conditions: &[v1::Condition]) -> String {
    if conditions.is_empty() {
        return String::new();
    }
    let row = |condition: &v1::Condition| {
        vec![
            condition.r#type.clone(),
            condition.status.clone(),
            condition.reason.clone(),
            condition.message.clone(),
        ]
    };
    table::plain(
        &["TYPE", "STATUS", "REASON", "MESSAGE"],
        &conditions.iter().map(row).collect::<Vec<_>>(),
    )
}

/// Formats the fields other than metadata and status, such as spec, rules and subjects.
fn contents(object: &v1::Object) -> String {
    if let Some(Body::Secret(secret)) = &object.body {
        let sizes = credentials::sizes(secret).join("\n");
        return format!("type: {}\n{sizes}", secret.r#type);
    }
    let mut value = manifest::to_value(object);
    if let Value::Object(fields) = &mut value {
        for field in ["apiVersion", "kind", "metadata", "status"] {
            fields.remove(field);
        }
        if fields.is_empty() {
            return String::new();
        }
    }
    manifest::value_to_yaml(&value)
}

fn event_lines(page: &mut Page, events: &[v1::Event], now: u64) {
    if events.is_empty() {
        page.line("Events", "none");
        return;
    }
    let mut events: Vec<_> = events.iter().collect();
    events.sort_by_key(|event| event::last_seen(event));
    let row = |event: &&v1::Event| {
        let message = if event.count > 1 {
            format!("{} (x{})", event.message, event.count)
        } else {
            event.message.clone()
        };
        vec![
            age(event::last_seen(event), now),
            event.r#type.clone(),
            event.reason.clone(),
            event.source.clone(),
            message,
        ]
    };
    let rows: Vec<_> = events.iter().map(row).collect();
    page.block("Events", &table::plain(&["AGE", "TYPE", "REASON", "FROM", "MESSAGE"], &rows));
}
