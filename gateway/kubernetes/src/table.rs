//! Tables for kubectl. Most kinds have the columns of `bossctl get`. Where Boss's columns differ
//! and scripts rely on the positions of kubectl's, the Table has kubectl's columns.

use boss_proto::{
    kind::Kind,
    kubernetes, selector,
    v1::{self, Object, object::Body},
};
use serde_json::{Value, json};

use crate::columns::{self, clean};

const NONE: &str = "<none>";

/// Columns that are always shown, and those of `-o wide`.
type Layout = (&'static [&'static str], &'static [&'static str]);

const LAYOUTS: [(Kind, Layout); 7] = [
    (Kind::Ingress, (&["NAME", "CLASS", "HOSTS", "ADDRESS", "AGE"], &[])),
    (
        Kind::Pod,
        (&["NAME", "READY", "STATUS", "RESTARTS", "AGE"], &["IP", "NODE", "CLASS", "PROVIDER"]),
    ),
    (
        Kind::Node,
        (
            &["NAME", "STATUS", "ROLES", "AGE", "VERSION"],
            &["INTERNAL-IP", "KERNEL-VERSION", "CLASSES", "PROVIDERS"],
        ),
    ),
    (
        Kind::Service,
        (&["NAME", "TYPE", "CLUSTER-IP", "EXTERNAL-IP", "PORT(S)", "AGE"], &["SELECTOR"]),
    ),
    (
        Kind::PersistentVolumeClaim,
        (
            &["NAME", "STATUS", "VOLUME", "CAPACITY", "ACCESS MODES", "STORAGECLASS", "AGE"],
            &["NODE", "RECLAIM"],
        ),
    ),
    (
        Kind::HorizontalPodAutoscaler,
        (&["NAME", "REFERENCE", "TARGETS", "MINPODS", "MAXPODS", "REPLICAS", "AGE"], &[]),
    ),
    (Kind::Event, (&["LAST SEEN", "TYPE", "REASON", "OBJECT", "MESSAGE"], &["COUNT", "SOURCE"])),
];

const WITH_SELECTOR: [Kind; 4] = [Kind::DaemonSet, Kind::Deployment, Kind::Job, Kind::ReplicaSet];

/// Pairs of kubectl's header and Boss's header for the same cell.
const RENAMED: [(&str, &str); 3] =
    [("INTERNAL-IP", "ADDRESS"), ("KERNEL-VERSION", "KERNEL"), ("LAST SEEN", "LAST-SEEN")];

/// The `columnDefinitions` of a Table of this kind. Priority 1 marks the `-o wide` columns.
#[must_use]
pub fn definitions(kind: Kind) -> Vec<Value> {
    let definition = |(header, is_wide): (&str, bool)| {
        let format = if header == "NAME" { "name" } else { "" };
        let name = title_case(header);
        json!({"name": name, "type": "string", "format": format, "description": "", "priority": u8::from(is_wide)})
    };
    headers(kind).into_iter().map(definition).collect()
}

/// The `cells` of an object's row. `now_ms` is in milliseconds since the Unix epoch.
#[must_use]
pub fn cells(object: &Object, now_ms: u64) -> Vec<Value> {
    let Some(kind) = object.kind() else { return Vec::new() };
    let names = columns::headers(kind, true);
    let boss_cells = columns::cells(object, true, now_ms);
    let cell = |(header, _): (&str, bool)| {
        let name = RENAMED
            .iter()
            .find(|(kubectl_header, _)| *kubectl_header == header)
            .map_or(header, |(_, boss_header)| boss_header);
        let boss_cell =
            || boss_cells.get(names.iter().position(|candidate| *candidate == name)?).cloned();
        let text =
            differing_cell(object, header).or_else(boss_cell).filter(|text| !text.is_empty());
        Value::from(text.map_or_else(|| NONE.to_owned(), |text| clean(&text)))
    };
    headers(kind).into_iter().map(cell).collect()
}

/// Returns each header with a flag for whether only `-o wide` shows it.
fn headers(kind: Kind) -> Vec<(&'static str, bool)> {
    if let Some((_, (always, wide))) = LAYOUTS.iter().find(|(layout_kind, _)| *layout_kind == kind)
    {
        let always = always.iter().map(|header| (*header, false));
        return always.chain(wide.iter().map(|header| (*header, true))).collect();
    }
    let always = columns::headers(kind, false);
    columns::headers(kind, true)
        .into_iter()
        .map(|header| (header, !always.contains(&header)))
        .chain(WITH_SELECTOR.contains(&kind).then_some(("SELECTOR", true)))
        .collect()
}

