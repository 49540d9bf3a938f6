//! Resizes a container through the `resize` subresource, and waits for its node. A resize that the
//! node does not apply is reverted.

use std::time::Duration;

use boss_proto::{
    containers::default_container,
    quantity::Amounts,
    resize::{self, Size},
    v1::{self, ResourceList, Resources},
};
use boss_server_access::error::Error;
use boss_server_admission::Write;
use boss_server_registry::reads::Consistency;
use serde_json::json;
use tonic::{Code, Status};

use super::{SandboxCall, new_request_id, uid_of};

/// How often a write is repeated after another write to the pod, such as a status report.
const CONFLICTS_MAX: usize = 16;
/// The time that the node has to apply a resize.
const NODE_TIMEOUT: Duration = Duration::from_secs(20);

impl SandboxCall<'_> {
    /// Returns the resized pod, and the warnings from admission.
    pub(super) async fn resize(
        &self,
        request: &v1::ResizeRequest,
    ) -> Result<(v1::SandboxResponse, Vec<String>), Status> {
        let new = request.resources.clone().unwrap_or_default();
        check_quantities(&new)?;
        let name = container_name(&self.pod()?, &request.container)?;
        let manager = &request.field_manager;
        let change = |spec: &mut v1::PodSpec| set_size(spec, &name, &new);
        let (previous, warnings) = self.write_size(manager, &change).await?;
        let written = self.pod()?.spec.unwrap_or_default();
        let outcome = self.wait_for(&self.key, NODE_TIMEOUT, |_| Ok(outcome(&self.pod()?, &name)));
        let timed_out = || Err("the pod's node did not respond in time".to_owned());
        if let Err(cause) = outcome.await?.unwrap_or_else(timed_out) {
            let actual = Size::actual(&self.pod()?, &name);
            let revert = |spec: &mut v1::PodSpec| {
                // A later resize has its own outcome.
                if desired_size(spec, &name) == desired_size(&written, &name) {
                    restore_size(spec, &name, &previous);
                    // After a retry of this call, `previous` already has the new size.
                    if let Some(actual) = actual.filter(|_| actual != desired_size(spec, &name)) {
                        set_size(spec, &name, &actual.to_resources());
                    }
                }
            };
            let message = match self.write_size(manager, &revert).await {
                Ok(_) => format!("{cause}; the pod keeps its size"),
                Err(error) => format!("{cause}; the resize stays pending: {}", error.message()),
            };
            return Err(Error::Precondition(message).into());
        }
        let pod = Some(self.pod()?);
        Ok((v1::SandboxResponse { pod, revision: self.view().revision().0 }, warnings))
    }

    /// Returns the previous spec and the warnings. Afterwards, the local view includes the write.
    async fn write_size(
        &self,
        field_manager: &str,
        change: &(dyn Fn(&mut v1::PodSpec) + Sync),
    ) -> Result<(v1::PodSpec, Vec<String>), Status> {
        let mut conflicts = 0;
        loop {
            let pod = self.pod()?;
            let preconditions = v1::Preconditions {
                uid: Some(uid_of(&pod).to_owned()),
                resource_version: pod.metadata.as_ref().map(|metadata| metadata.resource_version),
            };
            let previous = pod.spec.unwrap_or_default();
            let mut spec = previous.clone();
            change(&mut spec);
            let patch = json!({ "spec": {
                "containers": spec.containers,
                "initContainers": spec.init_containers,
                "resources": spec.resources.as_ref().map(replacement),
            } });
            let request = v1::PatchRequest {
                key: Some(self.key.to_proto()),
                request_id: Some(new_request_id(&self.view())),
                merge_patch: patch.to_string().into_bytes().into(),
                preconditions: Some(preconditions),
                field_manager: field_manager.to_owned(),
                resize: true,
                ..Default::default()
            };
            let result = self.submit(Write::Patch(request).into()).await;
            self.service.reads.at(Consistency::Linearizable).await.map_err(Error::from)?;
            match result.map_err(Status::from) {
                Err(status) if status.code() == Code::Aborted && conflicts < CONFLICTS_MAX => {
                    conflicts += 1;
                }
                result => return Ok((previous, result?.warnings)),
            }
        }
    }
}

