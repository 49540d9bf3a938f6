//! The `ephemeralcontainers` subresource, through which containers are added to an existing pod.

use boss_policy::Operation as Verb;
use boss_proto::{
    key::Key,
    kind::Kind,
    v1::{Container, Object, PatchRequest, object::Body},
};
use boss_raft_state::{ApplyVersion, Record, rbac::Attributes};
use boss_server_access::error::Refusal;

use super::{
    AdmissionContext, check_port_access, merge::Manager, phases::PendingOperation,
    role_confirmation,
};

const FIELD: &str = "ephemeralContainers";

impl AdmissionContext<'_> {
    pub(super) fn check_ephemeral_request(
        &self,
        key: &Key,
        request: &PatchRequest,
        attributes: &Attributes<'_>,
    ) -> Result<(), Refusal> {
        if key.kind != Kind::Pod || request.status || request.scale {
            return Err(Refusal::invalid(FIELD, "applies only to the spec of a pod", "unset it"));
        }
        // An older server would authorize the log entry as an update of the pod.
        if self.view.apply_version() < ApplyVersion::WITH_EXTENSIONS {
            return Err(Refusal::invalid(
                FIELD,
                "needs apply version 11",
                "finish the upgrade of the servers",
            ));
        }
        // A caller who may exec could run programs in the pod before the upgrade.
        role_confirmation::check(self.view, self.identity, attributes).or_else(|refusal| {
            check_port_access(self.view, self.identity, key).map_err(|_| refusal)
        })
    }

    /// Takes the ephemeral containers and the preconditions from the patched pod. As in Kubernetes,
    /// all other changes are ignored.
    pub(super) fn update_ephemeral_containers(
        &self,
        stored: &Record,
        patched: Object,
        request: &PatchRequest,
    ) -> Result<PendingOperation, Refusal> {
        let (Some(mut pod), Some(Body::Pod(patched))) = (stored.pod().cloned(), patched.body)
        else {
            return Err(Refusal::invalid("kind", "must be Pod", ""));
        };
        let required = patched.metadata.unwrap_or_default();
        let metadata = pod.metadata.get_or_insert_default();
        (metadata.uid, metadata.resource_version) = (required.uid, required.resource_version);
        let containers = patched.spec.unwrap_or_default().ephemeral_containers;
        let spec = pod.spec.get_or_insert_default();
        if containers.len() < spec.ephemeral_containers.len() {
            return Err(Refusal::invalid(
                "spec.ephemeralContainers",
                "cannot be removed",
                "end the container's program instead",
            ));
        }
        spec.ephemeral_containers = containers;
        spec.ephemeral_containers.iter_mut().for_each(fill_defaults);
        let manager = Manager::Writer(request.field_manager.clone());
        self.mutate_object(Verb::Update, stored.key.clone(), pod.into(), manager)
    }
}

/// Stores Kubernetes' defaults, so that a container is unchanged whether or not a client repeats them.
fn fill_defaults(container: &mut Container) {
    for (field, default) in [
        (&mut container.image_pull_policy, boss_kubernetes::pull_policy(&container.image)),
        (&mut container.termination_message_path, "/dev/termination-log"),
        (&mut container.termination_message_policy, "File"),
    ] {
        if field.is_empty() {
            default.clone_into(field);
        }
    }
}