fn title_case(header: &str) -> String {
    let (first, rest) = header.split_at(1);
    format!("{first}{}", rest.to_lowercase())
}

/// The cells that `bossctl get` lacks, or writes differently.
fn differing_cell(object: &Object, header: &str) -> Option<String> {
    match (object.body.as_ref()?, header) {
        (Body::Pod(pod), "STATUS") => Some(pod_status(pod)),
        (Body::Node(node), "ROLES") => {
            let labels = node.metadata.as_ref()?.labels.keys();
            let roles = labels.filter_map(|key| key.strip_prefix("node-role.kubernetes.io/"));
            Some(roles.collect::<Vec<_>>().join(","))
        }
        (Body::Service(service), "CLUSTER-IP") => Some(service.spec.as_ref()?.cluster_ip.clone()),
        (Body::Service(service), "EXTERNAL-IP") => {
            let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
            let addresses = balancer
                .into_iter()
                .flat_map(|balancer| &balancer.ingress)
                .flat_map(|address| [&*address.ip, &*address.hostname]);
            let all = addresses.chain([&*service.spec.as_ref()?.external_name]);
            Some(all.filter(|address| !address.is_empty()).collect::<Vec<_>>().join(","))
        }
        (Body::Event(event), "REASON") => Some(kubernetes::event_reason(event).to_owned()),
        (Body::Event(event), "OBJECT") => {
            let involved = event.involved_object.as_ref()?;
            Some(format!("{}/{}", involved.kind.to_lowercase(), involved.name))
        }
        (Body::Job(job), "SELECTOR") => {
            Some(format!("batch.kubernetes.io/controller-uid={}", job.metadata.as_ref()?.uid))
        }
        (_, "SELECTOR") => Some(selector::of_workload(Some(object.selector()?))?.to_string()),
        (Body::Secret(secret), "DATA") => Some(secret.data.len().to_string()),
        (Body::PersistentVolumeClaim(claim), "ACCESS MODES") => {
            let modes = claim.spec.as_ref()?.access_modes.iter().map(|mode| access_mode(mode));
            Some(modes.collect::<Vec<_>>().join(","))
        }
        _ => None,
    }
}

/// Returns the STATUS cell. kubectl shows a terminated pod's reason instead of its phase.
fn pod_status(pod: &v1::Pod) -> String {
    let state = columns::pod::state(pod);
    let Some(status) = pod.status.as_ref().filter(|_| state == "Failed") else {
        return if state == "Succeeded" { "Completed".to_owned() } else { state };
    };
    let terminated = status
        .container_statuses
        .iter()
        .filter_map(|container| container.state.as_ref()?.terminated.as_ref());
    let container_reasons =
        terminated.filter(|state| state.exit_code != 0).map(|state| &state.reason);
    container_reasons
        .chain([&status.reason])
        .find(|reason| !reason.is_empty())
        .cloned()
        .unwrap_or(state)
}

fn access_mode(mode: &str) -> &str {
    match mode {
        "ReadWriteOnce" => "RWO",
        "ReadWriteOncePod" => "RWOP",
        "ReadOnlyMany" => "ROX",
        "ReadWriteMany" => "RWX",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::manifest;

    use super::*;

    #[test]
    fn every_kind_has_one_cell_for_each_column() {
        for kind in Kind::ALL {
            let object = Object::empty(kind);
            assert_eq!(cells(&object, 0).len(), definitions(kind).len(), "{kind}");
            assert_eq!(columns::cells(&object, true, 0).len(), columns::headers(kind, true).len());
        }
    }

    #[test]
    fn a_pod_has_the_columns_of_kubectl() {
        let text = "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {name: p, creationTimestamp: '1970-01-01T00:00:00Z'}
spec: {nodeName: n, containers: [{name: c}]}\nstatus: {phase: Succeeded, containerStatuses: [{name: c, restartCount: 2}]}";
        let pod = manifest::from_yaml(text).unwrap().remove(0);
        assert_eq!(cells(&pod, 5_000)[..7], ["p", "0/1", "Completed", "2", "5s", NONE, "n"]);
        let columns = definitions(Kind::Pod);
        assert_eq!((&columns[0]["name"], &columns[0]["format"]), (&json!("Name"), &json!("name")));
        assert_eq!((&columns[4]["priority"], &columns[5]["priority"]), (&json!(0), &json!(1)));
    }
}
