//! The agent's own Node object as it was last seen, so that a write need not read it first. Writes nothing.

use std::time::Duration;

use boss_client::{
    Client, Query, Watch,
    watch::{EventKind, Item},
};
use boss_proto::{ids::NodeName, kind::Kind, object::Resource, v1::Node};

/// After the servers have refused the watch.
const REFUSED_DELAY: Duration = Duration::from_secs(30);

/// The watch of one Node.
pub(crate) struct OwnNode {
    watch: Watch,
    /// The answer to the last read or write, or a later version. `None` when it must be read.
    pub(crate) known: Option<Node>,
}

impl OwnNode {
    /// The watch opens with the first call of [`Self::changed`].
    pub(crate) fn new(client: &Client, name: &NodeName) -> Self {
        Self { watch: client.watch(Query::all(Kind::Node).named(name.as_str())), known: None }
    }

    /// Resolves when the object may have changed. May be dropped and called again.
    pub(crate) async fn changed(&mut self) {
        loop {
            match self.watch.next().await {
                Ok(item) => {
                    if learn(&mut self.known, item) {
                        return;
                    }
                }
                Err(error) => {
                    self.known = None;
                    tracing::warn!(%error, "the servers refuse the watch of this node");
                    tokio::time::sleep(REFUSED_DELAY).await;
                }
            }
        }
    }
}

/// Returns whether the item is news. A server that lags may send versions from before this agent's claim, which would look like
/// another agent's claim: only a version after a known one is kept.
fn learn(known: &mut Option<Node>, item: Item) -> bool {
    let version = |node: &Node| node.metadata.as_ref().map_or(0, |it| it.resource_version);
    match item {
        Item::Bookmark(_) => false,
        Item::Interrupted(_) => {
            *known = None;
            false
        }
        Item::Restarted { .. } | Item::Event { kind: EventKind::Deleted, .. } => {
            *known = None;
            true
        }
        Item::Event { object, .. } => {
            let (Some(known), Ok(seen)) = (known, Node::try_from_object(object)) else {
                return true;
            };
            let is_later = version(&seen) > version(known);
            if is_later {
                *known = seen;
            }
            is_later
        }
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::{ids::Revision, v1::ObjectMeta};

    use super::*;

    fn node(resource_version: u64) -> Node {
        let metadata = ObjectMeta { resource_version, ..ObjectMeta::default() };
        Node { metadata: Some(metadata), ..Node::default() }
    }

    #[test]
    fn only_a_version_after_the_known_one_replaces_it() {
        for (before, kind, seen, after, is_news) in [
            (Some(5), EventKind::Modified, 6, Some(6), true),
            (Some(5), EventKind::Modified, 5, Some(5), false),
            (Some(5), EventKind::Modified, 4, Some(5), false),
            (None, EventKind::Modified, 6, None, true),
            (Some(5), EventKind::Deleted, 6, None, true),
        ] {
            let mut known = before.map(node);
            let item =
                Item::Event { kind, object: node(seen).into_object(), revision: Revision(seen) };
            assert_eq!(learn(&mut known, item), is_news, "{before:?} and {seen}");
            let version = known.and_then(|known| known.metadata).map(|it| it.resource_version);
            assert_eq!(version, after, "{before:?} and {seen}");
        }
    }
}
