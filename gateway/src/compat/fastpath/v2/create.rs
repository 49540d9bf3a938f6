//! Implements `CreateSandbox`, which is idempotent: a repeated request returns the same sandbox.

use boss_client::{
    Error as ApiError, Sandbox,
    sandbox::{ClaimOptions, Error},
};
use boss_compat::fastpath;
use boss_proto::v1;
use tonic::Code;

use super::{
    messages::CreateRequest,
    request::{self, REQUEST_HASH},
};
use crate::compat::{
    Api,
    credential::Caller,
    fastpath::{Sandboxes, pod, wire::GrpcError},
    pods,
};

/// The pool that fast-sandbox's clients request by default.
const DEFAULT_POOL: &str = "default-pool";

/// Returns the sandbox's pod once it runs. The pod is kept if the client disconnects, so that a
/// retry finds it.
pub(super) async fn create(
    api: &Api,
    caller: Caller,
    mut request: CreateRequest,
) -> Result<v1::Pod, GrpcError> {
    let sandboxes = Sandboxes::new(caller, &request.namespace);
    request.namespace.clone_from(&sandboxes.namespace);
    let mut pod = request.pod(api.settings(), api.clock().unix_millis())?;
    let (existing, pool) = tokio::join!(
        Box::pin(sandboxes.find_by_name(&request.request_id)),
        Box::pin(find_pool(&sandboxes, &request.pool_ref)),
    );
    if let Some(existing) = existing?.pop() {
        return wait_for_existing(&sandboxes, &request, existing).await;
    }
    let can_claim = pool?.is_some_and(|pool| request::apply_pool(&mut pod, &pool));
    let created = if can_claim {
        Box::pin(claim(&sandboxes, &request, pod)).await
    } else {
        Sandbox::create(&sandboxes.client, pod).await
    };
    // A claimed pod keeps its own name, so the registry does not make sandbox names unique.
    let mut named = Box::pin(sandboxes.find_by_name(&request.request_id)).await?;
    let sandbox = match (created, named.pop()) {
        (Err(Error::Api(ApiError::AlreadyExists(_))), Some(existing)) => {
            return wait_for_existing(&sandboxes, &request, existing).await;
        }
        (created, _) => created?,
    };
    if !named.is_empty() {
        sandbox.remove(Some(0)).await?;
        let message = "a concurrent request has the same request_id: try again";
        return Err(GrpcError::new(Code::Aborted, message));
    }
    Ok(pods::wait_started_or_remove(&sandbox).await?)
}

/// Reads the pool. It sets the sandbox's isolation, so only the default pool may be missing.
async fn find_pool(sandboxes: &Sandboxes, name: &str) -> Result<Option<v1::SandboxPool>, ApiError> {
    match sandboxes.pools().get(name).await {
        Err(ApiError::NotFound(_)) if name == DEFAULT_POOL => Ok(None),
        found => found.map(Some),
    }
}

async fn wait_for_existing(
    sandboxes: &Sandboxes,
    request: &CreateRequest,
    existing: v1::Pod,
) -> Result<v1::Pod, GrpcError> {
    let problem = match fastpath::phase(&existing) {
        "Terminating" => "is still being deleted",
        _ if fastpath::annotation(&existing, REQUEST_HASH) != Some(request.digest().as_str()) => {
            "was created by a different request"
        }
        "Pending" | "Bound" => {
            let sandbox = Sandbox::of(&sandboxes.client, existing);
            return Ok(pods::wait_started(&sandbox).await?);
        }
        _ => return Ok(existing),
    };
    let message = format!("sandbox {} {problem}: use another request_id", request.request_id);
    Err(GrpcError::new(Code::AlreadyExists, message))
}

async fn claim(
    sandboxes: &Sandboxes,
    request: &CreateRequest,
    mut pod: v1::Pod,
) -> Result<Sandbox, Error> {
    let Sandboxes { client, namespace } = sandboxes;
    let v1::PodSpec { expiry, recovery, .. } = pod.spec.take().unwrap_or_default();
    let request_id = Some(request.digest());
    let mut options = ClaimOptions { request_id, expiry, recovery, ..pod::claim_options(pod) };
    let sandbox = Sandbox::claim(client, namespace, &request.pool_ref, &options).await?.sandbox;
    match sandbox.pod().await {
        // The servers remember a claim for some minutes, even if its pod has been deleted.
        Err(Error::NotFound(_)) => {
            options.request_id = None;
            Ok(Sandbox::claim(client, namespace, &request.pool_ref, &options).await?.sandbox)
        }
        claimed => Ok(Sandbox::of(client, claimed?)),
    }
}
