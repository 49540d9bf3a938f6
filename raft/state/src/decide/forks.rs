//! Expands the transaction of a fork. A thousand pods do not fit in a log entry, so the entry has
//! the first pod, and only the names and uids of its copies.

use std::borrow::Cow;

use boss_proto::{
    limits::TXN_STORED_BYTES_MAX,
    raft::v1::{Operation, Txn, operation::Action},
    v1::{Pod, object::Body},
};
use prost::Message;

use super::{DecideResult, invalid};
use crate::{registry::Registry, version::SANDBOX_API};

/// Returns the transaction with complete pods. Other transactions are unchanged.
pub(super) fn expand<'t>(registry: &Registry, txn: &'t Txn) -> DecideResult<Cow<'t, Txn>> {
    if !txn.is_fork {
        return Ok(Cow::Borrowed(txn));
    }
    if registry.apply_version() < SANDBOX_API {
        return Err(invalid("txn", "is a fork, which needs apply version 10", ""));
    }
    let mut txn = txn.clone();
    let mut pods = txn.success.iter_mut().filter_map(created_pod);
    let first = pods.next().ok_or_else(|| invalid("txn", "is a fork without pods", ""))?;
    let mut bytes = first.encoded_len();
    for pod in pods {
        if pod.spec.is_none() {
            let own = std::mem::replace(pod, first.clone()).metadata.unwrap_or_default();
            let metadata = pod.metadata.get_or_insert_default();
            metadata.name = own.name;
            metadata.uid = own.uid;
        }
        bytes += pod.encoded_len();
        if bytes > TXN_STORED_BYTES_MAX {
            let problem = format!("gives pods of more than {TXN_STORED_BYTES_MAX} bytes in total");
            return Err(invalid("count", &problem, "create fewer forks at a time"));
        }
    }
    Ok(Cow::Owned(txn))
}

fn created_pod(operation: &mut Operation) -> Option<&mut Pod> {
    let Some(Action::Create(create)) = &mut operation.action else { return None };
    let Some(Body::Pod(pod)) = &mut create.object.as_mut()?.body else { return None };
    Some(pod)
}
