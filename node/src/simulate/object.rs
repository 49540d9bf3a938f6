//! The Node object of a simulated node: created, claimed and kept up to date with the same calls as an agent's.

use boss_client::{Client, Error};
use boss_proto::{
    ids::Uid,
    v1::{Node, NodeInfo, NodeSpec, NodeStatus, ObjectMeta, RuntimeCapabilities},
};
use tokio::sync::watch;

use super::{Common, addresses::Addresses, pods};
use crate::{
    agent::registration::{
        self, LOOK_INTERVAL,
        claim::{self, Seat, Standing},
        own_node::OwnNode,
    },
    config::Config,
};

/// Writes the object.
pub(super) struct Registration<'a> {
    client: &'a Client,
    config: &'a Config,
    common: &'a Common,
    host_ip: &'a str,
    /// Its receivers hear when pods have got or lost addresses.
    addresses: &'a watch::Sender<Addresses>,
    claim: Option<u64>,
    own: OwnNode,
}

impl<'a> Registration<'a> {
    pub(super) fn new(
        client: &'a Client,
        config: &'a Config,
        common: &'a Common,
        host_ip: &'a str,
        addresses: &'a watch::Sender<Addresses>,
    ) -> Self {
        let own = OwnNode::new(client, &config.name);
        Self { client, config, common, host_ip, addresses, claim: None, own }
    }

    /// Returns when another agent has taken over the node. A deleted object is created again.
    pub(super) async fn keep(&mut self) {
        let (client, common) = (self.client, self.common);
        let mut addresses = self.addresses.subscribe();
        loop {
            let crowd = async {
                let _ = addresses.changed().await;
                tokio::time::sleep(registration::crowd_delay(client)).await;
            };
            tokio::select! {
                () = tokio::time::sleep(LOOK_INTERVAL) => {}
                () = self.own.changed() => {}
                () = crowd => {}
            }
            let _turn = common.working.acquire().await;
            addresses.mark_unchanged();
            // Boxed, so that an idle node does not keep room for it.
            match Box::pin(self.write()).await {
                Ok(Some(_)) => {}
                Ok(None) => return,
                Err(error) => {
                    tracing::warn!(node = %self.config.name, %error, "the Node object is not up to date");
                }
            }
        }
    }

    /// Returns the object's uid; `None` while another agent has the node.
    pub(super) async fn write(&mut self) -> Result<Option<Uid>, Error> {
        let name = &self.config.name;
        let mut node = match self.own.known.take() {
            Some(known) => known,
            None => registration::get_or_create(self.client, name, self.object()).await?,
        };
        let seat = Seat {
            state_id: format!("simulated:{}", self.config.state_dir.display()),
            boot_id: self.common.info.boot_id.clone(),
        };
        let claim = match claim::look(&node, &seat, self.claim) {
            Standing::Ours => self.claim.unwrap_or_default(),
            Standing::Free(next) => next,
            Standing::Taken(_) => {
                self.claim = None;
                return Ok(None);
            }
        };
        let status = self.status(&node, seat, claim);
        if node.status.as_ref() != Some(&status) {
            node.status = Some(status);
            node = self.client.api::<Node>("").update_status(node).await?;
        }
        self.claim = Some(claim);
        let uid = node.metadata.as_ref().map(|metadata| Uid::from(&*metadata.uid));
        self.own.known = Some(node);
        Ok(uid)
    }

    fn status(&self, node: &Node, seat: Seat, claim: u64) -> NodeStatus {
        let range = node.spec.as_ref().and_then(|spec| spec.pod_cidrs.first()?.parse().ok());
        self.addresses.send_if_modified(|addresses| {
            addresses.range = range;
            false
        });
        let before = node.status.clone().unwrap_or_default();
        let pod_addresses = match self.claim {
            Some(_) => self.addresses.borrow().in_use(),
            // An agent that starts finds its pods' addresses on disk. These are known once the pods are listed.
            None => before.pod_addresses,
        };
        let Seat { state_id, boot_id } = seat;
        NodeStatus {
            capacity: Some(self.common.room.clone()),
            allocatable: Some(self.common.room.clone()),
            runtime_capabilities: Some(RuntimeCapabilities { providers: vec![pods::provider()] }),
            node_info: Some(NodeInfo { claim, state_id, boot_id, ..self.common.info.clone() }),
            addresses: vec![self.host_ip.to_owned()],
            // An agent sets up its range for its first pod.
            pod_cidrs: match pod_addresses.is_empty() {
                true => before.pod_cidrs,
                false => range.iter().map(ToString::to_string).collect(),
            },
            pod_addresses,
            ..before
        }
    }

    fn object(&self) -> Node {
        let labels = registration::labels(&self.config.name, &self.config.labels);
        let metadata = ObjectMeta {
            name: self.config.name.to_string(),
            labels: labels.into_iter().collect(),
            ..ObjectMeta::default()
        };
        Node { metadata: Some(metadata), spec: Some(NodeSpec::default()), ..Node::default() }
    }
}
