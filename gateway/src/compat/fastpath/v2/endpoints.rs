//! Implements `WaitSandboxReady` and `ResolveEndpoint`. An endpoint is a port behind the sandbox
//! proxy, and its route credential is the token of a signed URL.

use std::time::Duration;

use boss_client::{
    Client, Error as ApiError, Sandbox,
    proxy::{Link, TARGET_HEADER, TOKEN_HEADER},
    sandbox::Error,
};
use boss_proto::{lifetime, v1};
use tonic::Code;

use super::{
    messages::{
        ComponentInfo, ResolveRequest, ResolveResponse, SandboxInfo, SandboxReference, WaitRequest,
    },
    request,
    status::{self, PROTOCOL, READY},
};
use crate::compat::{
    credential::Caller,
    fastpath::{Sandboxes, wire::GrpcError},
};

/// fast-sandbox's default of `wait_timeout_millis`.
const WAIT_MS_DEFAULT: u32 = 10_000;
/// fast-sandbox's limit of `wait_timeout_millis`.
const WAIT_MS_MAX: u32 = 300_000;
/// The same lifetime as the default of a signed URL.
const CREDENTIAL_LIFETIME: Duration = Duration::from_secs(3_600);

pub(super) async fn wait(caller: Caller, request: WaitRequest) -> Result<SandboxInfo, GrpcError> {
    if !request.data_plane && request.component_name.is_empty() {
        return Err("set data_plane to true, or set component_name".to_owned().into());
    }
    let timeout = wait_timeout(request.wait_timeout_millis)?;
    let client = caller.client.clone();
    let pod = find(caller, request.sandbox.unwrap_or_default()).await?;
    let pod = wait_ready(&client, pod, &request.component_name, timeout).await?;
    Ok(status::sandbox(&pod))
}

pub(super) async fn resolve(
    caller: Caller,
    request: ResolveRequest,
) -> Result<ResolveResponse, GrpcError> {
    if !matches!(request.access_mode, 0 | 1) {
        return Err("access_mode must be CENTRAL_PROXY or DIRECT_FASTLET_PROXY".to_owned().into());
    }
    let timeout = wait_timeout(request.wait_timeout_millis)?;
    let target = request.target.unwrap_or_default();
    let name = target.component_name.clone();
    let client = caller.client.clone();
    let mut pod = find(caller, request.sandbox.unwrap_or_default()).await?;
    if request.wait_until_ready && !name.is_empty() {
        pod = wait_ready(&client, pod, &name, timeout).await?;
    }
    let info = status::sandbox(&pod);
    let port = if name.is_empty() { target.port } else { component(&info, &name)?.port };
    let port = u16::try_from(port).ok().filter(|port| *port > 0);
    let port =
        port.ok_or_else(|| "target needs a component_name, or a port from 1 to 65535".to_owned())?;
    if !is_ready(&info, &name)? && !name.is_empty() {
        let message = format!("component {name} is not ready: set wait_until_ready");
        return Err(GrpcError::new(Code::Unavailable, message));
    }
    let link = Sandbox::of(&client, pod).url(port, CREDENTIAL_LIFETIME).await?;
    let headers =
        [(TARGET_HEADER, link.address.to_string()), (TOKEN_HEADER, link.token.token.clone())];
    Ok(ResolveResponse {
        sandbox_uid: info.sandbox_uid,
        target: Some(target),
        component_name: name,
        protocol: PROTOCOL.to_owned(),
        resolved_port: port.into(),
        proxy_endpoint: proxy_endpoint(&link),
        required_headers: headers.map(|(header, value)| (header.to_owned(), value)).into(),
        route_generation: info.route_generation,
        expires_at_unix_seconds: link.token.expires_at.map_or(0, |at| at.seconds),
    })
}

/// Returns a URL of the proxy. A header selects the pod, so the host only has to resolve and to
/// match the namespace's wildcard certificate.
fn proxy_endpoint(link: &Link) -> String {
    match link.proxy_url.split_once(".localhost:") {
        // The resolvers of Go and glibc do not resolve subdomains of localhost.
        Some((start, port)) if start.starts_with("http://") => format!("http://localhost:{port}"),
        _ if link.address.is_host_name() => link.origin(),
        _ => {
            let subdomain = format!("://sandbox.{}.", link.address.key.namespace);
            link.proxy_url.replacen("://", &subdomain, 1)
        }
    }
}

