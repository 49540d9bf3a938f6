//! A log entry of a write stream while it is being filled.

use boss_proto::{
    limits::{BATCH_BYTES_MAX, COMMAND_OPERATIONS_MAX},
    raft::v1::Operation,
};
use boss_raft_state::Record;
use prost::Message;

/// The operations of the entry, in stream order.
#[derive(Default)]
pub(super) struct EntryBuilder {
    pub(super) operations: Vec<Operation>,
    bytes: usize,
}

impl EntryBuilder {
    /// Whether there is room for a pod and its binding.
    pub(super) fn has_room(&self) -> bool {
        self.operations.len() + 1 < COMMAND_OPERATIONS_MAX
    }

    /// Whether an operation of this weight also fits. The first one always does.
    pub(super) fn fits(&self, weight: usize) -> bool {
        self.operations.is_empty() || self.bytes + weight <= BATCH_BYTES_MAX
    }

    /// Adds an operation, and the binding of the pod that it creates, if any.
    pub(super) fn add(&mut self, operation: Operation, weight: usize, binding: Option<Operation>) {
        self.bytes += weight + binding.as_ref().map_or(0, Message::encoded_len);
        self.operations.push(operation);
        self.operations.extend(binding);
    }
}

/// Returns how much of its entry's size limit a write uses.
///
/// The responses to an entry form one message, and the response to a deletion is far larger than
/// its request. An oversized message would end the stream, and also the retried stream, which gets
/// the same responses.
pub(super) fn weight(operation: &Operation, returned: Option<&Record>) -> usize {
    operation.encoded_len().max(returned.map_or(0, |record| record.encoded().len()))
}

#[cfg(test)]
mod tests {
    use boss_proto::{
        limits::NAME_LEN_MAX,
        raft::v1::{Bind, Command, Create, operation::Action},
        v1,
    };

    use super::*;

    #[test]
    fn a_deletion_weighs_as_much_as_the_object_that_it_returns() {
        let metadata = v1::ObjectMeta {
            name: "m".to_owned(),
            namespace: "n".to_owned(),
            ..Default::default()
        };
        let data = [("key".to_owned(), "x".repeat(BATCH_BYTES_MAX))].into();
        let map = v1::ConfigMap { metadata: Some(metadata), data, ..Default::default() };
        let record = Record::new(map.into()).expect("the object has metadata");
        let deletion = Operation::default();
        assert!(weight(&deletion, None) < 100);
        assert!(weight(&deletion, Some(&record)) > BATCH_BYTES_MAX);
    }

    #[test]
    fn pods_and_their_bindings_stay_within_an_entry_however_long_their_names_are() {
        let name = "n".repeat(NAME_LEN_MAX);
        let labels = (0..3).map(|number| (format!("{name}{number}"), name.clone())).collect();
        let metadata = v1::ObjectMeta {
            name: name.clone(),
            namespace: name.clone(),
            labels,
            ..v1::ObjectMeta::default()
        };
        let pod = v1::Pod { metadata: Some(metadata), ..v1::Pod::default() };
        let create = Action::Create(Create { object: Some(pod.into()) });
        let bind = Action::Bind(Bind {
            node_name: name.clone(),
            provider: name.clone(),
            reason: name.repeat(8),
            ..Bind::default()
        });
        let [create, bind] =
            [create, bind].map(|action| Operation { action: Some(action), ..Operation::default() });
        let mut draft = EntryBuilder::default();
        let bytes = weight(&create, None);
        while draft.has_room() && draft.fits(bytes) {
            draft.add(create.clone(), bytes, Some(bind.clone()));
        }
        let command = Command { operations: draft.operations, ..Command::default() };
        assert!(command.operations.len() > 100, "{}", command.operations.len());
        assert!(command.encoded_len() <= 2 * BATCH_BYTES_MAX, "{}", command.encoded_len());
    }
}
