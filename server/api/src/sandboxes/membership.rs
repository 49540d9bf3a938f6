//! Waits for the other nodes of a pod's network groups to accept its packets.

use std::{collections::BTreeMap, time::Duration};

use boss_proto::{intent::PodPhase, key::Key, kind::Kind, streams::EnforceNetwork, v1};
use boss_raft_state::View;
use boss_server_access::{auth::Identity, error::Error};
use boss_server_objects::network_policy::peers::group_members;
use boss_server_registry::reads::Consistency;
use futures_util::future::join_all;
use tonic::Request;

use super::SandboxesService;

/// A node that is unreachable learns of the member when it reconnects.
const TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn confirm(
    service: &SandboxesService,
    request: &Request<v1::ConfirmMembershipRequest>,
) -> Result<v1::ConfirmMembershipResponse, Error> {
    let identity = Identity::from_request(request)?;
    let forbidden = || Error::Forbidden("only an agent may confirm a membership".to_owned());
    let node = identity.node().ok_or_else(forbidden)?;
    let sandbox = request.get_ref().sandbox.clone().unwrap_or_default();
    let view = service.reads.at(Consistency::Linearizable).await?;
    let record = view.get(&Key::new(Kind::Pod, &*sandbox.namespace, &*sandbox.name));
    let pod = record
        .filter(|record| record.bound_to().as_ref() == Some(node))
        .and_then(|record| record.pod())
        .ok_or_else(|| Error::invalid("sandbox", "is not a pod of the calling node", ""))?;
    let member_addresses =
        wait_for_nodes(service, &view, &identity, pod, request.get_ref().address).await;
    Ok(v1::ConfirmMembershipResponse { member_addresses })
}

/// Waits for the nodes of the other members, and returns those members' addresses.
pub(super) async fn wait_for_nodes(
    service: &SandboxesService,
    view: &View,
    identity: &Identity,
    pod: &v1::Pod,
    member_address: u32,
) -> Vec<u32> {
    let (Some(metadata), Some(spec)) = (&pod.metadata, &pod.spec) else { return Vec::new() };
    let mut member_addresses = Vec::new();
    let mut member_by_node = BTreeMap::new();
    for (member, address) in group_members(view, &metadata.namespace, pod) {
        // A lost node would delay every start in the group.
        let reachable = member.pod().filter(|member| PodPhase::of(member) != PodPhase::Unknown);
        if let Some((other, member)) =
            member.bound_to().filter(|other| other.as_str() != spec.node_name).zip(reachable)
        {
            member_addresses.push(address);
            member_by_node.insert(other, member);
        }
    }
    let enforce = v1::EnforceNetworkRequest { generation: 0, member_address };
    let mut calls = Vec::new();
    for member in member_by_node.into_values() {
        calls.push(service.sessions.call_node_of::<EnforceNetwork>(
            member,
            &identity.uid,
            &enforce,
        ));
    }
    let results = tokio::time::timeout(TIMEOUT, join_all(calls)).await.unwrap_or_default();
    for error in results.into_iter().filter_map(Result::err) {
        tracing::debug!(%error, "a node has not confirmed a member of a network group");
    }
    member_addresses
}
