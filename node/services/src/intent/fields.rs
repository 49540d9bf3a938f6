//! The downward API: resolves `fieldRef` and `resourceFieldRef` for variables and files. Pure: no
//! I/O.

use std::collections::BTreeMap;

use boss_proto::{
    intent::Reason,
    quantity::Amounts,
    v1::{self, DownwardApiFile, EnvVarSource, FieldReference, ResourceFieldReference},
};

use super::{Node, Refusal};

/// The objects that references are resolved against.
#[derive(Clone, Copy)]
pub(super) struct FieldContext<'a> {
    pub(super) metadata: &'a v1::ObjectMeta,
    pub(super) spec: &'a v1::PodSpec,
    pub(super) container: &'a v1::Container,
    pub(super) node: Node<'a>,
}

impl FieldContext<'_> {
    /// Resolves a variable's source; `None` if it is not a downward API reference.
    pub(super) fn value(&self, source: &EnvVarSource) -> Option<Result<String, Refusal>> {
        match (&source.field_ref, &source.resource_field_ref) {
            (Some(field), _) => Some(self.field(field)),
            (None, Some(resource)) => Some(self.resource(resource)),
            (None, None) => None,
        }
    }

    /// Resolves a file, which may also hold all labels or annotations, one per line.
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
    fn resource(&self, reference: &ResourceFieldReference) -> Result<String, Refusal> {
        let container = match &*reference.container_name {
            "" => self.container,
            name => super::find_container(self.spec, name).ok_or_else(|| {
                invalid(format!(
                    "resourceFieldRef.containerName: the pod has no container {name:?}"
                ))
            })?,
        };
        let (list, name) = reference.resource.split_once('.').unwrap_or_default();
        // All amounts are in thousandths, so that one division serves cores and bytes.
        let pick: fn(Amounts) -> u128 = match name {
            "cpu" => |amounts| amounts.cpu.0.into(),
            "memory" => |amounts| u128::from(amounts.memory.0) * 1_000,
            "ephemeral-storage" => |amounts| {
                let bytes = [amounts.ephemeral_storage.0, amounts.disk.0]
                    .into_iter()
                    .find(|bytes| *bytes > 0);
                u128::from(bytes.unwrap_or_default()) * 1_000
            },
            _ => return Err(unknown(&reference.resource)),
        };
        let read = |list: Option<v1::ResourceList>| {
            Amounts::try_from(&list.unwrap_or_default())
                .map_err(|error| invalid(format!("resources: {error}")))
        };
        let container_level = container.resources.clone().unwrap_or_default();
        let pod_level = self.spec.resources.clone().unwrap_or_default();
        let sources = match list {
            "limits" => {
                [read(container_level.limits)?, read(pod_level.limits)?, self.node.allocatable]
            }
            "requests" => [
                read(container_level.requests)?,
                read(container_level.limits)?,
                read(pod_level.requests)?,
            ],
            _ => return Err(unknown(&reference.resource)),
        };
        let amount = sources.into_iter().map(pick).find(|amount| *amount > 0).unwrap_or_default();
        let divisor = divisor(&reference.divisor, 1_000)?;
        Ok(amount.div_ceil(divisor).to_string())
    }
}

/// Formats labels or annotations as Kubernetes does.
fn lines(map: &BTreeMap<String, String>) -> String {
    map.iter().map(|(key, value)| format!("{key}={value:?}")).collect::<Vec<_>>().join("\n")
}

/// Parses a divisor into thousandths.
fn divisor(text: &str, default: u128) -> Result<u128, Refusal> {
    let parse_cpu = |text: &str| {
        let list = v1::ResourceList { cpu: text.to_owned(), ..Default::default() };
        Amounts::try_from(&list).ok().map(|amounts| u128::from(amounts.cpu.0))
    };
    let parse_bytes = |text: &str| {
        let list = v1::ResourceList { memory: text.to_owned(), ..Default::default() };
        Amounts::try_from(&list).ok().map(|amounts| u128::from(amounts.memory.0) * 1_000)
    };
    match text {
        "" | "0" => Ok(default),
        _ => parse_cpu(text)
            .or_else(|| parse_bytes(text))
            .filter(|divisor| *divisor > 0)
            .ok_or_else(|| {
                invalid(format!(
                    "resourceFieldRef.divisor: {text:?} is not a quantity: use 1, 1m, 1Ki or 1Mi"
                ))
            }),
    }
}

fn unknown(path: &str) -> Refusal {
    invalid(format!("{path:?} is not a supported downward API field"))
}

fn invalid(message: String) -> Refusal {
    Refusal::new(Reason::InvalidSpec, message)
}
