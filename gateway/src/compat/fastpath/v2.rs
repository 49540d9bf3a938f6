//! fast-sandbox's gRPC service `fastpath.v2.FastPathService`. It acts on the same pods as v1.

mod create;
mod endpoints;
mod messages;
mod request;
mod status;

use std::collections::BTreeMap;

use axum::body::Body;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use boss_client::{Error as ApiError, PageOptions, Query, Sandbox};
use boss_compat::{fastpath::API, pods::API_LABEL};
use boss_proto::{kind::Kind, object::Resource, v1};
use http::{Request, Response};
use serde_json::json;
use tonic::Code;

use self::messages::{
    DiagnosticsRequest, DiagnosticsResponse, ListPoolsResponse, ListRequest, ListResponse,
    NamespacedName, UpdateRequest, UpdateResponse,
};
use super::{
    Sandboxes,
    messages::{DeleteResponse, NamedRequest},
    pod,
    wire::{self, GrpcError},
};
use crate::compat::{Api, credential::Caller};

/// The first segment of the service's paths.
pub(crate) const SERVICE: &str = "fastpath.v2.FastPathService";
/// fast-sandbox's limit of `page_size`.
const PAGE_SIZE_MAX: u32 = 500;
/// fast-sandbox's limit of the events in a diagnostics response.
const EVENTS_MAX: u32 = 128;

pub(crate) async fn serve(api: Api, request: Request<Body>) -> Response<Body> {
    Box::pin(call(&api, request)).await.unwrap_or_else(GrpcError::into_response)
}

async fn call(api: &Api, request: Request<Body>) -> Result<Response<Body>, GrpcError> {
    let (parts, body) = request.into_parts();
    let caller = api.authenticate(&parts).await?;
    Ok(match parts.uri.path().rsplit('/').next().unwrap_or_default() {
        "CreateSandbox" => {
            let pod = Box::pin(create::create(api, caller, wire::read(body).await?)).await?;
            wire::reply(&status::sandbox(&pod))
        }
        "GetSandbox" => {
            let NamedRequest { sandbox_name, namespace } = wire::read(body).await?;
            let sandboxes = Sandboxes::new(caller, &namespace);
            wire::reply(&status::sandbox(&find(&sandboxes, &sandbox_name).await?))
        }
        "DeleteSandbox" => wire::reply(&delete(caller, wire::read(body).await?).await?),
        "ListSandboxes" => wire::reply(&list(caller, wire::read(body).await?).await?),
        "UpdateSandbox" => wire::reply(&update(api, caller, wire::read(body).await?).await?),
        "GetSandboxDiagnostics" => {
            wire::reply(&diagnostics(caller, wire::read(body).await?).await?)
        }
        "WaitSandboxReady" => wire::reply(&endpoints::wait(caller, wire::read(body).await?).await?),
        "ResolveEndpoint" => {
            wire::reply(&endpoints::resolve(caller, wire::read(body).await?).await?)
        }
        "GetPool" => {
            let NamespacedName { namespace, name } = wire::read(body).await?;
            request::check_name("pool_name", &name)?;
            let pools = Sandboxes::new(caller, &namespace).pools();
            wire::reply(&status::pool(pools.get(&name).await?))
        }
        "ListPools" => {
            let NamespacedName { namespace, .. } = wire::read(body).await?;
            let pools = Sandboxes::new(caller, &namespace).pools();
            let pools = pools.list().await?.items;
            wire::reply(&ListPoolsResponse { items: pools.into_iter().map(status::pool).collect() })
        }
        _ => {
            let message = format!("{SERVICE} has no such method");
            return Err(GrpcError::new(Code::Unimplemented, message));
        }
    })
}

async fn find(sandboxes: &Sandboxes, name: &str) -> Result<v1::Pod, GrpcError> {
    request::check_name("sandbox_name", name)?;
    sandboxes.find(name).await
}

