//! Caches how well the nodes fit each pod template. A placement changes only one node, so each
//! further replica costs an evaluation of a few nodes.

use std::collections::{BTreeSet, HashMap, VecDeque};

use boss_proto::{ids::NodeName, v1::PodSpec};

use super::{
    architectures::Architectures,
    images::needed_by,
    queue::shape_of,
    score::{ReadyEstimate, Score},
};

/// The maximum number of cached templates. Each adds a little work to every node change.
const TEMPLATES_MAX: usize = 16;

/// The inputs that decide the node of a pod that does not depend on other pods. Equal templates
/// rank nodes equally.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Template {
    shape: Vec<u8>,
    images: Vec<String>,
    architectures: Architectures,
}

impl Template {
    pub(super) fn new(namespace: &str, spec: &PodSpec, architectures: Architectures) -> Self {
        Self { shape: shape_of(spec), images: needed_by(namespace, spec), architectures }
    }
}

/// A node's score with its best provider. Lower is better.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RankedNode {
    pub(super) score: Score,
    pub(super) provider: String,
    pub(super) estimate: ReadyEstimate,
}

#[derive(Debug)]
enum Verdict {
    Fits(RankedNode),
    Rejected,
    /// The node has changed since it was evaluated.
    Stale,
}

/// The nodes that are known to fit one template in their current state, best first.
#[derive(Debug, Default)]
pub(super) struct Ranking {
    fits: BTreeSet<RankedNode>,
    verdicts: HashMap<NodeName, Verdict>,
    /// The stale nodes, in the order of their changes. Some may have been re-evaluated since.
    stale: VecDeque<NodeName>,
}

impl Ranking {
    /// Returns the number of nodes that have ever been evaluated.
    pub(super) fn evaluated_count(&self) -> usize {
        self.verdicts.len()
    }

    /// Whether the node has been evaluated in its current state.
    pub(super) fn is_current(&self, node: &NodeName) -> bool {
        self.verdicts.get(node).is_some_and(|verdict| !matches!(verdict, Verdict::Stale))
    }

    /// Whether the node has ever been evaluated.
    pub(super) fn was_evaluated(&self, node: &NodeName) -> bool {
        self.verdicts.contains_key(node)
    }

    /// Removes and returns the node that has been stale longest. The caller must evaluate it.
    pub(super) fn next_stale(&mut self) -> Option<NodeName> {
        loop {
            let node = self.stale.pop_front()?;
            if !self.is_current(&node) {
                return Some(node);
            }
        }
    }

    /// Records a node's score, or `None` if it does not fit. Its previous verdict must not be
    /// current.
    pub(super) fn set(&mut self, node: NodeName, ranked: Option<RankedNode>) {
        self.fits.extend(ranked.clone());
        self.verdicts.insert(node, ranked.map_or(Verdict::Rejected, Verdict::Fits));
    }

    /// Returns the best node and the number of feasible nodes.
    pub(super) fn best(&self) -> Option<(&RankedNode, usize)> {
        Some((self.fits.first()?, self.fits.len()))
    }

    fn invalidate(&mut self, node: &NodeName) {
        let Some(verdict) = self.verdicts.get_mut(node) else { return };
        match std::mem::replace(verdict, Verdict::Stale) {
            Verdict::Stale => return,
            Verdict::Fits(ranked) => drop(self.fits.remove(&ranked)),
            Verdict::Rejected => {}
        }
        self.stale.push_back(node.clone());
    }
}

/// The rankings of the most recently placed templates.
#[derive(Debug, Default)]
pub(super) struct Rankings(VecDeque<(Template, Ranking)>);

impl Rankings {
    /// Takes a template's ranking out of the cache. It must be put back before the cluster changes.
    pub(super) fn take(&mut self, template: &Template) -> Ranking {
        let index = self.0.iter().rposition(|(cached, _)| cached == template);
        index.and_then(|index| self.0.remove(index)).map(|(_, ranking)| ranking).unwrap_or_default()
    }

    /// Stores a ranking, evicting the least recently used one if the cache is full.
    pub(super) fn put(&mut self, template: Template, ranking: Ranking) {
        self.0.push_back((template, ranking));
        if self.0.len() > TEMPLATES_MAX {
            self.0.pop_front();
        }
    }

    /// Marks a node as changed in all rankings.
    pub(super) fn invalidate(&mut self, node: &NodeName) {
        self.0.iter_mut().for_each(|(_, ranking)| ranking.invalidate(node));
    }

    /// Drops all rankings, after a change that affects every node's score.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}
