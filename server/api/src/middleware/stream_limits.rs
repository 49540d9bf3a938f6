//! Limits the long-lived requests that each subject has open on this server: watches, client
//! streams and health checks. Each holds a slot until its response is dropped.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use axum::body::HttpBody;
use boss_base::shares::{Limits, Share, Shares};
use boss_proto::limits::{HEALTH_CALLS_MAX, HEALTH_CALLS_PER_SOURCE_MAX};
use boss_server_access::error::Error;
use bytes::Bytes;
use http::Response;
use http_body::{Frame, SizeHint};
use tonic::{Status, body::Body};

/// The limits for health requests. They are unauthenticated and may come from many addresses, but
/// an occasional check must always get a response.
pub(super) const HEALTH: Limits =
    Limits { per_subject: HEALTH_CALLS_PER_SOURCE_MAX, total: HEALTH_CALLS_MAX, guaranteed: 4 };

/// The client-streaming methods that lead into a pod. A caller may have one open for each of its pods.
pub(super) const POD_STREAMS: [&str; 6] = [
    "/boss.v1.Pods/Exec",
    "/boss.v1.Pods/Attach",
    "/boss.v1.Commands/StreamControl",
    "/boss.v1.Files/Operate",
    "/boss.v1.Pods/Copy",
    "/boss.v1.Pods/PortForward",
];

/// The other client-streaming methods, whose callers may delay their first message.
const CLIENT_STREAMING_METHODS: [&str; 6] = [
    "/boss.v1.Registry/WriteStream",
    "/boss.v1.NodeSessions/Session",
    "/boss.v1.NodeSessions/Answer",
    "/boss.v1.BuildContexts/Upload",
    "/boss.v1.Images/Import",
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
];

/// Returns whether callers of the method may send more than one message.
pub(super) fn is_client_streaming(method: &str) -> bool {
    POD_STREAMS.contains(&method) || CLIENT_STREAMING_METHODS.contains(&method)
}

/// The slots for one type of request. Clones share them.
#[derive(Clone)]
pub(super) struct StreamSlots {
    description: &'static str,
    limits: Limits,
    shares: Shares,
}

/// The slot of one request.
pub(super) struct StreamSlot {
    _share: Share,
}

impl StreamSlots {
    /// Creates slots with a limit for each subject. `description` names the requests in errors, in
    /// the plural.
    pub(super) fn new(description: &'static str, per_subject_max: usize) -> Self {
        Self::with_limits(
            description,
            Limits { per_subject: per_subject_max, total: usize::MAX, guaranteed: 0 },
        )
    }

    /// Creates slots that also have a limit for all subjects together.
    pub(super) fn with_limits(description: &'static str, limits: Limits) -> Self {
        Self { description, limits, shares: Shares::new(limits) }
    }

    /// Acquires a slot for another request of the subject.
    pub(super) fn open(&self, subject: &str) -> Result<StreamSlot, Error> {
        let mut share = self.shares.share_for(subject);
        if share.grow_to(1) {
            return Ok(StreamSlot { _share: share });
        }
        let description = self.description;
        let Limits { per_subject: subject_max, total: total_max, .. } = self.limits;
        let total_clause = if total_max < usize::MAX {
            format!(", or all callers {total_max}")
        } else {
            String::new()
        };
        let problem = format!(
            "you have {subject_max} {description} open on this server{total_clause}, which is the limit: share them between your \
            clients, or use another server"
        );
        Err(Error::Exhausted(problem))
    }
}

impl StreamSlot {
    /// Attaches the slot to a response, which holds it until it is dropped.
    pub(super) fn attach_to(self, response: Response<Body>) -> Response<Body> {
        response.map(|body| Body::new(SlotBody { body, _slot: self }))
    }
}

struct SlotBody {
    body: Body,
    _slot: StreamSlot,
}

impl HttpBody for SlotBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::limits::{STREAMS_PER_SUBJECT_MAX, WATCHES_PER_SUBJECT_MAX};
    use prost::Message;

    use super::*;
    use crate::permissions;

    #[test]
    fn one_watch_more_than_the_limit_is_refused_and_other_subjects_are_not() {
        for max in [WATCHES_PER_SUBJECT_MAX, STREAMS_PER_SUBJECT_MAX, HEALTH_CALLS_PER_SOURCE_MAX] {
            let watches = StreamSlots::new("watches", max);
            let mut slots: Vec<StreamSlot> = (0..max).map(|_| watches.open("a").unwrap()).collect();
            let error = watches.open("a").err().expect("the limit is reached");
            assert!(error.to_string().contains(&format!("{max} watches")), "{error}");
            assert!(watches.open("b").is_ok());
            slots.pop();
            assert!(watches.open("a").is_ok());
        }
    }

    #[test]
    fn health_requests_have_a_total_limit_but_a_new_address_is_still_served() {
        let health = StreamSlots::with_limits("calls for its health", HEALTH);
        let open =
            |number: usize| health.open(&format!("crowd {}", number / HEALTH_CALLS_PER_SOURCE_MAX));
        let existing_slots: Vec<StreamSlot> =
            (0..HEALTH_CALLS_MAX).map(|number| open(number).unwrap()).collect();
        let new_slots: Vec<StreamSlot> =
            (0..HEALTH.guaranteed).map(|_| health.open("newcomer").unwrap()).collect();
        let error = health.open("newcomer").err().expect("the limit is reached");
        assert!(error.to_string().contains(&format!("all callers {HEALTH_CALLS_MAX}")), "{error}");
        drop((existing_slots, new_slots));
        assert!(health.open("newcomer").is_ok());
    }

    /// A streaming method missing from the list would be buffered until its stream ends. A unary
    /// method in the list would let a caller hold a slot while withholding the request body.
    #[test]
    fn the_list_of_client_streaming_methods_is_complete() {
        let files =
            prost_types::FileDescriptorSet::decode(boss_proto::FILE_DESCRIPTOR_SET).unwrap();
        for file in &files.file {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    let is_for_servers = matches!(
                        permissions::required_access(&path),
                        Some((_, permissions::Access::Server))
                    );
                    assert!(
                        is_for_servers || is_client_streaming(&path) == method.client_streaming(),
                        "{path}"
                    );
                }
            }
        }
    }
}