fn wait_timeout(millis: i32) -> Result<Duration, String> {
    let millis = request::at_most("wait_timeout_millis", millis, WAIT_MS_MAX)?;
    Ok(Duration::from_millis(u64::from(if millis == 0 { WAIT_MS_DEFAULT } else { millis })))
}

/// Finds a sandbox. A UID comes without a namespace, so all are searched if the caller may list them.
async fn find(caller: Caller, reference: SandboxReference) -> Result<v1::Pod, GrpcError> {
    if let Some(named) = reference.namespaced_name {
        return super::find(&Sandboxes::new(caller, &named.namespace), &named.name).await;
    }
    let uid = reference.sandbox_uid;
    if uid.is_empty() {
        return Err("sandbox needs a sandbox_uid or a namespaced_name".to_owned().into());
    }
    for namespace in [caller.namespace, String::new()] {
        let sandboxes = Sandboxes { client: caller.client.clone(), namespace };
        let pods = match sandboxes.list("").await {
            Err(ApiError::Forbidden(_)) => continue,
            pods => pods?,
        };
        if let Some(pod) = pods.into_iter().find(|pod| lifetime::sandbox_uid(pod) == uid) {
            return Ok(pod);
        }
    }
    Err(GrpcError::new(Code::NotFound, format!("no sandbox has the UID {uid:?}")))
}

/// Waits until [`is_ready`] holds.
async fn wait_ready(
    client: &Client,
    mut pod: v1::Pod,
    component_name: &str,
    timeout: Duration,
) -> Result<v1::Pod, GrpcError> {
    let v1::ObjectMeta { namespace, name, .. } = pod.metadata.clone().unwrap_or_default();
    let sandbox = Sandbox::named(client, &namespace, &name);
    let check = |pod: &v1::Pod| {
        let ready = is_ready(&status::sandbox(pod), component_name);
        ready.map(|ready| ready.then(|| pod.clone())).transpose()
    };
    let watch = async {
        loop {
            let watched = sandbox.watch_until(&pod, check).await;
            match watched {
                // A reset replaces the pod with one of the same name.
                Err(Error::NotFound(_)) => pod = sandbox.pod().await?,
                Err(error) => return Err(GrpcError::from(error)),
                Ok(result) => return result,
            }
        }
    };
    tokio::time::timeout(timeout, Box::pin(watch)).await.map_err(|_| {
        let message = format!("not ready after {timeout:?}: see GetSandboxDiagnostics");
        GrpcError::new(Code::DeadlineExceeded, message)
    })?
}

/// Whether the component is ready or, without a name, the whole data plane. Fails if the sandbox has
/// ended.
fn is_ready(info: &SandboxInfo, component_name: &str) -> Result<bool, GrpcError> {
    let state = match component_name {
        "" => &info.data_plane_state,
        name => &component(info, name)?.state,
    };
    if matches!(&*info.runtime_state, "Stopped" | "Failed" | "Draining") {
        let message = format!("sandbox {} is {}", info.sandbox_name, info.runtime_state);
        return Err(GrpcError::new(Code::FailedPrecondition, message));
    }
    Ok(state == READY)
}

fn component<'a>(info: &'a SandboxInfo, name: &str) -> Result<&'a ComponentInfo, GrpcError> {
    info.components.iter().find(|component| component.name == name).ok_or_else(|| {
        let message =
            format!("component {name:?} not found: add a port of that name to the pool's template");
        GrpcError::new(Code::NotFound, message)
    })
}

#[cfg(test)]
mod tests {
    use boss_client::proxy::Address;
    use boss_proto::{key::Key, kind::Kind};

    use super::*;

    #[test]
    fn the_host_of_an_endpoint_can_be_resolved() {
        let long_name = "a".repeat(63);
        for (proxy_url, name, expected) in [
            ("http://boss.localhost:7405", "web", "http://localhost:7405"),
            ("https://example.net", "web", "https://80-web.shop.example.net"),
            ("https://example.net", long_name.as_str(), "https://sandbox.shop.example.net"),
        ] {
            let link = Link {
                address: Address { key: Key::new(Kind::Pod, "shop", name), port: 80 },
                proxy_url: proxy_url.to_owned(),
                token: v1::CreateTokenResponse::default(),
            };
            assert_eq!(proxy_endpoint(&link), expected);
        }
    }
}
