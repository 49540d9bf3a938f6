//! A client for the Engine API of Docker or podman, on a Unix socket. Every request has a timeout.

use std::{
    io::{self, Read},
    path::Path,
    time::Duration,
};

use boss_guest::server::Connection;
use bytes::Bytes;
use futures_util::stream;
use http::{Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::Frame;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{UnixStream, unix::OwnedReadHalf},
};
use tokio_util::io::StreamReader;

const RESPONSE_BYTES_MAX: usize = 16 << 20;
const HEAD_BYTES_MAX: u64 = 16 << 10;
const CHUNK_BYTES: usize = 256 << 10;
/// The stream number of standard output in the frames of an attached container.
const STDOUT: u8 = 1;

type Body = UnsyncBoxBody<Bytes, io::Error>;

/// A client for one daemon. Paths carry no API version, since none suits both old and new daemons.
#[derive(Clone, Copy)]
pub(super) struct Api<'a> {
    pub(super) socket: &'a Path,
    pub(super) timeout: Duration,
}

impl Api<'_> {
    /// Sends a GET request. A missing object is an error of the kind `NotFound`.
    pub(super) async fn get(self, path: &str) -> io::Result<Value> {
        self.call(Method::GET, path, "application/json", full_body(String::new())).await
    }

    pub(super) async fn post(self, path: &str, body: Option<&Value>) -> io::Result<Value> {
        let body = full_body(body.map(Value::to_string).unwrap_or_default());
        self.call(Method::POST, path, "application/json", body).await
    }

    /// Sends a DELETE request. A missing object counts as deleted.
    pub(super) async fn delete(self, path: &str) -> io::Result<()> {
        match self.call(Method::DELETE, path, "application/json", full_body(String::new())).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Posts a tar archive. Reading it blocks the calling thread.
    pub(super) async fn upload(
        self,
        path: &str,
        mut archive: impl Read + Send + 'static,
    ) -> io::Result<Value> {
        let chunks = std::iter::from_fn(move || {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            match Read::take(&mut archive, CHUNK_BYTES as u64).read_to_end(&mut chunk) {
                Ok(0) => None,
                read => Some(read.map(|_| Frame::data(Bytes::from(chunk)))),
            }
        });
        let body = Body::new(StreamBody::new(stream::iter(chunks)));
        self.call(Method::POST, path, "application/x-tar", body).await
    }

    /// Attaches to the standard input and output of a container, which need not have started.
    pub(super) async fn attach(self, container: &str) -> io::Result<Connection> {
        self.with_timeout(async {
            let (reader, mut writer) = self.connect().await?.into_split();
            let request = format!(
                "POST /containers/{container}/attach?stream=1&stdin=1&stdout=1&stderr=1 HTTP/1.1\r\n\
                 Host: docker\r\nConnection: Upgrade\r\nUpgrade: tcp\r\nContent-Length: 0\r\n\r\n"
            );
            writer.write_all(request.as_bytes()).await?;
            let mut reader = BufReader::new(reader).take(HEAD_BYTES_MAX);
let mut head = String::new();
            while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head).await? > 0 {}
            if !matches!(head.split(' ').nth(1), Some("101" | "200")) {
                let status = head.lines().next().unwrap_or("no response");
                return Err(io::Error::other(format!("Docker rejected the attach request: {status}")));
            }
            let output = Box::pin(stream::try_unfold(reader.into_inner(), next_output));
            Ok(Box::new(tokio::io::join(StreamReader::new(output), writer)) as Connection)
        })
        .await
    }

    async fn call(
        self,
        method: Method,
        path: &str,
        content_type: &str,
        body: Body,
    ) -> io::Result<Value> {
        let request = Request::builder().method(method).uri(path).header(header::HOST, "docker");
        let request = request.header(header::CONTENT_TYPE, content_type).body(body);
        let request = request.map_err(io::Error::other)?;
        let (status, bytes) = self.with_timeout(self.exchange(request)).await?;
        // Progress comes as several JSON documents, of which the last holds the result.
        let documents = serde_json::Deserializer::from_slice(&bytes).into_iter::<Value>();
        let result = documents.map_while(Result::ok).last().unwrap_or_default();
        if status.is_success() && result.get("error").is_none() {
            return Ok(result);
        }
        let message =
            result["message"].as_str().or(result["error"].as_str()).unwrap_or(status.as_str());
        let kind = match status {
            StatusCode::NOT_FOUND => io::ErrorKind::NotFound,
            _ => io::ErrorKind::Other,
        };
        Err(io::Error::new(kind, format!("Docker error: {message}")))
    }

    async fn exchange(self, request: Request<Body>) -> io::Result<(StatusCode, Bytes)> {
        let connection_error = |error: &dyn std::error::Error| {
            io::Error::other(format!("lost the connection to {}: {error}", self.socket.display()))
        };
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(self.connect().await?));
        let (mut sender, connection) = handshake.await.map_err(|error| connection_error(&error))?;
        // The connection ends once the sender is dropped.
        let result = async move {
            let response =
                sender.send_request(request).await.map_err(|error| connection_error(&error))?;
            let status = response.status();
            let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
            io::Result::Ok((status, body.map_err(|error| connection_error(&*error))?.to_bytes()))
        };
        tokio::join!(result, connection).0
    }

    async fn connect(self) -> io::Result<UnixStream> {
        UnixStream::connect(self.socket).await.map_err(|error| {
            let socket = self.socket.display();
            io::Error::other(format!("cannot connect to {socket}: {error}; is Docker running?"))
        })
    }

    async fn with_timeout<T>(self, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        tokio::time::timeout(self.timeout, step).await.unwrap_or_else(|_| {
            let socket = self.socket.display();
            let seconds = self.timeout.as_secs();
            let message = format!("Docker did not respond on {socket} within {seconds} seconds");
            Err(io::Error::new(io::ErrorKind::TimedOut, message))
        })
    }
}

fn full_body(text: String) -> Body {
    Body::new(Full::new(Bytes::from(text)).map_err(|never| -> io::Error { match never {} }))
}

/// Reads the next standard output frame. A frame starts with its stream number, three zeros, and
/// the length of its content.
async fn next_output(
    mut reader: BufReader<OwnedReadHalf>,
) -> io::Result<Option<(Bytes, BufReader<OwnedReadHalf>)>> {
    while !reader.fill_buf().await?.is_empty() {
        let [stream, ..] = reader.read_u32().await?.to_be_bytes();
        let length = reader.read_u32().await? as usize;
        if length > RESPONSE_BYTES_MAX {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "Docker sent an oversized frame",
            ));
        }
        let mut content = vec![0; length];
        reader.read_exact(&mut content).await?;
        if stream == STDOUT {
            return Ok(Some((content.into(), reader)));
        }
    }
    Ok(None)
}
