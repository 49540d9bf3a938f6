//! The server's side of a call. It has the methods of [`tonic::server::Grpc`].

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use tonic::{
    Request, Response, Status, Streaming,
    body::Body,
    codec::EnabledCompressionEncodings,
    codegen::{
        self, BoxFuture, BoxStream, Service, StdError, http,
        tokio_stream::{Stream, StreamExt},
    },
    server::{
        ClientStreamingService, Grpc, ServerStreamingService, StreamingService, UnaryService,
    },
};

use super::{Codec, Outgoing};
use crate::wire::Wire;

type HttpFuture = Pin<Box<dyn Future<Output = http::Response<Body>> + Send>>;

/// Serves one call whose requests are of type `T`.
pub struct Server<T> {
    codec: Codec<T>,
    settings: Settings,
}

#[derive(Clone, Copy, Default)]
struct Settings {
    accept_compression: EnabledCompressionEncodings,
    send_compression: EnabledCompressionEncodings,
    request_bytes_max: Option<usize>,
    response_bytes_max: Option<usize>,
}

impl<T: Send + 'static> Server<T> {
    /// A server without compression, and with tonic's default limits.
    #[must_use]
    pub fn new(codec: Codec<T>) -> Self {
        Self { codec, settings: Settings::default() }
    }

    pub(crate) fn apply_compression_config(
        mut self,
        accept: EnabledCompressionEncodings,
        send: EnabledCompressionEncodings,
    ) -> Self {
        self.settings.accept_compression = accept;
        self.settings.send_compression = send;
        self
    }

    pub(crate) fn apply_max_message_size_config(
        mut self,
        request_bytes_max: Option<usize>,
        response_bytes_max: Option<usize>,
    ) -> Self {
        self.settings.request_bytes_max = request_bytes_max;
        self.settings.response_bytes_max = response_bytes_max;
        self
    }

    /// Reads one request, and sends the method's response.
    pub fn unary<M, B>(&mut self, mut method: M, request: http::Request<B>) -> HttpFuture
    where
        M: UnaryService<T, Response: Wire, Future: Send + 'static> + Send + 'static,
        B: codegen::Body<Error: Into<StdError> + Send> + Send + 'static,
    {
        let codec = self.codec;
        let handler = Handler(Box::new(move |request| {
            Ok(erase(method.call(decode(request, codec)?), Outgoing::new))
        }));
        self.settings.unary(codec.without_decoding(), handler, request)
    }

    pub(crate) fn server_streaming<M, B>(
        &mut self,
        mut method: M,
        request: http::Request<B>,
    ) -> HttpFuture
    where
        M: ServerStreamingService<T, Response: Wire, Future: Send + 'static> + Send + 'static,
        M::ResponseStream: Send + 'static,
        B: codegen::Body<Error: Into<StdError> + Send> + Send + 'static,
    {
        let codec = self.codec;
        let handler = Handler(Box::new(move |request| {
            Ok(erase(method.call(decode(request, codec)?), Responses::new))
        }));
        self.settings.server_streaming(codec.without_decoding(), handler, request)
    }

    pub(crate) fn client_streaming<M, B>(
        &mut self,
        mut method: M,
        request: http::Request<B>,
    ) -> HttpFuture
    where
        M: ClientStreamingService<T, Response: Wire, Future: Send + 'static> + Send + 'static,
        B: codegen::Body<Error: Into<StdError> + Send> + Send + 'static,
    {
        let handler = Handler::<Streaming<T>, _>(Box::new(move |requests| {
            Ok(erase(method.call(requests), Outgoing::new))
        }));
        let mut grpc = self.settings.grpc(self.codec);
        Box::pin(async move { grpc.client_streaming(handler, request).await })
    }

    pub(crate) fn streaming<M, B>(&mut self, mut method: M, request: http::Request<B>) -> HttpFuture
    where
        M: StreamingService<T, Response: Wire, Future: Send + 'static> + Send + 'static,
        M::ResponseStream: Send + 'static,
        B: codegen::Body<Error: Into<StdError> + Send> + Send + 'static,
    {
        let handler = Handler::<Streaming<T>, _>(Box::new(move |requests| {
            Ok(erase(method.call(requests), Responses::new))
        }));
        let mut grpc = self.settings.grpc(self.codec);
        Box::pin(async move { grpc.streaming(handler, request).await })
    }
}

impl Settings {
    fn grpc<T: Send + 'static>(self, codec: Codec<T>) -> Grpc<Codec<T>> {
        Grpc::new(codec)
            .apply_compression_config(self.accept_compression, self.send_compression)
            .apply_max_message_size_config(self.request_bytes_max, self.response_bytes_max)
    }

    fn unary(
        self,
        codec: Codec<Bytes>,
        handler: Handler<Bytes, Outgoing>,
        request: http::Request<impl codegen::Body<Error: Into<StdError> + Send> + Send + 'static>,
    ) -> HttpFuture {
        Box::pin(async move { self.grpc(codec).unary(handler, request).await })
    }

    fn server_streaming(
        self,
        codec: Codec<Bytes>,
        handler: Handler<Bytes, Responses>,
        request: http::Request<impl codegen::Body<Error: Into<StdError> + Send> + Send + 'static>,
    ) -> HttpFuture {
        Box::pin(async move { self.grpc(codec).server_streaming(handler, request).await })
    }
}

fn decode<T>(request: Request<Bytes>, codec: Codec<T>) -> Result<Request<T>, Status> {
    let (metadata, extensions, encoded) = request.into_parts();
    Ok(Request::from_parts(metadata, extensions, (codec.decode)(encoded)?))
}

/// Erases the type of a method's future, and that of its response with `convert`.
fn erase<R: 'static, E: 'static>(
    response: impl Future<Output = Result<Response<R>, Status>> + Send + 'static,
    convert: fn(R) -> E,
) -> ResponseFuture<E> {
    Box::pin(async move { Ok(response.await?.map(convert)) })
}

type ResponseFuture<R> = BoxFuture<Response<R>, Status>;
/// Starts a method. It fails if the request cannot be decoded.
type StartMethod<Q, R> = dyn FnMut(Request<Q>) -> Result<ResponseFuture<R>, Status> + Send;

/// A method of any service.
struct Handler<Q, R>(Box<StartMethod<Q, R>>);

impl<Q, R: Send + 'static> Service<Request<Q>> for Handler<Q, R> {
    type Response = Response<R>;
    type Error = Status;
    type Future = ResponseFuture<R>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Q>) -> Self::Future {
        (self.0)(request).unwrap_or_else(|status| Box::pin(std::future::ready(Err(status))))
    }
}

/// A stream of responses. With a plain `dyn Stream`, the compiler cannot prove that calls are `Send`.
struct Responses(BoxStream<Outgoing>);

impl Responses {
    fn new<R: Wire>(responses: impl Stream<Item = Result<R, Status>> + Send + 'static) -> Self {
        Self(Box::pin(responses.map(|response| response.map(Outgoing::new))))
    }
}

impl Stream for Responses {
    type Item = Result<Outgoing, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(context)
    }
}
