//! The few facts of a pod that are read without decoding it. Derived from the object, so not stored.

use boss_proto::{
    ids::{NodeName, Uid},
    intent::PodPhase,
    v1::Pod,
};

/// What code that goes through many pods needs of each. Every pod pays for each field in memory.
#[derive(Debug)]
pub struct PodSummary {
    /// `metadata.uid`.
    pub uid: Uid,
    /// The node to which it is bound.
    pub node: Option<NodeName>,
    /// `status.phase`.
    pub phase: PodPhase,
    /// Whether its deletion was asked for.
    pub is_terminating: bool,
}

impl PodSummary {
    /// `None` without metadata.
    pub(super) fn of(pod: &Pod) -> Option<Self> {
        let metadata = pod.metadata.as_ref()?;
        let node = pod.spec.as_ref().map(|spec| &*spec.node_name).filter(|name| !name.is_empty());
        Some(Self {
            uid: Uid::new(&*metadata.uid),
            node: node.map(NodeName::new),
            phase: PodPhase::of(pod),
            is_terminating: metadata.deletion_timestamp.is_some(),
        })
    }
}
