//! Authorizes access to a pod or Service through the sandbox proxy, and making its ports public.

use boss_client::proxy::PublicPorts;
use boss_proto::{annotations, key::Key, kind::Kind, v1::ObjectMeta};
use boss_raft_state::{View, rbac::Attributes};
use boss_server_access::{auth::Identity, error::Refusal};

use super::{AdmissionContext, authorize, check_exec};

/// Requires the permissions of a port forward, because a port on a pod's loopback interface may be
/// a shell or a debugger. The object need not exist.
pub fn check_port_access(view: &View, identity: &Identity, key: &Key) -> Result<(), Refusal> {
    if key.kind == Kind::Service {
        authorize(view, identity, &Attributes::for_object("get", key))?;
        let pods = Attributes::for_collection("create", Kind::Pod, &key.namespace);
        return authorize(view, identity, &pods.with_subresource("exec"));
    }
    authorize(view, identity, &Attributes::for_object("create", key).with_subresource("exec"))?;
    view.get(key).map_or(Ok(()), |pod| check_exec(view, identity, &pod.object))
}

fn public_ports(metadata: &ObjectMeta) -> Option<&String> {
    metadata.annotations.get(annotations::PUBLIC_PORTS)
}

impl AdmissionContext<'_> {
    /// Checks a change of the public ports. The creator of a pod may set them, because it controls
    /// what the pod runs. After that, only a caller with access to the ports may.
    pub(super) fn check_public_ports(
        &self,
        key: &Key,
        old: Option<&ObjectMeta>,
        metadata: Option<&ObjectMeta>,
    ) -> Result<(), Refusal> {
        let ports = metadata.and_then(public_ports);
        let Some(ports) = ports.filter(|ports| old.and_then(public_ports) != Some(*ports)) else {
            return Ok(());
        };
        if let Err(problem) = ports.parse::<PublicPorts>() {
            let field = format!("metadata.annotations[{}]", annotations::PUBLIC_PORTS);
            return Err(Refusal::invalid(
                field,
                problem.to_string(),
                "use the format \"8080,3000\"",
            ));
        }
        if old.is_none() && key.kind == Kind::Pod {
            return Ok(());
        }
        check_port_access(self.view, self.identity, key).map_err(|refusal| match refusal {
            Refusal::Forbidden { reason } => {
                Refusal::Forbidden { reason: format!("not allowed to make ports public: {reason}") }
            }
            other => other,
        })
    }
}
