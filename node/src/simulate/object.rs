//! Creates, claims and updates the Node object of a simulated node, with the same requests as an
//! agent.

use boss_client::{Client, Error};
use boss_proto::{
    ids::Uid,
    prefix::RANGES_PER_NODE_MAX,
    v1::{Node, NodeInfo, NodeSpec, NodeStatus, ObjectMeta, RuntimeCapabilities},
};
use tokio::sync::watch;

use super::{SimulationContext, addresses::Addresses, pods};
use crate::{
    agent::registration::{
        self, RESYNC_INTERVAL,
        address_list::AddressList,
        claim::{self, AgentIdentity, ClaimStatus},
        own_node::OwnNode,
    },
    config::Config,
};

/// Writes the Node object.
pub(super) struct Registration<'a> {
    client: &'a Client,
    config: &'a Config,
    context: &'a SimulationContext,
    host_ip: &'a str,
    /// Notifies its receivers when pods gain or lose addresses.
    addresses: &'a watch::Sender<Addresses>,
    address_list: AddressList,
    claim: Option<u64>,
    own_node: OwnNode,
}

impl<'a> Registration<'a> {
    pub(super) fn new(
        client: &'a Client,
        config: &'a Config,
        context: &'a SimulationContext,
        host_ip: &'a str,
        addresses: &'a watch::Sender<Addresses>,
    ) -> Self {
        let own_node = OwnNode::new(client, &config.name);
        let address_list = AddressList::default();
        Self { client, config, context, host_ip, addresses, address_list, claim: None, own_node }
    }

    /// Keeps the object up to date until another agent takes over the node. A deleted object is
    /// created again.
    pub(super) async fn keep_updated(&mut self) {
        let client = self.client;
        let context = self.context;
        let mut addresses = self.addresses.subscribe();
        loop {
            let addresses_changed = async {
                let _ = addresses.changed().await;
                tokio::time::sleep(registration::address_batch_delay(client)).await;
            };
            tokio::select! {
                () = tokio::time::sleep(RESYNC_INTERVAL) => {}
                () = self.own_node.changed() => {}
                () = addresses_changed => {}
            }
            let _permit = context.write_permits.acquire().await;
            addresses.mark_unchanged();
            // Boxed, so that an idle node does not hold memory for this future.
            match Box::pin(self.write()).await {
                Ok(Some(_)) => {}
                Ok(None) => return,
                Err(error) => {
                    tracing::warn!(node = %self.config.name, %error, "the Node object is not up to date");
                }
            }
        }
    }

    /// Writes the object and returns its UID, or `None` while another agent owns the node.
    pub(super) async fn write(&mut self) -> Result<Option<Uid>, Error> {
        let name = &self.config.name;
        let mut node = match self.own_node.cached.take() {
            Some(cached) => cached,
            None => registration::get_or_create(self.client, name, self.object()).await?,
        };
        let identity = AgentIdentity {
            state_id: format!("simulated:{}", self.config.state_dir.display()),
            boot_id: self.context.info.boot_id.clone(),
        };
        let claim = match claim::evaluate(&node, &identity, self.claim) {
            ClaimStatus::Held => self.claim.unwrap_or_default(),
            ClaimStatus::Free(next) => next,
            ClaimStatus::Taken(_) => {
                self.claim = None;
                return Ok(None);
            }
        };
        let status = self.status(&node, identity, claim);
        if node.status.as_ref() != Some(&status) {
            node.status = Some(status);
            node = self.client.api::<Node>("").update_status(node).await?;
        }
        self.claim = Some(claim);
        let uid = node.metadata.as_ref().map(|metadata| Uid::from(&*metadata.uid));
        self.own_node.cached = Some(node);
        Ok(uid)
    }

    fn status(&mut self, node: &Node, identity: AgentIdentity, claim: u64) -> NodeStatus {
        let ranges = node.spec.iter().flat_map(|spec| &spec.pod_cidrs);
        self.addresses.send_if_modified(|addresses| {
            addresses.ranges = ranges.clone().filter_map(|text| text.parse().ok()).collect();
            false
        });
        let previous = node.status.clone().unwrap_or_default();
        let in_use = self.addresses.borrow().count();
        let now = self.context.clock.monotonic();
        let pod_addresses = match self.claim {
            Some(_) if self.address_list.is_due(&previous.pod_addresses, in_use, now) => {
                self.addresses.borrow().in_use()
            }
            // A real agent reads its pods' addresses from disk at startup. A simulated node knows
            // them only after listing its pods.
            _ => previous.pod_addresses,
        };
        let AgentIdentity { state_id, boot_id } = identity;
        NodeStatus {
            capacity: Some(self.context.capacity.clone()),
            allocatable: Some(self.context.capacity.clone()),
            runtime_capabilities: Some(RuntimeCapabilities { providers: vec![pods::provider()] }),
            node_info: Some(NodeInfo { claim, state_id, boot_id, ..self.context.info.clone() }),
            addresses: vec![self.host_ip.to_owned()],
            // Like a real agent, report the pod CIDR only once a pod has an address.
            pod_cidrs: if pod_addresses.is_empty() {
                previous.pod_cidrs
            } else {
                ranges.cloned().collect()
            },
            pod_addresses,
            pod_ranges_max: RANGES_PER_NODE_MAX as u32,
            ..previous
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
