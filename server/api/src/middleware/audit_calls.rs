//! Records requests in the audit log: rejections always, and successful reads if configured.
//! Successful writes are recorded when they are applied.

use std::{borrow::Cow, net::IpAddr, sync::Arc};

use boss_base::clock::Clock;
use boss_server_access::{
    audit::{Audit, Call, Subject},
    auth::Identity,
    error::{Error, status},
};
use http::{HeaderMap, Request, Response};
use tonic::{Code, body::Body};

use super::{ListenerKind, source};
use crate::permissions::{self, Access, FlowClass};

/// The maximum recorded length of an unknown method name.
const METHOD_LEN_MAX: usize = 128;

/// A request that may be recorded in the audit log.
pub(super) struct AuditedCall {
    audit: Audit,
    method: Cow<'static, str>,
    source_ip: IpAddr,
    subject: Subject,
    /// The caller, once authenticated.
    pub(super) caller: Option<Arc<Identity>>,
}

impl AuditedCall {
    /// Returns `None` if the request is never recorded: it is from a server, it is a health check,
    /// or auditing is off.
    pub(super) fn for_request<B>(
        audit: &Audit,
        listener: ListenerKind,
        request: &mut Request<B>,
    ) -> Option<Self> {
        if !audit.is_enabled() || listener == ListenerKind::Servers {
            return None;
        }
        let path = request.uri().path();
        let method = match permissions::required_access(path) {
            Some((_, Access::Open)) => return None,
            Some((method, _)) if method == path => Cow::Borrowed(method),
            _ => Cow::Owned(path.chars().take(METHOD_LEN_MAX).collect()),
        };
        let source_ip = source(request.extensions());
        let subject = Subject::default();
        request.extensions_mut().insert(subject.clone());
        Some(Self { audit: audit.clone(), method, source_ip, subject, caller: None })
    }

    /// Records a request that the middleware rejected.
    pub(super) fn record_rejection(self, error: &Error, now_ms: u64) {
        let rejection = status::to_status(error);
        self.record(rejection.code(), rejection.message().to_owned(), now_ms);
    }

    /// Records a request that completed with this code, or whose stream started.
    pub(super) fn record_response(self, code: Code, response: &Response<Body>, clock: &dyn Clock) {
        let message = match code {
            Code::Ok if permissions::is_always_audited(&self.method) => String::new(),
            Code::Ok if self.audit.records_reads() && self.is_read() => String::new(),
            Code::Ok => return,
            _ => message_of(response.headers()),
        };
        self.record(code, message, clock.unix_millis());
    }

    fn is_read(&self) -> bool {
        // A node's session does not count as a read.
        !matches!(permissions::required_access(&self.method), Some((_, Access::Agent)))
            && !matches!(
                permissions::flow_class(&self.method),
                FlowClass::Write | FlowClass::Delete
            )
    }

    fn record(self, code: Code, message: String, time_ms: u64) {
        let object = self.subject.text().to_owned();
        let (user, uid, groups) = match &self.caller {
            Some(caller) => (caller.username.clone(), caller.uid.clone(), caller.groups.clone()),
            None => Default::default(),
        };
        let from = self.source_ip.to_string();
        let method = self.method.into_owned();
        let code = code_name(code);
        self.audit.record_call(Call {
            time_ms,
            user,
            uid,
            groups,
            from,
            method,
            object,
            code,
            message,
        });
    }
}

fn message_of(headers: &HeaderMap) -> String {
    let raw = headers.get("grpc-message").and_then(|text| text.to_str().ok()).unwrap_or_default();
    percent_decode(raw)
}

/// Decodes the percent-encoding of the `grpc-message` header.
fn percent_decode(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        let hex = after.get(..2).and_then(|hex| std::str::from_utf8(hex).ok());
        match hex.and_then(|hex| u8::from_str_radix(hex, 16).ok()).filter(|_| *first == b'%') {
            Some(byte) => {
                bytes.push(byte);
                rest = &after[2..];
            }
            None => {
                bytes.push(*first);
                rest = after;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns the gRPC name of a status code.
pub(crate) fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_encoded_messages_are_decoded() {
        assert_eq!(percent_decode("user %22eve%22 may not%"), "user \"eve\" may not%");
        assert_eq!(percent_decode("gr%C3%B6%C3%9Fe"), "größe");
    }
}
