//! The admission handlers of pods and their snapshots.

use boss_proto::v1;
use boss_raft_state::ApplyVersion;
use boss_server_access::error::Refusal;
use boss_server_objects::derived_pod::PREVIOUS_NODE;

use super::{Handler, Request};
use crate::{Report, validate::pod};

impl Handler for v1::Pod {
    fn mutate(&mut self, request: &Request<'_>, report: &mut Report) {
        let Request { context, key, .. } = *request;
        if request.is_create {
            // A policy may still correct a new pod's RuntimeClass, so `prepare` reports problems.
            context.fill_runtime(key, None, self, &mut Report::default());
            context.fill_from_account(key, self);
        } else {
            context.fill_runtime(key, request.old(), self, report);
        }
    }

    fn prepare(&mut self, request: &Request<'_>, report: &mut Report) -> Result<(), Refusal> {
        let Request { context, key, .. } = *request;
        let old = request.old();
        if request.is_create {
            context.fill_runtime(key, None, self, report);
            context.fill_priority(self, report);
            // A caller must not take over the tokens and URLs of another sandbox. A restore sets the
            // id after admission.
            if let Some(status) = &mut self.status {
                status.sandbox_uid.clear();
                status.restored_from.clear();
                status.last_move = None;
            }
        } else {
            context.fill_runtime(key, old, self, &mut Report::default());
        }
        mark_init_containers(context.view.apply_version(), old, self);
        context.fill_built_images(old, self, report);
        context.fill_image_keys(key, old, self, report);
        crate::queue::prepare(old, self, report);
        context.fill_lifetime(old, self, report);
        if let Some(old) = old {
            keep_server_fields(old, self);
            context.check_restore(key, old, self, report)?;
            context.check_lifetime_shortening(key, old, self)?;
        }
        context.prepare_shared_network(key, old, self, report)
    }

    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        pod::check(request.old(), self, report);
        request.context.check_hibernation(request.stored, self, report);
        if let (Some(stored), Some(old)) = (request.stored, request.old()) {
            if request.context.is_resize() {
                return request.context.check_resize(stored, self, report);
            }
            pod::check_change(old, self, report);
            request.context.check_run_state(stored, self, report);
            request.context.check_network_change(stored, self, report);
        }
    }

    fn authorize(&self, request: &Request<'_>) -> Result<(), Refusal> {
        let old = request.old_object().and_then(v1::Object::metadata);
        request.context.check_public_ports(request.key, old, self.metadata.as_ref())
    }

    fn finalize(&mut self, request: &Request<'_>) {
        request.context.narrow_candidates(request.key, self);
        if request.is_create {
            request.context.warn_about_host_network(request.key, self);
        }
    }

    fn admit_status(&mut self, request: &Request<'_>, report: &mut Report) -> Result<(), Refusal> {
        pod::check_status(self.status.as_ref(), report);
        if let Some(old) = request.old::<Self>() {
            request.context.check_phase(old, self, report);
            request.context.set_condition_times(old, self);
        }
        Ok(())
    }
}

/// Sets `countsInitContainers`. An existing pod keeps its value, so that an upgrade does not push nodes
/// or namespaces over their limits.
fn mark_init_containers(version: ApplyVersion, old: Option<&v1::Pod>, pod: &mut v1::Pod) {
    let Some(spec) = &mut pod.spec else { return };
    spec.counts_init_containers = match old.and_then(|old| old.spec.as_ref()) {
        Some(old) if !old.init_containers.is_empty() => old.counts_init_containers,
        _ => version >= ApplyVersion::WITH_QUEUES && !spec.init_containers.is_empty(),
    };
}

/// Keeps the fields that admission and binding have set, which manifests omit.
fn keep_server_fields(old: &v1::Pod, pod: &mut v1::Pod) {
    // The scheduler reserves that node for the pod.
    if let Some((metadata, stored)) = pod.metadata.as_mut().zip(old.metadata.as_ref()) {
        metadata.annotations.remove(PREVIOUS_NODE);
        let stored = stored.annotations.get_key_value(PREVIOUS_NODE);
        metadata.annotations.extend(stored.map(|(key, node)| (key.clone(), node.clone())));
    }
    let (Some(old), Some(spec)) = (&old.spec, &mut pod.spec) else { return };
    for (value, stored) in [
        (&mut spec.node_name, &old.node_name),
        (&mut spec.priority_class_name, &old.priority_class_name),
        (&mut spec.preemption_policy, &old.preemption_policy),
    ] {
        if value.is_empty() {
            value.clone_from(stored);
        }
    }
    if spec.priority.is_none_or(|priority| priority == old.priority.unwrap_or_default()) {
        spec.priority = old.priority;
    }
    if spec.ephemeral_containers.is_empty() {
        spec.ephemeral_containers.clone_from(&old.ephemeral_containers);
    }
    // Earlier releases dropped this field.
    if spec.enable_service_links.is_none() || old.enable_service_links.is_none() {
        spec.enable_service_links = old.enable_service_links;
    }
}

impl Handler for v1::PodSnapshot {
    fn prepare(&mut self, request: &Request<'_>, report: &mut Report) -> Result<(), Refusal> {
        request.context.fill_snapshot_keys(request.key, request.old(), self);
        request.context.bind_snapshot(request.key, request.old(), self, report)
    }

    fn admit_status(&mut self, request: &Request<'_>, _report: &mut Report) -> Result<(), Refusal> {
        request.context.check_snapshot_status()
    }
}
