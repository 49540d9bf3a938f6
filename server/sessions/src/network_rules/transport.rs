//! Serves the stream of rules over gRPC, with a new buffer for each message.
//!
//! The generated server keeps one buffer per stream, which stays as large as its largest message.
//! Here that is a table of all nodes, so memory would grow with the square of the number of nodes.

use std::{
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll, ready},
};

use boss_proto::{
    encoded,
    limits::REQUEST_BYTES_MAX,
    v1::{NetworkRulesUpdate, WatchNetworkRulesRequest, network_rules_server::SERVICE_NAME},
};
use boss_server_access::error::Error;
use bytes::{BufMut, Bytes};
use futures_util::{StreamExt, future::BoxFuture, stream::BoxStream};
use http::{HeaderMap, Request, Response, header::CONTENT_TYPE};
use http_body::Frame;
use prost::Message;
use tonic::{Status, Streaming, body::Body, metadata::GRPC_CONTENT_TYPE, server::NamedService};

use super::NetworkRulesService;

/// The size of the gRPC message prefix: the compression flag and the length.
const PREFIX_BYTES: usize = 5;

impl NamedService for NetworkRulesService {
    const NAME: &'static str = SERVICE_NAME;
}

/// The service has one method, and the middleware refuses all other paths.
impl tower::Service<Request<Body>> for NetworkRulesService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let service = self.clone();
        Box::pin(
            async move { Ok(respond(&service, request).await.unwrap_or_else(Status::into_http)) },
        )
    }
}

async fn respond(
    service: &NetworkRulesService,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let (parts, body) = request.into_parts();
    let codec = encoded::codec::<WatchNetworkRulesRequest>();
    let mut messages = Streaming::new_request(codec, body, None, Some(REQUEST_BYTES_MAX));
    let missing = || Error::invalid("request", "is missing", "send a WatchNetworkRulesRequest");
    let message = messages.message().await?.ok_or_else(missing)?;
    let request = tonic::Request::from_http(Request::from_parts(parts, message));
    let mut response = Response::new(Body::new(Updates(service.watch(&request).await?)));
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    Ok(response)
}

/// A response body of updates, which ends with an error status.
struct Updates(BoxStream<'static, Result<NetworkRulesUpdate, Status>>);

impl http_body::Body for Updates {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Poll::Ready(ready!(self.0.poll_next_unpin(context)).map(|update| match update {
            Ok(update) => Ok(Frame::data(with_prefix(&update))),
            Err(status) => {
                let mut trailers = HeaderMap::new();
                status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
            }
        }))
    }
}

fn with_prefix(update: &NetworkRulesUpdate) -> Bytes {
    let length = update.encoded_len();
    let mut buffer = Vec::with_capacity(PREFIX_BYTES + length);
    buffer.put_u8(0);
    // The receiver's size limit is far below `u32::MAX`.
    buffer.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    update.encode(&mut buffer).expect("the buffer grows");
    buffer.into()
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::{PeerTable, PeersUpdate};
    use futures_util::stream;
    use http::StatusCode;
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn a_generated_client_reads_updates_of_any_size_and_the_error_after_them() {
        let updates = [0, 1 << 20, 7].map(|bytes| {
            let nodes = PeerTable { rows: vec![1; bytes].into(), ..PeerTable::default() };
            let peers = PeersUpdate { nodes: Some(nodes), ..PeersUpdate::default() };
            NetworkRulesUpdate { peers: Some(peers), ..NetworkRulesUpdate::default() }
        });
        let end = Err(Error::Unavailable("shutting down".to_owned()).into());
        let body =
            Updates(stream::iter(updates.clone().map(Ok)).chain(stream::iter([end])).boxed());
        let codec = encoded::codec::<NetworkRulesUpdate>();
        let mut read = Streaming::new_response(codec, body, StatusCode::OK, None, None);
        for update in updates {
            assert_eq!(read.message().await.unwrap(), Some(update));
        }
        let status = read.message().await.unwrap_err();
        assert_eq!(status.code(), Code::Unavailable);
        assert!(status.message().contains("shutting down"), "{status}");
    }
}
