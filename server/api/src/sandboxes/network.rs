//! Changes the network rules of a pod, and reads its egress log.

use std::collections::BTreeSet;

use boss_proto::{network_groups, object::Resource, streams, v1};
use boss_raft_state::rbac::Attributes;
use boss_server_access::error::Error;
use boss_server_admission::{Write, authorize};
use boss_server_objects::network_policy::peers;
use boss_server_registry::reads::Consistency;
use tonic::{Code, Status};

use super::{SandboxCall, membership, new_request_id};

/// How often an update is repeated after another write to the pod, such as a status report.
const CONFLICTS_MAX: usize = 16;

impl SandboxCall<'_> {
    /// Returns the updated pod once its node enforces the rules, and the warnings from admission.
    pub(super) async fn update_network(
        &self,
        request: &v1::UpdateNetworkRequest,
    ) -> Result<(v1::UpdateNetworkResponse, Vec<String>), Status> {
        let warnings = self.write_network(request).await?;
        let pod = self.pod()?;
        let generation = pod.metadata.as_ref().map_or(0, |metadata| metadata.generation);
        let enforce = v1::EnforceNetworkRequest { generation, member_address: 0 };
        let sessions = &self.service.sessions;
        let enforced =
            sessions.call_node_of::<streams::EnforceNetwork>(&pod, &self.identity.uid, &enforce);
        enforced.await.map_err(|status| {
            let message =
                format!("the rules are stored, but not enforced yet: {}", status.message());
            match status.code() {
                Code::Unavailable => Error::Unavailable(message),
                _ => Error::Precondition(message),
            }
        })?;
        let view = self.view();
        if !network_groups::of(&pod).is_empty()
            && let Some(address) = peers::address(&view, &pod)
        {
            membership::wait_for_nodes(
                self.service,
                &view,
                &self.identity,
                &pod,
                address.to_bits(),
            )
            .await;
        }
        let revision = view.revision().0;
        Ok((v1::UpdateNetworkResponse { pod: Some(pod), revision }, warnings))
    }

    /// Updates the pod. Afterwards, the local view includes the write.
    async fn write_network(
        &self,
        request: &v1::UpdateNetworkRequest,
    ) -> Result<Vec<String>, Status> {
        let mut conflicts = 0;
        loop {
            let update = v1::UpdateRequest {
                object: Some(with_network(self.pod()?, request)?.into_object()),
                request_id: Some(new_request_id(&self.view())),
                field_manager: request.field_manager.clone(),
                ..Default::default()
            };
            let result = self.submit(Write::Update(update).into()).await;
            self.service.reads.at(Consistency::Linearizable).await.map_err(Error::from)?;
            match result.map_err(Status::from) {
                Err(status) if status.code() == Code::Aborted && conflicts < CONFLICTS_MAX => {
                    conflicts += 1;
                }
                result => return Ok(result?.warnings),
            }
        }
    }

    pub(super) async fn read_egress_log(&self) -> Result<v1::EgressLog, Status> {
        let log = Attributes::for_object("get", &self.key).with_subresource("log");
        authorize(&self.view(), &self.identity, &log).map_err(Error::from)?;
        let pod = self.pod()?;
        let sessions = &self.service.sessions;
        let parts =
            sessions.call_node_of::<streams::EgressLog>(&pod, &self.identity.uid, &()).await?;
        Ok(v1::EgressLog { entries: parts.into_iter().flat_map(|part| part.entries).collect() })
    }
}

fn with_network(mut pod: v1::Pod, request: &v1::UpdateNetworkRequest) -> Result<v1::Pod, Error> {
    let new = request.network.clone().unwrap_or_default();
    let network = pod.spec.get_or_insert_default().network.get_or_insert_default();
    for field in BTreeSet::from_iter(&request.update_mask) {
        match field.as_str() {
            "egress" => network.egress.clone_from(&new.egress),
            "deny" => network.deny.clone_from(&new.deny),
            "credentials" => network.credentials.clone_from(&new.credentials),
            "proxy" => network.proxy.clone_from(&new.proxy),
            other => {
                let hint = "use egress, deny, credentials or proxy";
                return Err(Error::invalid("updateMask", format!("contains {other:?}"), hint));
            }
        }
    }
    pod.metadata.get_or_insert_default().annotations.extend(request.annotations.clone());
    Ok(pod)
}
