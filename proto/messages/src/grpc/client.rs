//! The client's side of a call. It has the methods of [`tonic::client::Grpc`].

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use tonic::{
    Request, Response, Status, Streaming,
    body::Body,
    client::{Grpc, GrpcService},
    codec::CompressionEncoding,
    codegen::{
        self, StdError,
        http::{Uri, uri::PathAndQuery},
        tokio_stream::{Stream, StreamExt},
    },
};

use super::{Codec, Outgoing};
use crate::wire::Wire;

/// Makes calls over the transport `T`.
#[derive(Debug, Clone)]
pub struct Client<T>(Grpc<T>);

impl<T> Client<T> {
    pub(crate) fn new(transport: T) -> Self {
        Self(Grpc::new(transport))
    }

    pub(crate) fn with_origin(transport: T, origin: Uri) -> Self {
        Self(Grpc::with_origin(transport, origin))
    }

    pub(crate) fn send_compressed(self, encoding: CompressionEncoding) -> Self {
        Self(self.0.send_compressed(encoding))
    }

    pub(crate) fn accept_compressed(self, encoding: CompressionEncoding) -> Self {
        Self(self.0.accept_compressed(encoding))
    }

    pub(crate) fn max_decoding_message_size(self, limit: usize) -> Self {
        Self(self.0.max_decoding_message_size(limit))
    }

    pub(crate) fn max_encoding_message_size(self, limit: usize) -> Self {
        Self(self.0.max_encoding_message_size(limit))
    }
}

impl<T> Client<T>
where
    T: GrpcService<Body>,
    T::ResponseBody: codegen::Body + Send + 'static,
    <T::ResponseBody as codegen::Body>::Error: Into<StdError>,
{
    pub(crate) async fn ready(&mut self) -> Result<(), T::Error> {
        self.0.ready().await
    }

    pub(crate) async fn unary<R>(
        &mut self,
        request: Request<impl Wire>,
        path: PathAndQuery,
        codec: Codec<R>,
    ) -> Result<Response<R>, Status> {
        let call = self.0.unary(request.map(Outgoing::new), path, codec.without_decoding());
        decode(call.await, codec)
    }

    pub(crate) async fn client_streaming<R>(
        &mut self,
        request: Request<impl Stream<Item: Wire> + Send + 'static>,
        path: PathAndQuery,
        codec: Codec<R>,
    ) -> Result<Response<R>, Status> {
        let request = request.map(Requests::new);
        decode(self.0.client_streaming(request, path, codec.without_decoding()).await, codec)
    }

    pub(crate) fn server_streaming<R: Send + Sync + 'static>(
        &mut self,
        request: Request<impl Wire>,
        path: PathAndQuery,
        codec: Codec<R>,
    ) -> impl Future<Output = Result<Response<Streaming<R>>, Status>> {
        self.0.server_streaming(request.map(Outgoing::new), path, codec)
    }

    pub(crate) fn streaming<R: Send + Sync + 'static>(
        &mut self,
        request: Request<impl Stream<Item: Wire> + Send + 'static>,
        path: PathAndQuery,
        codec: Codec<R>,
    ) -> impl Future<Output = Result<Response<Streaming<R>>, Status>> {
        self.0.streaming(request.map(Requests::new), path, codec)
    }
}

fn decode<R>(
    response: Result<Response<Bytes>, Status>,
    codec: Codec<R>,
) -> Result<Response<R>, Status> {
    let (metadata, encoded, extensions) = response?.into_parts();
    Ok(Response::from_parts(metadata, (codec.decode)(encoded)?, extensions))
}

/// A stream of requests. With a plain `dyn Stream`, the compiler cannot prove that calls are `Send`.
struct Requests(Pin<Box<dyn Stream<Item = Outgoing> + Send>>);

impl Requests {
    fn new(requests: impl Stream<Item: Wire> + Send + 'static) -> Self {
        Self(Box::pin(requests.map(Outgoing::new)))
    }
}

impl Stream for Requests {
    type Item = Outgoing;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Outgoing>> {
        self.0.as_mut().poll_next(context)
    }
}
