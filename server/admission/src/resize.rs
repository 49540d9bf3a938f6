//! The `resize` subresource, through which the CPU and memory of an existing pod change.

use boss_policy::Operation as Verb;
use boss_proto::{
    features::Feature,
    hibernation,
    intent::{PodPhase, SandboxClass, SandboxState},
    key::Key,
    kind::Kind,
    object::Resource,
    resize::{self, Size},
    v1::{Container, Object, PatchRequest, Pod, PodSpec, object::Body},
};
use boss_raft_state::{ApplyVersion, Record, qos_class_of};
use boss_server_access::error::Refusal;

use super::{AdmissionContext, Report, merge::Manager, phases::PendingOperation};

pub(super) const SUBRESOURCE: &str = "resize";

/// Checks a request that sets `resize`.
pub(super) fn check_request(
    version: ApplyVersion,
    key: &Key,
    request: &PatchRequest,
) -> Result<(), Refusal> {
    if key.kind != Kind::Pod || request.status || request.scale || request.ephemeral_containers {
        return Err(Refusal::invalid(SUBRESOURCE, "applies only to the spec of a pod", "unset it"));
    }
    check_version(version)
}

/// An older server would treat a resize as an update of the pod.
pub(super) fn check_version(version: ApplyVersion) -> Result<(), Refusal> {
    if version < ApplyVersion::WITH_QUEUES {
        return Err(Refusal::invalid(SUBRESOURCE, "needs apply version 16", "upgrade all servers"));
    }
    Ok(())
}

/// The pod with the requests that Kubernetes would have stored, which do not follow their limits.
pub(super) fn with_explicit_requests(stored: &Object) -> Object {
    let mut object = stored.clone();
    let Some(Body::Pod(pod)) = &mut object.body else { return object };
    let Some(spec) = &mut pod.spec else { return object };
    for resources in all_containers_mut(spec).flat_map(|container| &mut container.resources) {
        let Some(limits) = &resources.limits else { continue };
        let requests = resources.requests.get_or_insert_default();
        for (request, limit) in
            [(&mut requests.cpu, &limits.cpu), (&mut requests.memory, &limits.memory)]
        {
            if request.is_empty() {
                request.clone_from(limit);
            }
        }
    }
    object
}

impl AdmissionContext<'_> {
    pub(super) fn is_resize(&self) -> bool {
        self.notes.borrow().subresource == SUBRESOURCE
    }

    /// Takes the preconditions from the patched pod, and the resources in which it differs from
    /// `base`. As in Kubernetes, all other changes are ignored.
    pub(super) fn resize(
        &self,
        stored: &Record,
        base: &Object,
        patched: Object,
        request: &PatchRequest,
    ) -> Result<PendingOperation, Refusal> {
        let base = Pod::from_object(base).and_then(|pod| pod.spec.as_ref());
        let (Some(mut pod), Some(base), Some(Body::Pod(patched))) =
            (stored.pod().cloned(), base, patched.body)
        else {
            return Err(Refusal::invalid("kind", "must be Pod", ""));
        };
        let required = patched.metadata.unwrap_or_default();
        let metadata = pod.metadata.get_or_insert_default();
        metadata.uid = required.uid;
        metadata.resource_version = required.resource_version;
        let patched = patched.spec.unwrap_or_default();
        let names = |spec| all_containers(spec).map(|container| &container.name);
        if names(base).ne(names(&patched)) {
            let problem = "cannot be added, removed, renamed or reordered by a resize";
            return Err(Refusal::invalid("spec.containers", problem, "change only resources"));
        }
        if request.kubernetes.is_some() {
            check_kubernetes_rules(base, &patched)?;
        }
        let spec = pod.spec.get_or_insert_default();
        spec.resources.clone_from(&patched.resources);
        let changes = all_containers(base).zip(all_containers(&patched));
        for (container, (before, after)) in all_containers_mut(spec).zip(changes) {
            if before.resources != after.resources {
                container.resources = Some(after.resources.clone().unwrap_or_default());
            }
        }
        let manager = Manager::Writer(request.field_manager.clone());
        self.mutate_object(Verb::Update, stored.key.clone(), pod.into(), manager)
    }

    /// Rejects a size that the pod's class, provider or state rules out.
    pub(super) fn check_resize(&self, stored: &Record, pod: &Pod, report: &mut Report) {
        let Some(old) = stored.pod() else { return };
        let (Some(before), Some(after)) = (&old.spec, &pod.spec) else { return };
        if !resize::changes_only_size(before, after) {
            let problem = "a resize can change only the CPU and memory of containers and sidecars";
            return report.add("spec", problem, "delete the pod and create it again");
        }
        if let Some(provider) = self.provider_of(stored)
            && !Feature::Resize.is_offered_by(provider)
        {
            let problem = format!("provider {} of the pod's node cannot resize", provider.name);
            return report.add("spec", problem, "upgrade its agent, or create the pod again");
        }
        for (container, resized) in resize::containers(before).zip(resize::containers(after)) {
            let from = Size::desired(before, container);
            let to = Size::desired(after, resized);
            if let Some((problem, hint)) = obstacle(old, from, to) {
                report.add(format!("spec.containers[{}].resources", container.name), problem, hint);
            }
        }
    }
}

