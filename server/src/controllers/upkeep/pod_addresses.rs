//! Gives each node the addresses that its pods get, so that no two nodes have the same and each finds the pods of all others.

use boss_proto::{
    kind::Kind,
    object::Resource,
    prefix::{BITS_OF_NODE, PODS, Prefix},
    v1::Node,
};
use boss_raft::{
    ApplyVersion,
    state::{Outcome, Rejection, View},
};

use crate::controllers::{
    driver::{Controller, Error, NextRun},
    leader::{Changes, Leader, Write},
};

/// Keeps `spec.podCIDRs` of all nodes.
pub(crate) struct PodAddresses {
    leader: Leader,
    changes: Changes,
}

impl PodAddresses {
    /// For one term.
    #[must_use]
    pub(crate) fn new(leader: Leader) -> Self {
        let changes = leader.changes(&[Kind::Node, Kind::ControlPlane]);
        Self { leader, changes }
    }
}

impl Controller for PodAddresses {
    const NAME: &'static str = "pod-addresses";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        // Older servers would drop what is given.
        let can_give = view.apply_version() >= ApplyVersion::WITH_SERVICES;
        let writes = if can_give { gifts(&view) } else { Vec::new() };
        for outcome in self.leader.write(writes).await? {
            match outcome {
                // The change wakes us up again.
                Outcome::Rejected(Rejection::Conflict { .. } | Rejection::NotFound) => {}
                Outcome::Rejected(rejection) => {
                    let what = "giving a node the addresses of its pods".to_owned();
                    return Err(Error::Refused { what, why: rejection.to_string() });
                }
                _ => {}
            }
        }
        Ok(NextRun::OnChange)
    }

    async fn changed(&mut self) {
        self.changes.next().await;
    }
}

/// What is to be written. Nodes that have addresses keep them; those that have none, or use others, come after.
fn gifts(view: &View) -> Vec<Write> {
    let nodes: Vec<_> =
        view.list(Kind::Node, None).filter_map(|record| Some((record, record.node()?))).collect();
    let mut given: Vec<Prefix> = nodes.iter().flat_map(|(_, node)| pod_cidrs(node)).collect();
    let mut writes = Vec::new();
    for (record, node) in nodes.iter().filter(|(record, _)| !record.is_terminating()) {
        let Some(next) = next(node, &given) else { continue };
        given.push(next);
        let mut changed = (*node).clone();
        changed.spec.get_or_insert_default().pod_cidrs = vec![next.to_string()];
        writes.push(Write::update(record, changed.into_object()));
    }
    writes
}

/// Other addresses for this node; `None` when it keeps what it has.
fn next(node: &Node, given: &[Prefix]) -> Option<Prefix> {
    let own = pod_cidrs(node);
    let is_free = |prefix: &Prefix| !given.iter().any(|other| other.meets(*prefix));
    // Its pods had addresses before it was given any, or its machine cannot have those that it was given. What lies outside of
    // the pool is for administrators to say, and so is more than other nodes get: an agent could have others send it what is
    // for somebody else.
    let used = node.status.as_ref().and_then(|status| status.pod_cidrs.first()?.parse().ok());
    let used = used.filter(|used: &Prefix| used.bits() >= BITS_OF_NODE && PODS.meets(*used));
    match (own.first(), used) {
        (None, Some(used)) if is_free(&used) => Some(used),
        (None, _) => PODS.parts(BITS_OF_NODE).find(is_free),
        (Some(own), Some(used)) if PODS.meets(*own) && *own != used && is_free(&used) => Some(used),
        (Some(_), _) => None,
    }
}

/// The ranges that the node was given.
pub(crate) fn pod_cidrs(node: &Node) -> Vec<Prefix> {
    let texts = node.spec.iter().flat_map(|spec| &spec.pod_cidrs);
    texts.filter_map(|text| text.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::{NodeSpec, NodeStatus, ObjectMeta};

    use super::*;
    use crate::controllers::testing::registry_with;

    fn node(name: &str, given: &str, used: &str) -> Node {
        let list = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        Node {
            metadata: Some(ObjectMeta { name: name.to_owned(), ..ObjectMeta::default() }),
            spec: Some(NodeSpec { pod_cidrs: list(given), ..NodeSpec::default() }),
            status: Some(NodeStatus { pod_cidrs: list(used), ..NodeStatus::default() }),
            ..Node::default()
        }
    }

    /// What each node that is to be changed gets.
    fn given(nodes: impl IntoIterator<Item = Node>) -> Vec<String> {
        let writes = gifts(&registry_with(nodes));
        let node = |write: Write| {
            let action = write.operation(Default::default(), 1).action;
            let Some(boss_proto::raft::v1::operation::Action::Update(update)) = action else {
                panic!("{action:?}")
            };
            let node = Node::try_from_object(update.object.unwrap()).unwrap();
            format!("{} {}", node.metadata.unwrap().name, node.spec.unwrap().pod_cidrs.join(","))
        };
        writes.into_iter().map(node).collect()
    }

    #[test]
    fn every_node_gets_addresses_of_its_own_once() {
        let nodes = [node("a", "", ""), node("b", "10.208.0.0/22", ""), node("c", "", "")];
        assert_eq!(given(nodes), ["a 10.208.4.0/22", "c 10.208.8.0/22"]);
        let nodes = [node("a", "10.208.4.0/22", "10.208.4.0/22"), node("b", "10.208.0.0/22", "")];
        assert_eq!(given(nodes), [""; 0]);
    }

    #[test]
    fn pods_that_run_keep_their_addresses_unless_another_node_has_them() {
        let nodes = [node("a", "", "10.213.4.0/22"), node("b", "", "10.213.4.0/22")];
        assert_eq!(given(nodes), ["a 10.213.4.0/22", "b 10.208.0.0/22"]);
        let moved = [node("a", "10.208.0.0/22", "10.213.4.0/22")];
        assert_eq!(given(moved), ["a 10.213.4.0/22"]);
    }

    #[test]
    fn no_agent_draws_the_packets_of_others_to_itself() {
        for used in [
            "0.0.0.0/0",
            "10.0.0.0/8",
            "192.168.1.0/24",
            "10.208.0.0/12",
            "10.208.0.0/13",
            "10.216.0.0/21",
            "nonsense",
        ] {
            assert_eq!(given([node("a", "", used)]), ["a 10.208.0.0/22"], "{used}");
            assert_eq!(given([node("a", "10.208.4.0/22", used)]), [""; 0], "{used}");
        }
        let by_hand = node("a", "10.1.0.0/20", "10.208.4.0/22");
        assert_eq!(given([by_hand]), [""; 0], "an administrator has said it");
    }
}
