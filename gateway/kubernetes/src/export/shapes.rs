//! Reshapes messages whose Kubernetes form has a different structure or derived fields. Operates on
//! Boss's JSON, before the table's renames.

use boss_proto::{
    kind::Kind,
    kubernetes::{self, table},
    quantity::Bytes,
    selector::{LabelSelector, Operator},
};
use serde_json::{Map, Value, json};

use crate::Form;

type Fields = Map<String, Value>;

const RBAC_GROUP: &str = "rbac.authorization.k8s.io";
const AFFINITY_SECONDS: u32 = 10_800;

pub(super) fn reshape(message: &str, fields: &mut Fields) {
    match message {
        "OwnerReference" | "ObjectReference" => reference(fields),
        "PodSpec" => derive(fields, "serviceAccountName", "serviceAccount", Value::clone),
        "ResourceList" => {
            if let Some(Value::Object(extended)) = fields.remove("extended") {
                fields.extend(extended);
            }
        }
        "NodeAffinity" => node_affinity(fields),
        "PodStatus" => {
            derive(fields, "podIp", "podIPs", |ip| json!([{"ip": ip}]));
            derive(fields, "hostIp", "hostIPs", |ip| json!([{"ip": ip}]));
        }
        "Pod" => container_ids(fields),
        "Job" => job(fields),
        "ControllerRevision" => revision(fields),
        "PodDisruptionBudgetStatus" | "ServiceStatus" => complete_conditions(fields),
        "ServiceSpec" => service(fields),
        "Event" => event(fields),
        "NodeSpec" => derive(fields, "podCIDRs", "podCIDR", |all| all[0].clone()),
        "NodeStatus" => node_addresses(fields),
        "NodeInfo" => node_info(fields),
        "NodeImage" => derive(fields, "size", "sizeBytes", |size| {
            text(size).parse::<Bytes>().map_or(0, |bytes| bytes.0).into()
        }),
        "ResourceQuotaSpec" | "ResourceQuotaStatus" => quota(fields),
        // Kubernetes adds no default here, and in an atomic list Argo CD would see it as drift.
        "Toleration" => fields.retain(|name, value| name != "operator" || *value != "Equal"),
        "LimitRangeItem" => claim_bounds(fields),
        "PolicyRule" if fields.contains_key("resources") => {
            set_default(fields, "apiGroups", json!(["*"]))
        }
        "Subject" if fields.get("kind").is_some_and(|kind| kind != "ServiceAccount") => {
            set_default(fields, "apiGroup", RBAC_GROUP.into());
        }
        "AggregationRule" => {
            items(fields, "clusterRoleSelectors").for_each(|item| *item = selector(text(item)));
        }
        _ => {}
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn derive(fields: &mut Fields, from: &str, name: &str, make: impl FnOnce(&Value) -> Value) {
    if let Some(value) = fields.get(from).map(make) {
        fields.insert(name.to_owned(), value);
    }
}

fn set_default(fields: &mut Fields, name: &str, default: Value) {
    fields.entry(name).or_insert(default);
}

fn items<'a>(fields: &'a mut Fields, name: &str) -> std::slice::IterMut<'a, Value> {
    let items = fields.get_mut(name).and_then(Value::as_array_mut);
    items.map(|items| items.iter_mut()).unwrap_or_default()
}

fn reference(fields: &mut Fields) {
    let stored = fields.get("kind").map_or("", text).to_owned();
    if let Some([kind, version, group]) = boss_proto::custom::split_owner_kind(&stored) {
        fields.insert("apiVersion".to_owned(), format!("{group}/{version}").into());
        fields.insert("kind".to_owned(), kind.into());
        return;
    }
    if let Some(kind) = fields.get("kind").and_then(|kind| text(kind).parse::<Kind>().ok()) {
        fields.insert("apiVersion".to_owned(), Form::preferred(kind).api_version().into());
    }
}

fn node_affinity(fields: &mut Fields) {
    let mut node = Map::new();
    for (kubernetes_name, boss_name) in table::rules("PodAffinity").renamed {
        let Some(terms) = fields.remove(*boss_name) else { continue };
        let terms =
            if *boss_name == "required" { json!({"nodeSelectorTerms": terms}) } else { terms };
        node.insert((*kubernetes_name).to_owned(), terms);
    }
    if !node.is_empty() {
        fields.insert("nodeAffinity".to_owned(), node.into());
    }
}

/// Gives each execution of a container an ID, by which log followers tell them apart.
fn container_ids(pod: &mut Fields) {
    let uid = pod.get("metadata").map_or("", |metadata| text(&metadata["uid"])).to_owned();
    let Some(Value::Object(status)) = pod.get_mut("status") else { return };
    for list in ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"] {
        for container in items(status, list) {
            let states = ["/state/running", "/state/terminated", "/lastState/terminated"];
            if states.iter().any(|state| container.pointer(state).is_some()) {
                let restarts = container["restartCount"].as_u64().unwrap_or(0);
                let id = format!("boss://{uid}-{}-{restarts}", text(&container["name"]));
                container["containerID"] = id.into();
            }
        }
    }
}

