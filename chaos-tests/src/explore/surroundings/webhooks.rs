//! Serves admission webhooks for pods over HTTPS. The path of a request selects the behavior.

use std::{convert::Infallible, io, net::SocketAddr, sync::Arc};

use base64::{Engine, prelude::BASE64_STANDARD};
use boss_base::tasks::{OnExit, Tasks};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::image;
use crate::{cluster::Cluster, explore::model::Webhook};

/// The name of the injected container.
pub(in crate::explore) const SIDECAR: &str = "proxy";
/// The name of every webhook, which a denial must mention.
pub(in crate::explore) const NAME: &str = "explore.example.com";

/// A running webhook server.
pub(in crate::explore) struct Webhooks {
    address: SocketAddr,
    ca_pem: String,
}

impl Webhooks {
    /// Starts the server with a certificate like that of the cluster's first server.
    pub(in crate::explore) async fn start(tasks: &Tasks, cluster: &Cluster) -> io::Result<Self> {
        let acceptor = acceptor(cluster).map_err(io::Error::other)?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let connections = tasks.clone();
        tasks.spawn("webhooks", OnExit::Log, async move {
            while let Ok((stream, _)) = listener.accept().await {
                let handshake = acceptor.accept(stream);
                connections.spawn("webhook-connection", OnExit::Log, async {
                    let Ok(stream) = handshake.await else { return };
                    let stream = TokioIo::new(stream);
                    drop(http1::Builder::new().serve_connection(stream, service_fn(review)).await);
                });
            }
        });
        Ok(Self { address, ca_pem: cluster.ca_pem() })
    }

    /// The configuration that applies a webhook to the new pods of a namespace.
    pub(in crate::explore) fn configuration(&self, namespace: &str, webhook: Webhook) -> Value {
        json!({
            "apiVersion": "admissionregistration.k8s.io/v1",
            "kind": kind(webhook),
            "metadata": { "name": namespace },
            "webhooks": [{
                "name": NAME,
                "sideEffects": "None",
                "admissionReviewVersions": ["v1"],
                "timeoutSeconds": 30,
                "clientConfig": {
                    "url": format!("https://{}/{webhook:?}", self.address),
                    "caBundle": BASE64_STANDARD.encode(&self.ca_pem),
                },
                "namespaceSelector": { "matchLabels": { "kubernetes.io/metadata.name": namespace } },
                "rules": [{ "operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"] }],
            }],
        })
    }
}

/// The kind of a webhook's configuration.
pub(in crate::explore) fn kind(webhook: Webhook) -> &'static str {
    if webhook == Webhook::Deny {
        "ValidatingWebhookConfiguration"
    } else {
        "MutatingWebhookConfiguration"
    }
}

fn acceptor(cluster: &Cluster) -> Result<TlsAcceptor, Box<dyn std::error::Error + Send + Sync>> {
    let issued = cluster.layout().issue_server_certificate(cluster.addresses(1))?;
    let certificate = CertificateDer::from_pem_slice(issued.cert_pem.as_bytes())?;
    let key = PrivateKeyDer::from_pem_slice(issued.key_pem.as_bytes())?;
    let config = rustls::ServerConfig::builder_with_provider(boss_base::tls::provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth();
    Ok(Arc::new(config.with_single_cert(vec![certificate], key)?).into())
}

async fn review(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let path = request.uri().path().to_owned();
    let body = request.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let review: Value = serde_json::from_slice(&body).unwrap_or_default();
    let mut response = respond(&path, &review["request"]["object"]["spec"]);
    response["uid"] = review["request"]["uid"].clone();
    let review = json!({ "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response });
    Ok(Response::new(review.to_string().into()))
}

fn respond(path: &str, spec: &Value) -> Value {
    let list = |field: &str| spec[field].as_array().cloned().unwrap_or_default();
    let sidecar = json!({
        "name": SIDECAR, "image": image::NAME, "imagePullPolicy": "Never", "command": ["sleep", "86400"],
    });
    let has_sidecar = list("containers").iter().any(|container| container["name"] == SIDECAR);
    let (place, value) = match path {
        "/Deny" => return json!({ "allowed": false, "status": { "message": "no new pods" } }),
        // Like most injectors for CREATE, this one does not expect its own output.
        "/AddVolume" => {
            let cache = json!({ "name": "cache", "emptyDir": {} });
            ("/spec/volumes", [list("volumes"), vec![cache]].concat().into())
        }
        _ if has_sidecar => return json!({ "allowed": true }),
        "/PrependSidecar" => ("/spec/containers/0", sidecar),
        _ => ("/spec/containers/-", sidecar),
    };
    let patch = json!([{ "op": "add", "path": place, "value": value }]).to_string();
    json!({ "allowed": true, "patchType": "JSONPatch", "patch": BASE64_STANDARD.encode(patch) })
}
