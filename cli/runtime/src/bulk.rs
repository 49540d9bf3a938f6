//! Bulk operations: pipelines many writes over one stream, and runs many unary requests
//! concurrently.

use std::collections::BTreeSet;

use boss_base::tasks::Tasks;
use boss_client::{Error, PendingWrite, WriteStream, WriteStreamOptions};
use boss_proto::{
    key::Key,
    v1::{streamed_result::Outcome, streamed_write::Operation},
};
use futures_util::{Stream, StreamExt, stream};

use crate::Session;

/// The most concurrent requests. More would only queue at the server.
const CONCURRENCY_MAX: usize = 64;

/// A stream for writes that do not depend on each other.
pub struct Writes {
    stream: WriteStream,
    /// Owns the stream's tasks, which are cancelled on drop.
    tasks: Tasks,
}

impl Writes {
    /// Opens a stream whose responses include the written objects.
    pub fn open(session: &Session) -> Self {
        let tasks = Tasks::new();
        let options = WriteStreamOptions { return_objects: true, ..WriteStreamOptions::default() };
        Self { stream: session.client.write_stream(&tasks, options), tasks }
    }

    /// Sends all operations, and returns their pending responses in order.
    pub async fn send(&self, operations: Vec<Operation>) -> Vec<Pending> {
        let mut pending = Vec::with_capacity(operations.len());
        for operation in operations {
            pending.push(Pending(self.stream.send(operation).await));
        }
        pending
    }
}

impl Drop for Writes {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}

/// A write that awaits its response.
pub struct Pending(Result<PendingWrite, Error>);

impl Pending {
    /// Waits until the servers have applied or rejected the write.
    pub async fn response(self) -> Result<Option<Outcome>, Error> {
        Ok(self.0?.answer().await?.outcome)
    }
}

/// Sends a request for each item, several at a time, and yields the responses in order.
pub fn request_each<T, R, F>(items: Vec<T>, request: impl FnMut(T) -> F) -> impl Stream<Item = R>
where
    F: Future<Output = R>,
{
    stream::iter(items).map(request).buffered(CONCURRENCY_MAX)
}

/// Splits items into ordered batches of independent writes: adjacent objects of one kind and
/// namespace. An item without a key, or a repeated object, starts a new batch.
pub fn batches<T>(items: Vec<T>, key: impl Fn(&T) -> Option<Key>) -> Vec<Vec<T>> {
    let mut groups: Vec<Vec<T>> = Vec::new();
    let mut names = BTreeSet::new();
    let mut previous_scope = None;
    for item in items {
        let (scope, name) = key(&item).map(|key| ((key.kind, key.namespace), key.name)).unzip();
        let is_new = name.as_ref().is_some_and(|name| !names.contains(name));
        match groups.last_mut() {
            Some(group) if is_new && scope == previous_scope => group.push(item),
            _ => {
                names.clear();
                groups.push(vec![item]);
            }
        }
        names.extend(name);
        previous_scope = scope;
    }
    groups
}

/// Returns whether every further request would fail in the same way.
pub fn is_fatal(error: &Error) -> bool {
    matches!(
        error,
        Error::Unavailable(_)
            | Error::Timeout(_)
            | Error::Unauthenticated(_)
            | Error::Untrusted(_)
            | Error::Config(_)
    )
}

#[cfg(test)]
mod tests {
    use boss_proto::kind::Kind;

    use super::*;

    #[test]
    fn only_adjacent_independent_writes_share_a_batch() {
        let pod = |name: &str| Some(Key::new(Kind::Pod, "a", name));
        let items = vec![
            Some(Key::cluster(Kind::Namespace, "a")),
            pod("x"),
            pod("y"),
            pod("x"),
            Some(Key::new(Kind::Pod, "b", "y")),
            None,
            None,
            pod("z"),
        ];
        let lengths: Vec<_> = batches(items.clone(), Clone::clone).iter().map(Vec::len).collect();
        assert_eq!(lengths, [1, 2, 1, 1, 1, 1, 1]);
        assert_eq!(batches(items.clone(), Clone::clone).concat(), items);
    }
}