/// A merge patch that also removes the quantities which `resources` lacks.
fn replacement(resources: &Resources) -> serde_json::Value {
    let list = |list: &ResourceList| json!({ "cpu": list.cpu, "memory": list.memory });
    let Resources { requests, limits } = resources;
    json!({ "requests": requests.as_ref().map(list), "limits": limits.as_ref().map(list) })
}

fn check_quantities(new: &Resources) -> Result<(), Error> {
    let lists = || new.requests.iter().chain(&new.limits);
    let has_others = lists().any(|list| {
        ResourceList { cpu: String::new(), memory: String::new(), ..list.clone() }
            != ResourceList::default()
    });
    if has_others || lists().all(|list| *list == ResourceList::default()) {
        let hint = "set a request or a limit of cpu or memory";
        return Err(Error::invalid("resources", "must have CPU or memory, and nothing else", hint));
    }
    Ok(())
}

fn container_name(pod: &v1::Pod, requested: &str) -> Result<String, Error> {
    let found = if requested.is_empty() {
        default_container(pod)
    } else {
        pod.spec.as_ref().and_then(|spec| find(spec, requested))
    };
    found.map(|container| container.name.clone()).ok_or_else(|| {
        let problem = format!("{requested:?} is not a container or sidecar of the pod");
        Error::invalid("container", problem, "bossctl describe lists them")
    })
}

fn find<'a>(spec: &'a v1::PodSpec, name: &str) -> Option<&'a v1::Container> {
    resize::containers(spec).find(|container| container.name == name)
}

fn desired_size(spec: &v1::PodSpec, name: &str) -> Option<Size> {
    Some(Size::desired(spec, find(spec, name)?))
}

/// The node's result, once it has one. A container that is not running gets its size at its start.
fn outcome(pod: &v1::Pod, name: &str) -> Option<Result<(), String>> {
    let desired = desired_size(pod.spec.as_ref()?, name)?;
    if Size::actual(pod, name).is_none_or(|actual| actual == desired) {
        return Some(Ok(()));
    }
    let generation = pod.metadata.as_ref()?.generation;
    let failure = resize::failure(pod).filter(|failure| failure.observed_generation >= generation);
    failure.map(|failure| Err(failure.message.clone()))
}

/// Selects the CPU or the memory of a list.
type Quantity = fn(&mut ResourceList) -> &mut String;

/// Sets the quantities in the container, or in the pod if the container inherits them from there.
fn set_size(spec: &mut v1::PodSpec, name: &str, new: &Resources) {
    let mut containers = spec.containers.iter_mut().chain(&mut spec.init_containers);
    let Some(container) = containers.find(|container| container.name == name) else { return };
    let quantities: [Quantity; 2] = [|list| &mut list.cpu, |list| &mut list.memory];
    for quantity in quantities {
        let read = |resources: Option<&Resources>| {
            let Resources { requests, limits } = resources.cloned().unwrap_or_default();
            [requests, limits].map(|list| quantity(&mut list.unwrap_or_default()).clone())
        };
        let is_inherited = read(container.resources.as_ref()) == ["", ""]
            && read(spec.resources.as_ref()) != ["", ""];
        let target = if is_inherited { &mut spec.resources } else { &mut container.resources };
        let amount = |text: &String| {
            let mut list = ResourceList::default();
            quantity(&mut list).clone_from(text);
            Amounts::try_from(&list).map_or(0, |amounts| amounts.cpu.0 + amounts.memory.0)
        };
        let [mut request, limit] = read(Some(new));
        let [current_request, _] = read(target.as_ref());
        if request.is_empty() && (1..amount(&current_request)).contains(&amount(&limit)) {
            request.clone_from(&limit);
        }
        if !request.is_empty() {
            *quantity(target.get_or_insert_default().requests.get_or_insert_default()) = request;
        }
        if !limit.is_empty() {
            *quantity(target.get_or_insert_default().limits.get_or_insert_default()) = limit;
        }
    }
}

fn restore_size(spec: &mut v1::PodSpec, name: &str, previous: &v1::PodSpec) {
    spec.resources.clone_from(&previous.resources);
    let containers = spec.containers.iter_mut().chain(&mut spec.init_containers);
    for container in containers.filter(|container| container.name == name) {
        container.resources = find(previous, name).and_then(|before| before.resources.clone());
    }
}
