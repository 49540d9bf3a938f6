//! An object as paths that were written for Kubernetes expect it: with its names beside ours, and with the zeros that it
//! writes and we leave out. Pure.

use boss_proto::{
    manifest,
    schema::{self, Message, Shape, Type},
    v1,
};
use serde_json::{Map, Value, json};

/// Makes Kubernetes' value of ours.
type Form = fn(&Value) -> Value;

/// A message, Kubernetes' name of a field in it, and ours.
const NAMES: [(&str, &str, &str, Form); 15] = [
    ("PodStatus", "podIP", "podIp", Value::clone),
    ("PodStatus", "hostIP", "hostIp", Value::clone),
    ("PodStatus", "podIPs", "podIp", |ip| json!([{ "ip": ip }])),
    ("PodStatus", "hostIPs", "hostIp", |ip| json!([{ "ip": ip }])),
    ("PodSpec", "serviceAccount", "serviceAccountName", Value::clone),
    ("ResourceList", "ephemeral-storage", "ephemeralStorage", Value::clone),
    ("ResourceList", "nvidia.com/gpu", "gpu", Value::clone),
    ("ResourceList", "amd.com/gpu", "gpu", Value::clone),
    ("LimitRangeItem", "default", "defaultLimit", Value::clone),
    ("NodeSpec", "podCIDR", "podCIDRs", |all| all[0].clone()),
    ("NodeInfo", "kubeletVersion", "agentVersion", Value::clone),
    ("NodeInfo", "kernelVersion", "kernel", Value::clone),
    ("NodeInfo", "bootID", "bootId", Value::clone),
    ("ServiceSpec", "clusterIPs", "clusterIP", |ip| json!([ip])),
    ("Event", "reportingComponent", "source", Value::clone),
];

/// Numbers and truths that Kubernetes always writes, and that scripts compare with 0 and false.
const ALWAYS: [(&str, &[&str]); 9] = [
    ("ContainerStatus", &["ready", "restartCount"]),
    ("ContainerTerminated", &["exitCode"]),
    ("CronJobSpec", &["suspend"]),
    (
        "DaemonSetStatus",
        &["currentNumberScheduled", "desiredNumberScheduled", "numberMisscheduled", "numberReady"],
    ),
    ("JobSpec", &["suspend"]),
    (
        "PodDisruptionBudgetStatus",
        &["currentHealthy", "desiredHealthy", "disruptionsAllowed", "expectedPods"],
    ),
    ("PriorityClass", &["value"]),
    ("ReplicaSetStatus", &["replicas"]),
    ("StatefulSetStatus", &["availableReplicas", "replicas"]),
];

/// The object for paths that ask for these names. Only what is asked for is added, so that whole parts look as `-o json` has
/// them.
#[must_use]
pub(super) fn view(object: &v1::Object, asked: &[&str]) -> Value {
    let mut value = manifest::to_value(object);
    if let Some(message) = object.kind().and_then(schema::of_kind) {
        add(message, &mut value, asked);
    }
    value
}

fn add(message: &Message, value: &mut Value, asked: &[&str]) {
    let Value::Object(fields) = value else { return };
    for field in &message.fields {
        let (Type::Message(name), Some(value)) = (&field.of, fields.get_mut(&field.name)) else {
            continue;
        };
        let Some(inner) = schema::message(name) else { continue };
        match (field.shape, value) {
            (Shape::List, Value::Array(items)) => {
                items.iter_mut().for_each(|item| add(inner, item, asked));
            }
            (Shape::One, value) => add(inner, value, asked),
            _ => {}
        }
    }
    for (_, theirs, ours, form) in NAMES.iter().filter(|(of, ..)| *of == message.name) {
        if let Some(value) = fields.get(*ours).filter(|_| asked.contains(theirs)).map(form) {
            fields.insert((*theirs).to_owned(), value);
        }
    }
    let always = ALWAYS.iter().filter(|(of, _)| *of == message.name).flat_map(|(_, names)| *names);
    for field in always.filter(|name| asked.contains(name)).filter_map(|name| message.field(name)) {
        let zero = if field.of == Type::Bool { json!(false) } else { json!(0) };
        fields.entry(&*field.name).or_insert(zero);
    }
    if message.name == "NodeStatus" && asked.contains(&"address") {
        type_addresses(fields);
    }
}

/// Ours are plain texts.
fn type_addresses(status: &mut Map<String, Value>) {
    let ips = status.get("addresses").and_then(Value::as_array).into_iter().flatten();
    let ips = ips.map(|ip| json!({ "type": "InternalIP", "address": ip }));
    let name = status.get("nodeInfo").and_then(|info| info.get("hostname"));
    let name = name.map(|name| json!({ "type": "Hostname", "address": name }));
    let addresses = ips.chain(name).collect();
    status.insert("addresses".to_owned(), addresses);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tables_name_fields_that_there_are() {
        let always = ALWAYS.iter().flat_map(|(of, names)| names.iter().map(|name| (*of, *name)));
        for (of, name) in NAMES.iter().map(|(of, _, ours, _)| (*of, *ours)).chain(always) {
            let field = schema::message(of).and_then(|message| message.field(name));
            assert_eq!(field.map(|field| &*field.name), Some(name), "{of}");
        }
    }
}