/// Deletes a sandbox. Unlike in v1, a missing one is not an error.
async fn delete(caller: Caller, request: NamedRequest) -> Result<DeleteResponse, GrpcError> {
    let sandboxes = Sandboxes::new(caller, &request.namespace);
    match find(&sandboxes, &request.sandbox_name).await {
        Err(error) if error.code == Code::NotFound => {}
        found => {
            Sandbox::of(&sandboxes.client, found?).delete(None).await?;
        }
    }
    Ok(DeleteResponse { success: true })
}

/// Lists one page, or all remaining sandboxes if the request has no page size.
async fn list(caller: Caller, request: ListRequest) -> Result<ListResponse, GrpcError> {
    let Sandboxes { client, namespace } = Sandboxes::new(caller, &request.namespace);
    let limit = request::at_most("page_size", request.page_size, PAGE_SIZE_MAX)?;
    let token = URL_SAFE_NO_PAD
        .decode(&request.page_token)
        .map_err(|_| "page_token is invalid: use the next_page_token of a response".to_owned())?;
    let mut labels = request::metadata_labels(&request.metadata)?;
    labels.insert(API_LABEL.to_owned(), API.to_owned());
    let terms: Vec<_> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let query = Query::all(Kind::Pod).in_namespace(namespace).labels(terms.join(","));
    let mut options = PageOptions { limit, continue_token: token.into(), ..PageOptions::default() };
    let mut items = Vec::new();
    loop {
        let page = match client.list_page(&query, &options).await {
            Err(ApiError::NotFound(_)) => return Ok(ListResponse::default()),
            page => page?,
        };
        items.extend(page.objects.iter().filter_map(v1::Pod::from_object).map(status::sandbox));
        options.continue_token = page.continue_token.unwrap_or_default();
        if limit > 0 || options.continue_token.is_empty() {
            let next_page_token = URL_SAFE_NO_PAD.encode(&options.continue_token);
            return Ok(ListResponse { items, next_page_token });
        }
    }
}

/// Updates a sandbox. Clients expect a gRPC error for an invalid request, and any other failure in
/// the response.
async fn update(
    api: &Api,
    caller: Caller,
    request: UpdateRequest,
) -> Result<UpdateResponse, GrpcError> {
    let sandboxes = Sandboxes::new(caller, &request.namespace);
    let labels = request.label_changes()?;
    request.check(api.clock().unix_millis())?;
    let write = async {
        let pod = find(&sandboxes, &request.sandbox_name).await?;
        let mut patch = pod::patch(&pod, request.update, &BTreeMap::new())?;
        patch["metadata"]["labels"] = json!(labels);
        sandboxes.patch(pod, &patch).await
    };
    match write.await {
        Ok(pod) => {
            let sandbox = Some(status::sandbox(&pod));
            Ok(UpdateResponse { success: true, message: "updated".to_owned(), sandbox })
        }
        Err(error) if error.code == Code::InvalidArgument => Err(error),
        Err(error) => Ok(UpdateResponse { success: false, message: error.message, sandbox: None }),
    }
}

async fn diagnostics(
    caller: Caller,
    request: DiagnosticsRequest,
) -> Result<DiagnosticsResponse, GrpcError> {
    let limit = request::at_most("limit", request.limit, EVENTS_MAX)?;
    let limit = if limit == 0 { EVENTS_MAX } else { limit };
    let sandboxes = Sandboxes::new(caller, &request.namespace);
    let pod = find(&sandboxes, &request.sandbox_name).await?;
    let uid = pod.metadata.as_ref().map_or("", |metadata| metadata.uid.as_str());
    let events = sandboxes.client.api::<v1::Event>(&*sandboxes.namespace);
    let query = events.query().fields(format!("involvedObject.uid={uid}"));
    let events = events.list_by(&query).await?.items;
    Ok(status::diagnostics(&pod, events, limit as usize))
}
