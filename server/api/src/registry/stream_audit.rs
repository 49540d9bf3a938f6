//! Audits a stream of writes. Each rejected write is recorded like a separate request; successful
//! ones are recorded when they are applied.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError},
};

use boss_base::clock::Clock;
use boss_proto::{
    limits::STREAM_WRITES_IN_FLIGHT_MAX,
    v1::{StreamedResult, StreamedWrite, streamed_result::Outcome, streamed_write::Operation},
};
use boss_server_access::{
    audit::{Audit, Call, truncate_subject},
    auth::Identity,
};
use tonic::Code;

use super::object_names;
use crate::middleware::code_name;

/// The maximum number of pending writes tracked for a stream: the leader's read-ahead, plus those
/// in buffers.
const PENDING_MAX: usize = 2 * STREAM_WRITES_IN_FLIGHT_MAX;

/// The audit state of one stream. Clones share it.
#[derive(Clone)]
pub(super) struct StreamAudit(Arc<StreamAuditInner>);

struct StreamAuditInner {
    audit: Audit,
    clock: Arc<dyn Clock>,
    caller: Arc<Identity>,
    /// The sequence number, method and object of each write that has no result yet, in order.
    pending: Mutex<VecDeque<(u64, &'static str, String)>>,
}

impl StreamAudit {
    /// Returns `None` if auditing is off.
    pub(super) fn new(
        audit: &Audit,
        clock: &Arc<dyn Clock>,
        caller: &Arc<Identity>,
    ) -> Option<Self> {
        let audit = audit.clone();
        let clock = clock.clone();
        let caller = caller.clone();
        audit.is_enabled().then(|| {
            Self(Arc::new(StreamAuditInner { audit, clock, caller, pending: Mutex::default() }))
        })
    }

    /// Tracks incoming writes.
    pub(super) fn track_writes(&self, writes: &[StreamedWrite]) {
        let mut pending = self.0.pending.lock().unwrap_or_else(PoisonError::into_inner);
        for write in writes.iter().take(PENDING_MAX.saturating_sub(pending.len())) {
            let (method, object) = describe(write.operation.as_ref());
            pending.push_back((write.sequence, method, truncate_subject(object)));
        }
    }

    /// Matches results with their writes, and records the rejections.
    pub(super) fn record_results(&self, results: &[StreamedResult]) {
        let mut pending = self.0.pending.lock().unwrap_or_else(PoisonError::into_inner);
        for result in results {
            while pending.front().is_some_and(|(sequence, ..)| *sequence < result.sequence) {
                pending.pop_front();
            }
            let write = pending.pop_front_if(|(sequence, ..)| *sequence == result.sequence);
            if let Some(Outcome::Refused(refusal)) = &result.outcome {
                let (_, method, object) = write.unwrap_or_default();
                self.record_rejection(method, object, refusal.code, &refusal.message);
            }
        }
    }

    fn record_rejection(&self, method: &str, object: String, code: i32, message: &str) {
        let StreamAuditInner { audit, clock, caller, .. } = &*self.0;
        audit.record_call(Call {
            time_ms: clock.unix_millis(),
            user: caller.username.clone(),
            uid: caller.uid.clone(),
            groups: caller.groups.clone(),
            from: String::new(),
            method: format!("/boss.v1.Registry/WriteStream{method}"),
            object,
            code: code_name(Code::from_i32(code)),
            message: message.to_owned(),
        });
    }
}

fn describe(operation: Option<&Operation>) -> (&'static str, String) {
    match operation {
        Some(Operation::Create(request)) => {
            ("/Create", object_names::object(request.object.as_ref()))
        }
        Some(Operation::Update(request)) => {
            ("/Update", object_names::object(request.object.as_ref()))
        }
        Some(Operation::UpdateStatus(request)) => {
            ("/UpdateStatus", object_names::object(request.object.as_ref()))
        }
        Some(Operation::Patch(request)) => ("/Patch", object_names::key(request.key.as_ref())),
        Some(Operation::Apply(request)) => ("/Apply", object_names::manifest(&request.manifest)),
        Some(Operation::Delete(request)) => ("/Delete", object_names::key(request.key.as_ref())),
        Some(Operation::Txn(request)) => ("/Txn", object_names::txn(request)),
        None => ("", String::new()),
    }
}
