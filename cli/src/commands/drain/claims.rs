//! Names the data that stays on a drained node: a claim's files never move with its pods.

use boss_client::Query;
use boss_proto::{
    kind::Kind,
    object::Resource,
    v1::{PersistentVolumeClaim, Pod},
};

use super::key_of;
use crate::{session::Session, terminal};

/// Prints a warning for each claim on the nodes, with the pods of `leaving` that use it.
pub(super) async fn warn(nodes: &[String], leaving: &[Pod], session: &Session) {
    let claims = Query::all(Kind::PersistentVolumeClaim);
    let listed = match terminal::waiting("asking", session.client.list(&claims)).await {
        Ok(listed) => listed,
        Err(error) => {
            return terminal::note(&format!(
                "warning: cannot tell which claims stay behind: {error}"
            ));
        }
    };
    for claim in listed.objects.iter().filter_map(PersistentVolumeClaim::from_object) {
        let (Some(metadata), Some(status)) = (&claim.metadata, &claim.status) else { continue };
        let (namespace, name, node) = (&metadata.namespace, &metadata.name, &status.node_name);
        if !nodes.contains(node) {
            continue;
        }
        let users = leaving.iter().filter(|pod| uses(pod, namespace, name));
        let users: Vec<_> = users.map(|pod| key_of(pod).name).collect();
        let effect = match users.is_empty() {
            true => String::new(),
            false => format!("; {} cannot run on another node", users.join(", ")),
        };
        terminal::note(&format!(
            "warning: the only copy of claim {namespace}/{name} stays on {node}{effect}"
        ));
    }
}

fn uses(pod: &Pod, namespace: &str, claim: &str) -> bool {
    let volumes = pod.spec.iter().flat_map(|spec| &spec.volumes);
    let mut claims = volumes.filter_map(|volume| volume.persistent_volume_claim.as_ref());
    claims.any(|source| source.claim_name == claim) && key_of(pod).namespace == namespace
}
