//! Sends a review to a URL, or through the tunnels to a pod of a Service.

use boss_proto::{
    ids::Uid,
    key::Key,
    kind::Kind,
    v1::{ServiceBackendPort, WebhookEndpoint, WebhookService},
};
use boss_proxy::{
    Endpoint, Failure, Socket,
    ingress::Backend,
    upstream::{Trust, connect_tls},
};
use boss_raft_state::Digest;
use boss_server_admission::webhooks::Call;
use boss_server_objects::ingress::endpoints;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Uri;
use serde_json::Value;

use super::Webhooks;

/// The version of `AdmissionReview` whose responses need not repeat the kind and the uid.
const V1BETA1: &str = "admission.k8s.io/v1beta1";

impl Webhooks {
    /// Makes one call, and returns the `response` of the review.
    pub fn send(&self, call: Call) -> BoxFuture<'_, Result<Value, String>> {
        Box::pin(async move {
            let Call { name, endpoint, timeout, mut review } = call;
            review["request"]["uid"] = Uid::random().as_str().into();
            let url = format!("{}?timeout={}s", url_of(&endpoint), timeout.as_secs());
            let post = Box::pin(self.post(&endpoint, &url, review.to_string().into()));
            let result = tokio::time::timeout(timeout, post)
                .await
                .unwrap_or_else(|_| Err(format!("no response within {timeout:?}")))
                .map_err(|problem| format!("failed to call webhook: Post {url:?}: {problem}"))
                .and_then(|body| {
                    read_response(&review, &body)
                        .map_err(|problem| format!("received invalid webhook response: {problem}"))
                });
            if let Err(problem) = &result {
                tracing::debug!(webhook = %name, %problem, "a webhook call failed");
            }
            result
        })
    }

    async fn post(
        &self,
        endpoint: &WebhookEndpoint,
        url: &str,
        body: Bytes,
    ) -> Result<Bytes, String> {
        let url: Uri = url.parse().map_err(|_| "the URL is invalid")?;
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
        let port = url.port_u16().unwrap_or(443);
        let pods = match &endpoint.service {
            Some(service) => {
                self.resolve(service, &format!("webhooks of {}", service.namespace))?
            }
            None => Vec::new(),
        };
        // A connection is reused only while its pod is chosen and its CA bundle is unchanged.
        let key = format!(
            "{host}:{port} {:?} {:?}",
            pods.first(),
            Digest::of(&[&endpoint.ca_bundle[..]])
        );
        let connect = async {
            let socket: Box<dyn Socket> = if endpoint.service.is_some() {
                self.dial(&pods).await.map_err(|failure| failure.to_string())?
            } else {
                let connection = self.0.deps.network.connect(host, port).await;
                let connection = connection.map_err(|error| error.to_string())?;
                connection.set_nodelay().map_err(|error| error.to_string())?;
                Box::new(connection)
            };
            connect_tls(socket, host, Trust::Bundle(&endpoint.ca_bundle), None).await
        };
        self.0.http.post_json(key, &url, body, Box::pin(connect)).await
    }

    /// Returns a few ready pods of the Service. Their connections count against `caller`.
    pub fn resolve(&self, service: &WebhookService, caller: &str) -> Result<Vec<Endpoint>, String> {
        let backend = Backend {
            service: Key::new(Kind::Service, &*service.namespace, &*service.name),
            port: ServiceBackendPort { name: String::new(), number: service.port().unsigned_abs() },
        };
        let view = self.0.deps.raft.view();
        if view.get(&backend.service).is_none() {
            return Err(format!("service {:?} not found", service.name));
        }
        let pods = endpoints::choose(&view, &backend, caller, self.0.deps.clock.random_u64());
        if pods.is_empty() {
            return Err(format!("no endpoints available for service {:?}", service.name));
        }
        Ok(pods)
    }

    /// Connects to the first of these pods that accepts a connection.
    pub async fn dial(&self, pods: &[Endpoint]) -> Result<Box<dyn Socket>, Failure> {
        let mut failure = Failure::NoEndpoint;
        for pod in pods {
            match self.0.deps.sessions.clone().connect(pod).await {
                Ok(connection) => return Ok(connection),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }
}

fn url_of(endpoint: &WebhookEndpoint) -> String {
    let Some(service) = &endpoint.service else { return endpoint.url.clone() };
    let path = if service.path.is_empty() { "/" } else { &service.path };
    format!("https://{}.{}.svc:{}{path}", service.name, service.namespace, service.port())
}

/// Checks that the body answers this review. Errors never quote it, because a URL may lead to any
/// server in the servers' network.
fn read_response(review: &Value, body: &[u8]) -> Result<Value, &'static str> {
    let mut reply: Value = serde_json::from_slice(body).map_err(|_| "the body is not JSON")?;
    if !reply["response"].is_object() {
        return Err("webhook response was absent");
    }
    if review["apiVersion"] != V1BETA1 {
        if reply["apiVersion"] != review["apiVersion"] || reply["kind"] != review["kind"] {
            return Err("apiVersion and kind differ from those of the request");
        }
        if reply["response"]["uid"] != review["request"]["uid"] {
            return Err("response.uid differs from request.uid");
        }
    }
    Ok(reply["response"].take())
}