/// Why a container of the pod cannot get the new size, and what to do instead.
fn obstacle(pod: &Pod, from: Size, to: Size) -> Option<(&'static str, &'static str)> {
    let spec = pod.spec.as_ref().filter(|_| from != to)?;
    let class = SandboxClass::resolve(spec).ok()?;
    let is_machine = matches!(class, SandboxClass::Microvm | SandboxClass::Vm);
    let is_running = PodPhase::of(pod) == PodPhase::Running;
    let is_restoring = hibernation::restored_from(pod).is_some()
        && pod.status.as_ref().is_some_and(|status| status.start_time.is_none());
    let is_saved = is_restoring
        || hibernation::is_requested(pod)
        || hibernation::has_state(pod, SandboxState::Hibernated);
    let memory = |size: Size| size.memory_limit.unwrap_or(u64::MAX);
    let machine_memory =
        |size: Size| (size.memory_limit, size.memory_limit.or(size.memory_request));
    if hibernation::active_move(pod).is_some() {
        Some(("cannot change while the pod moves", "try again after the move"))
    } else if is_machine && machine_memory(from) != machine_memory(to) {
        Some(("the memory of a virtual machine cannot change", "create a pod of the new size"))
    } else if class == SandboxClass::Wasm && is_running && memory(from) != memory(to) {
        Some(("the memory limit of a running module cannot change", "stop the pod first"))
    } else if is_saved
        && (memory(to) < memory(from) || (is_machine && to.cpu_limit > from.cpu_limit))
    {
        Some(("the hibernated pod may not be restorable with this limit", "resume it first"))
    } else {
        None
    }
}

/// The rules of Kubernetes 1.34 that Boss's own API does not have.
fn check_kubernetes_rules(before: &PodSpec, after: &PodSpec) -> Result<(), Refusal> {
    let is_set = |size: Size| {
        [size.cpu_request, size.cpu_limit, size.memory_request, size.memory_limit]
            .map(|amount| amount.is_some())
    };
    let removes = resize::containers(before).zip(resize::containers(after)).any(|(old, new)| {
        let was_set = is_set(Size::desired(before, old));
        was_set.into_iter().zip(is_set(Size::desired(after, new))).any(|(was, is)| was && !is)
    });
    let (problem, hint) = if before.resources.is_some() || after.resources.is_some() {
        ("pods with pod-level resources cannot be resized", "use bossctl resize")
    } else if qos_class_of(before) != qos_class_of(after) {
        ("Pod QOS Class may not change as a result of resizing", "use bossctl resize")
    } else if removes {
        ("resource requests and limits cannot be removed", "set a quantity above 0")
    } else {
        return Ok(());
    };
    Err(Refusal::invalid("spec", problem, hint))
}

fn all_containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.containers.iter().chain(&spec.init_containers)
}

fn all_containers_mut(spec: &mut PodSpec) -> impl Iterator<Item = &mut Container> {
    spec.containers.iter_mut().chain(&mut spec.init_containers)
}
