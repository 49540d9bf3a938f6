//! What a pod may say of itself in variables and files of its containers: `fieldRef` and `resourceFieldRef`. Pure.

use std::collections::BTreeMap;

use boss_proto::{
    intent::Reason,
    quantity::Amounts,
    v1::{self, DownwardApiFile, EnvVarSource, FieldReference, ResourceFieldReference},
};

use super::{Node, Refusal};

/// What references are read from.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a> {
    pub(super) metadata: &'a v1::ObjectMeta,
    pub(super) spec: &'a v1::PodSpec,
    pub(super) container: &'a v1::Container,
    pub(super) node: Node<'a>,
}

impl Subject<'_> {
    /// The value that a source names, if it is a field of the pod.
    pub(super) fn value(&self, from: &EnvVarSource) -> Option<Result<String, Refusal>> {
        match (&from.field_ref, &from.resource_field_ref) {
            (Some(field), _) => Some(self.field(field)),
            (None, Some(resource)) => Some(self.resource(resource)),
            (None, None) => None,
        }
    }

    /// What a file says, which may also have all labels or annotations, one a line.
    pub(super) fn file(&self, file: &DownwardApiFile) -> Result<String, Refusal> {
        match (&file.field_ref, &file.resource_field_ref) {
            (Some(field), _) => match &*field.field_path {
                "metadata.labels" => Ok(lines(&self.metadata.labels)),
                "metadata.annotations" => Ok(lines(&self.metadata.annotations)),
                _ => self.field(field),
            },
            (None, Some(resource)) => self.resource(resource),
            (None, None) => Ok(String::new()),
        }
    }

    fn field(&self, field: &FieldReference) -> Result<String, Refusal> {
        let path = field.field_path.as_str();
        if let Some((map, key)) = path.strip_suffix("']").and_then(|rest| rest.split_once("['")) {
            let values = match map {
                "metadata.labels" => &self.metadata.labels,
                "metadata.annotations" => &self.metadata.annotations,
                _ => return Err(unknown(path)),
            };
            return Ok(values.get(key).cloned().unwrap_or_default());
        }
        let value = match path {
            "metadata.name" => &self.metadata.name,
            "metadata.namespace" => &self.metadata.namespace,
            "metadata.uid" => &self.metadata.uid,
            "spec.nodeName" => self.node.name,
            "spec.serviceAccountName" => &self.spec.service_account_name,
            "status.hostIP" | "status.hostIPs" => self.node.address,
            "status.podIP" | "status.podIPs" => match super::container::network(self.spec) {
                boss_sandbox::container::Network::Host => self.node.address,
                boss_sandbox::container::Network::None => "",
                boss_sandbox::container::Network::Nat => boss_sandbox::container::POD_ADDRESS,
            },
            _ => return Err(unknown(path)),
        };
        Ok(value.to_owned())
    }

    /// As in Kubernetes, a missing limit is the pod's, else what the node can allocate; a missing request is the container's limit.
    fn resource(&self, wanted: &ResourceFieldReference) -> Result<String, Refusal> {
        let container = match &*wanted.container_name {
            "" => self.container,
            name => super::container_of(self.spec, name).ok_or_else(|| {
                invalid(format!(
                    "resourceFieldRef.containerName: the pod has no container {name:?}"
                ))
            })?,
        };
        let (list, name) = wanted.resource.split_once('.').unwrap_or_default();
        // Thousandths for all, so that one division serves cores and bytes.
        let pick: fn(Amounts) -> u128 = match name {
            "cpu" => |it| it.cpu.0.into(),
            "memory" => |it| u128::from(it.memory.0) * 1_000,
            "ephemeral-storage" => |it| {
                let named = [it.ephemeral_storage.0, it.disk.0].into_iter().find(|it| *it > 0);
                u128::from(named.unwrap_or_default()) * 1_000
            },
            _ => return Err(unknown(&wanted.resource)),
        };
        let read = |list: Option<v1::ResourceList>| {
            Amounts::try_from(&list.unwrap_or_default())
                .map_err(|error| invalid(format!("resources: {error}")))
        };
        let own = container.resources.clone().unwrap_or_default();
        let of_pod = self.spec.resources.clone().unwrap_or_default();
        let sources = match list {
            "limits" => [read(own.limits)?, read(of_pod.limits)?, self.node.allocatable],
            "requests" => [read(own.requests)?, read(own.limits)?, read(of_pod.requests)?],
            _ => return Err(unknown(&wanted.resource)),
        };
        let amount = sources.into_iter().map(pick).find(|amount| *amount > 0).unwrap_or_default();
        let divisor = divisor(&wanted.divisor, 1_000)?;
        Ok(amount.div_ceil(divisor).to_string())
    }
}

/// As Kubernetes writes them.
fn lines(map: &BTreeMap<String, String>) -> String {
    map.iter().map(|(key, value)| format!("{key}={value:?}")).collect::<Vec<_>>().join("\n")
}

/// In thousandths.
fn divisor(text: &str, default: u128) -> Result<u128, Refusal> {
    let read = |text: &str| {
        let list = v1::ResourceList { cpu: text.to_owned(), ..Default::default() };
        Amounts::try_from(&list).ok().map(|amounts| u128::from(amounts.cpu.0))
    };
    let bytes = |text: &str| {
        let list = v1::ResourceList { memory: text.to_owned(), ..Default::default() };
        Amounts::try_from(&list).ok().map(|amounts| u128::from(amounts.memory.0) * 1_000)
    };
    match text {
        "" | "0" => Ok(default),
        _ => read(text).or_else(|| bytes(text)).filter(|divisor| *divisor > 0).ok_or_else(|| {
            invalid(format!(
                "resourceFieldRef.divisor: {text:?} is no amount: use 1, 1m, 1Ki or 1Mi"
            ))
        }),
    }
}

fn unknown(path: &str) -> Refusal {
    invalid(format!("{path:?} is no field that a variable can take its value from"))
}

fn invalid(message: String) -> Refusal {
    Refusal::new(Reason::InvalidSpec, message)
}
