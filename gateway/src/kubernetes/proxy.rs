//! The requests that a pod answers: the `proxy` subresources, and the APIs of APIServices. This
//! module parses them and filters their headers; the server authorizes and forwards them.

mod target;

use axum::body::Body;
use boss_client::Client;
use boss_proto::v1::WhoAmIResponse;
use futures_util::future::BoxFuture;
use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode,
    header::{ACCEPT, CONTENT_SECURITY_POLICY, LOCATION},
    request::Parts,
};
use serde_json::{Value, json};

pub use self::target::{Aggregated, Port, Target};
use super::{Api, response, status::Status};

/// A pod's page gets an opaque origin, so that it cannot use the console's session or the user's
/// client certificate.
const PAGE_POLICY: &str = "sandbox allow-scripts allow-forms";
/// Response headers that would affect the whole origin of the API.
const ORIGIN_HEADERS: [&str; 7] = [
    "alt-svc",
    "clear-site-data",
    "nel",
    "report-to",
    "service-worker-allowed",
    "set-cookie",
    "strict-transport-security",
];

/// The server's part of proxying.
pub trait Forwarder: Send + Sync {
    /// Whether an APIService delegates this version of a group to a Service.
    fn is_delegated(&self, group: &str, version: &str) -> bool;

    /// Returns the delegated groups and versions that are available, highest priority first.
    fn available_versions(&self) -> Vec<(String, String)>;

    /// Authorizes and forwards a request, which still has the caller's credential. The caller's
    /// permission to act as `impersonated` has been checked.
    fn forward(
        &self,
        target: Target,
        impersonated: Option<WhoAmIResponse>,
        request: Request<Body>,
    ) -> BoxFuture<'_, Result<Response<Body>, (StatusCode, String)>>;
}

/// Removes the caller's credentials, and the headers by which an extension API server identifies a
/// user.
pub fn remove_credentials(headers: &mut HeaderMap) {
    let prefixes = ["authorization", "boss-", "cookie", "impersonate-", "x-remote-"];
    let is_secret = |name: &str, value: &HeaderValue| {
        prefixes.iter().any(|prefix| name.replace('_', "-").starts_with(prefix))
            || value.to_str().is_ok_and(|text| text.contains("bearer.authorization.k8s.io"))
    };
    let secret = headers.iter().filter(|(name, value)| is_secret(name.as_str(), value));
    let names: Vec<_> = secret.map(|(name, _)| name.clone()).collect();
    for name in names {
        headers.remove(name);
    }
}

impl Api {
    /// Handles an authenticated request, here or in a pod.
    pub(super) async fn serve_or_forward(
        self,
        client: Client,
        caller: String,
        mut parts: Parts,
        body: Body,
    ) -> Result<Response<Body>, Status> {
        let mut groups = Vec::new();
        if let Some(forwarder) = self.0.config.host.forwarder() {
            if let Some(target) =
                Target::parse(&parts, |group, version| forwarder.is_delegated(group, version))
            {
                let request = Request::from_parts(parts, body);
                return forward(forwarder, &client, target, request).await;
            }
            let path = parts.uri.path().trim_end_matches('/');
            if parts.method == Method::GET && path == "/apis" {
                groups = group_documents(forwarder);
            } else if let Some(name) =
                path.strip_prefix("/apis/").filter(|name| !name.contains('/'))
                && let Some(mut group) =
                    group_documents(forwarder).into_iter().find(|group| group["name"] == name)
            {
                group["kind"] = "APIGroup".into();
                group["apiVersion"] = "v1".into();
                return Ok(response::json(StatusCode::OK, &group));
            }
        }
        if !groups.is_empty() {
            // Ask for the plain list of groups.
            parts.headers.remove(ACCEPT);
        }
        let response = self.serve_as(client, caller, parts, body).await?;
        if groups.is_empty() || !response.status().is_success() {
            return Ok(response);
        }
        add_groups(response.into_body(), groups).await
    }
}

async fn forward(
    forwarder: &dyn Forwarder,
    client: &Client,
    target: Target,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let is_impersonated = request.headers().contains_key("impersonate-user");
    let impersonated = if is_impersonated {
        Some(client.who_am_i().await.map_err(|error| Status::from_error(&error))?)
    } else {
        None
    };
    let prefix = match &target {
        Target::Port(port) => port.prefix.clone(),
        Target::Aggregated(_) => String::new(),
    };
    let mut response = forwarder.forward(target, impersonated, request).await.map_err(to_status)?;
    let headers = response.headers_mut();
    for name in ORIGIN_HEADERS {
        headers.remove(name);
    }
    headers.append(CONTENT_SECURITY_POLICY, HeaderValue::from_static(PAGE_POLICY));
    // Clients follow redirects with their credential, so a pod may only redirect to itself.
    if let Some(location) = headers.remove(LOCATION)
        && let Some(location) = confine_location(&prefix, &location)
    {
        headers.insert(LOCATION, location);
    }
    Ok(response)
}

fn confine_location(prefix: &str, location: &HeaderValue) -> Option<HeaderValue> {
    let text = location.to_str().ok().filter(|_| !prefix.is_empty())?;
    let path = text.split(['?', '#']).next()?.to_ascii_lowercase();
    if [":", "//", "\\", "\t", "..", "%2e"].iter().any(|part| path.contains(part)) {
        return None;
    }
    let prefix = if text.starts_with('/') { prefix } else { "" };
    format!("{prefix}{text}").parse().ok()
}

fn to_status((code, message): (StatusCode, String)) -> Status {
    let reason = match code {
        StatusCode::BAD_REQUEST => "BadRequest",
        StatusCode::UNAUTHORIZED => "Unauthorized",
        StatusCode::FORBIDDEN => "Forbidden",
        StatusCode::NOT_FOUND => "NotFound",
        _ => "ServiceUnavailable",
    };
    Status::new(code, reason, message)
}

fn group_documents(forwarder: &dyn Forwarder) -> Vec<Value> {
    let mut groups = Vec::new();
    for (name, version) in forwarder.available_versions() {
        let version = json!({"groupVersion": format!("{name}/{version}"), "version": version});
        merge_group(
            &mut groups,
            json!({"name": name, "preferredVersion": version, "versions": [version]}),
        );
    }
    groups
}

fn merge_group(groups: &mut Vec<Value>, group: Value) {
    let known = groups.iter_mut().find(|known| known["name"] == group["name"]);
    let Some(versions) = known.and_then(|known| known["versions"].as_array_mut()) else {
        return groups.push(group);
    };
    for version in group["versions"].as_array().into_iter().flatten() {
        if !versions.contains(version) {
            versions.push(version.clone());
        }
    }
}

async fn add_groups(list: Body, groups: Vec<Value>) -> Result<Response<Body>, Status> {
    let list = axum::body::to_bytes(list, usize::MAX).await.unwrap_or_default();
    let mut list: Value =
        serde_json::from_slice(&list).map_err(|error| Status::internal(error.to_string()))?;
    if let Some(known) = list["groups"].as_array_mut() {
        groups.into_iter().for_each(|group| merge_group(known, group));
    }
    Ok(response::json(StatusCode::OK, &list))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_can_redirect_only_to_itself() {
        let confine = |location| confine_location("/p/proxy", &HeaderValue::from_static(location));
        assert_eq!(confine("/a?next=http://b").unwrap(), "/p/proxy/a?next=http://b");
        assert_eq!(confine("a/").unwrap(), "a/");
        for location in
            ["https://example.com/", "//example.com", "../../secrets", "/%2E%2e/a", "\\\\a"]
        {
            assert_eq!(confine(location), None, "{location}");
        }
    }
}
