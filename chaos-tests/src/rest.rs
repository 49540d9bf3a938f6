//! One HTTP client for the REST APIs of Boss and Kubernetes, so that comparisons send the same
//! bytes to both.

use std::{io, sync::Arc};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, body::Incoming, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use rustls::pki_types::{CertificateDer, ServerName, pem::PemObject};
use serde_json::Value;
use tokio::{net::TcpStream, task::JoinSet};
use tokio_rustls::TlsConnector;

use crate::cluster::Cluster;

/// The content type of JSON.
pub const JSON: &str = "application/json";

/// The loopback address of a REST API, and a bearer token for it.
#[derive(Clone)]
pub struct Api {
    address: String,
    tls: TlsConnector,
    authorization: String,
}

/// One HTTP/1.1 connection.
pub struct Connection {
    api: Api,
    sender: http1::SendRequest<Full<Bytes>>,
    _driver: JoinSet<hyper::Result<()>>,
}

/// A request.
#[derive(Debug, Clone, Default)]
pub struct RestRequest<'a> {
    /// The HTTP method.
    pub method: &'a str,
    /// Path and query.
    pub path: &'a str,
    /// Headers that replace the defaults: `Content-Type`, `Accept` and `Authorization`.
    pub headers: Vec<(&'a str, &'a str)>,
    /// The body.
    pub body: Bytes,
}

/// A complete response.
#[derive(Debug, Clone)]
pub struct RestResponse {
    /// The status code.
    pub code: u16,
    /// The body.
    pub body: Bytes,
}

/// The events of a watch.
pub struct Events {
    body: Incoming,
    pending: Vec<u8>,
    _connection: Connection,
}

impl Api {
    /// Creates a client of an API whose certificate is signed by this CA.
    pub fn new(address: &str, ca_pem: &str, token: &str) -> io::Result<Self> {
        let mut roots = rustls::RootCertStore::empty();
        roots
            .add_parsable_certificates(CertificateDer::pem_slice_iter(ca_pem.as_bytes()).flatten());
        let provider = boss_base::tls::provider();
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let address = address.to_owned();
        let authorization = format!("Bearer {token}");
        Ok(Self { address, tls: Arc::new(config).into(), authorization })
    }

    /// Creates an administrator client of a cluster's first server.
    pub fn for_cluster(cluster: &Cluster) -> io::Result<Self> {
        let token = cluster.token("admin", &["system:admins"]);
        Self::new(&cluster.addresses(1).api, &cluster.ca_pem(), &token)
    }

    /// Opens a connection.
    pub async fn connect(&self) -> io::Result<Connection> {
        let stream = TcpStream::connect(&self.address).await?;
        stream.set_nodelay(true)?;
        let name = ServerName::from(stream.peer_addr()?.ip());
        let stream = TokioIo::new(self.tls.connect(name, stream).await?);
        let (sender, connection) = http1::handshake(stream).await.map_err(io::Error::other)?;
        let mut driver = JoinSet::new();
        driver.spawn(connection);
        Ok(Connection { api: self.clone(), sender, _driver: driver })
    }

    /// Starts a watch on a connection of its own.
    pub async fn watch(&self, path: &str) -> io::Result<Events> {
        let mut connection = self.connect().await?;
        let response =
            connection.open(RestRequest { method: "GET", path, ..RestRequest::default() }).await?;
        if !response.status().is_success() {
            return Err(io::Error::other(format!("{path}: {}", response.status())));
        }
        Ok(Events { body: response.into_body(), pending: Vec::new(), _connection: connection })
    }
}

impl Connection {
    /// Sends a request and reads the response, whatever its status.
    pub async fn send(&mut self, request: RestRequest<'_>) -> io::Result<RestResponse> {
        let response = self.open(request).await?;
        let code = response.status().as_u16();
        let body = response.into_body().collect().await.map_err(io::Error::other)?.to_bytes();
        Ok(RestResponse { code, body })
    }

    /// A GET that must succeed.
    pub async fn get(&mut self, path: &str) -> io::Result<RestResponse> {
        self.send(RestRequest { method: "GET", path, ..RestRequest::default() })
            .await?
            .error_for_status(path)
    }

    /// A POST that must succeed.
    pub async fn create(&mut self, path: &str, object: &Value) -> io::Result<RestResponse> {
        let request = RestRequest {
            method: "POST",
            path,
            body: object.to_string().into(),
            ..RestRequest::default()
        };
        self.send(request).await?.error_for_status(path)
    }

    async fn open(&mut self, call: RestRequest<'_>) -> io::Result<Response<Incoming>> {
        let mut request = Request::builder()
            .method(call.method)
            .uri(call.path)
            .header(header::HOST, &self.api.address)
            .header(header::AUTHORIZATION, &self.api.authorization)
            .header(header::CONTENT_TYPE, JSON)
            .header(header::ACCEPT, JSON)
            .body(Full::new(call.body))
            .map_err(io::Error::other)?;
        for (name, value) in call.headers {
            let name = header::HeaderName::try_from(name).map_err(io::Error::other)?;
            request.headers_mut().insert(name, value.parse().map_err(io::Error::other)?);
        }
        self.sender.ready().await.map_err(io::Error::other)?;
        self.sender.send_request(request).await.map_err(io::Error::other)
    }
}

impl RestResponse {
    /// The body as JSON.
    pub fn json(&self) -> io::Result<Value> {
        Ok(serde_json::from_slice(&self.body)?)
    }

    fn error_for_status(self, path: &str) -> io::Result<Self> {
        if self.code < 300 {
            return Ok(self);
        }
        let body = String::from_utf8_lossy(&self.body);
        Err(io::Error::other(format!("{path}: {} {body}", self.code)))
    }
}

impl Events {
    /// The next event; the end of the watch is an error.
    pub async fn next(&mut self) -> io::Result<Value> {
        loop {
            if let Some(end) = self.pending.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.pending.drain(..=end).collect();
                return Ok(serde_json::from_slice(&line)?);
            }
            let frame = self.body.frame().await.ok_or(io::ErrorKind::UnexpectedEof)?;
            self.pending.extend(frame.map_err(io::Error::other)?.into_data().unwrap_or_default());
        }
    }
}