/// Fills in Job defaults. The job template of a CronJob does not get them.
fn job(fields: &mut Fields) {
    if let Some(Value::Object(spec)) = fields.get_mut("spec") {
        set_default(spec, "manualSelector", false.into());
        set_default(spec, "suspend", false.into());
    }
}

/// Moves the template into `data`, which `kubectl rollout undo` sends as a strategic merge patch.
fn revision(fields: &mut Fields) {
    if let Some(mut template) = fields.remove("template") {
        template["$patch"] = "replace".into();
        fields.insert("data".to_owned(), json!({"spec": {"template": template}}));
    }
}

/// Fills in missing condition fields. These kinds use the generic condition type, in which all of
/// them are required.
fn complete_conditions(status: &mut Fields) {
    for condition in items(status, "conditions").filter_map(Value::as_object_mut) {
        set_default(condition, "reason", "".into());
        set_default(condition, "message", "".into());
        set_default(condition, "lastTransitionTime", "1970-01-01T00:00:00Z".into());
    }
}

fn service(spec: &mut Fields) {
    let service_type = spec.get("type").map(text).unwrap_or_default().to_owned();
    let mut hide_default = |name: &str| {
        if spec.get(name).is_some_and(|policy| policy == "Cluster") {
            spec.remove(name);
        }
    };
    if !matches!(&*service_type, "NodePort" | "LoadBalancer") {
        hide_default("externalTrafficPolicy");
    }
    if service_type == "ExternalName" {
        return hide_default("internalTrafficPolicy");
    }
    derive(spec, "clusterIP", "clusterIPs", |ip| json!([ip]));
    set_default(spec, "ipFamilies", json!(["IPv4"]));
    set_default(spec, "ipFamilyPolicy", "SingleStack".into());
    if service_type == "LoadBalancer" {
        set_default(spec, "allocateLoadBalancerNodePorts", true.into());
    }
    if spec.get("sessionAffinity").is_some_and(|affinity| affinity == "ClientIP") {
        let config = spec.entry("sessionAffinityConfig").or_insert(Value::Null);
        let seconds = &mut config["clientIP"]["timeoutSeconds"];
        if seconds.is_null() {
            *seconds = AFFINITY_SECONDS.into();
        }
    }
}

fn event(fields: &mut Fields) {
    derive(fields, "source", "reportingComponent", Value::clone);
    derive(fields, "source", "source", |source| json!({"component": source}));
}

fn node_addresses(status: &mut Fields) {
    let ips = items(status, "addresses").map(|ip| json!({"type": "InternalIP", "address": ip}));
    let mut addresses: Vec<Value> = ips.collect();
    let name = status.get("nodeInfo").and_then(|info| info.get("hostname"));
    addresses.extend(name.map(|name| json!({"type": "Hostname", "address": name})));
    if !addresses.is_empty() {
        status.insert("addresses".to_owned(), addresses.into());
    }
}

fn node_info(info: &mut Fields) {
    derive(info, "agentVersion", "containerRuntimeVersion", |version| {
        format!("boss://{}", text(version)).into()
    });
    derive(info, "operatingSystem", "osImage", Value::clone);
    derive(info, "operatingSystem", "operatingSystem", |_| "linux".into());
    derive(info, "architecture", "architecture", |name| match text(name) {
        "x86_64" => "amd64".into(),
        "aarch64" => "arm64".into(),
        name => name.into(),
    });
}

fn claim_bounds(item: &mut Fields) {
    for (field, list) in [("minStorage", "min"), ("maxStorage", "max")] {
        if let Some(size) = item.remove(field) {
            item.entry(list).or_insert(Value::Null)["storage"] = size;
        }
    }
}

fn quota(fields: &mut Fields) {
    for amounts in fields.values_mut().filter_map(Value::as_object_mut) {
        let stored = std::mem::take(amounts).into_iter();
        amounts.extend(stored.map(|(name, amount)| (kubernetes::quota_name(&name), amount)));
    }
}

/// Converts a selector string to a label selector object. Admission has validated the string.
fn selector(text: &str) -> Value {
    let mut labels = Map::new();
    let mut expressions = Vec::new();
    for requirement in
        text.parse::<LabelSelector>().map(|selector| selector.requirements).unwrap_or_default()
    {
        let operator = match (requirement.operator, &requirement.values[..]) {
            (Operator::In, [value]) if !labels.contains_key(&requirement.key) => {
                labels.insert(requirement.key, value.as_str().into());
                continue;
            }
            (Operator::In, _) => "In",
            (Operator::NotIn, _) => "NotIn",
            (Operator::Exists, _) => "Exists",
            (Operator::DoesNotExist, _) => "DoesNotExist",
        };
        let mut expression = json!({"key": requirement.key, "operator": operator});
        if !requirement.values.is_empty() {
            expression["values"] = requirement.values.into();
        }
        expressions.push(expression);
    }
    let mut selector = json!({});
    if !labels.is_empty() {
        selector["matchLabels"] = labels.into();
    }
    if !expressions.is_empty() {
        selector["matchExpressions"] = expressions.into();
    }
    selector
}
