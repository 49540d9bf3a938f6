//! fast-sandbox's gRPC service `fastpath.v1.FastPathService`. A sandbox is a pod of the same name,
//! or a pod from a pool with the name in a label.

mod messages;
mod pod;
pub(super) mod v2;
mod wire;

use axum::body::Body;
use boss_client::{Client, Error as ApiError, PatchOptions, Sandbox};
use boss_compat::{
    fastpath::{self, API, Description, SandboxInfo},
    pods::{API_LABEL, derived_name},
};
use boss_proto::{lifetime, object::Resource, v1};
use http::{Request, Response};
use serde_json::Value;
use tonic::Code;

use self::{
    messages::{
        CreateRequest, CreateResponse, DeleteResponse, ListRequest, ListResponse, NamedRequest,
        UpdateRequest, UpdateResponse,
    },
    wire::GrpcError,
};
use super::{
    Api,
    credential::Caller,
    pods::{self, PodGuard},
};

/// The first segment of the service's paths.
pub(super) const SERVICE: &str = "fastpath.v1.FastPathService";

pub(super) async fn serve(api: Api, request: Request<Body>) -> Response<Body> {
    Box::pin(call(&api, request)).await.unwrap_or_else(GrpcError::into_response)
}

async fn call(api: &Api, request: Request<Body>) -> Result<Response<Body>, GrpcError> {
    let (parts, body) = request.into_parts();
    let caller = api.authenticate(&parts).await?;
    Ok(match parts.uri.path().rsplit('/').next().unwrap_or_default() {
        "CreateSandbox" => {
            let request: CreateRequest = wire::read(body).await?;
            let sandboxes = Sandboxes::new(caller, &request.namespace);
            wire::reply(&Box::pin(sandboxes.create(api, request)).await?)
        }
        "GetSandbox" => {
            let NamedRequest { sandbox_name, namespace } = wire::read(body).await?;
            let sandboxes = Sandboxes::new(caller, &namespace);
            wire::reply(&fastpath::info(&sandboxes.find(&sandbox_name).await?))
        }
        "DeleteSandbox" => {
            let NamedRequest { sandbox_name, namespace } = wire::read(body).await?;
            let sandboxes = Sandboxes::new(caller, &namespace);
            let sandbox = Sandbox::of(&sandboxes.client, sandboxes.find(&sandbox_name).await?);
            sandbox.delete(None).await?;
            wire::reply(&DeleteResponse { success: true })
        }
        "ListSandboxes" => {
            let ListRequest { namespace } = wire::read(body).await?;
            let sandboxes = Sandboxes::new(caller, &namespace);
            let all = sandboxes.list("").await?;
            wire::reply(&ListResponse { items: all.iter().map(fastpath::info).collect() })
        }
        "UpdateSandbox" => {
            let request: UpdateRequest = wire::read(body).await?;
            let sandboxes = Sandboxes::new(caller, &request.namespace);
            // fast-sandbox's clients expect failures in the response body.
            wire::reply(&match Box::pin(sandboxes.update(request)).await {
                Ok(info) => UpdateResponse {
                    success: true,
                    message: "updated".to_owned(),
                    sandbox: Some(info),
                },
                Err(failure) => {
                    UpdateResponse { success: false, message: failure.message, sandbox: None }
                }
            })
        }
        _ => {
            return Err(GrpcError::new(
                Code::Unimplemented,
                format!("{SERVICE} has no such method"),
            ));
        }
    })
}

/// The sandboxes of one namespace.
struct Sandboxes {
    client: Client,
    namespace: String,
}

impl Sandboxes {
    fn new(caller: Caller, namespace: &str) -> Self {
        let namespace = if namespace.is_empty() { caller.namespace } else { namespace.to_owned() };
        Self { client: caller.client, namespace }
    }

    fn pools(&self) -> boss_client::Api<v1::SandboxPool> {
        self.client.api(&*self.namespace)
    }

    /// Creates a sandbox. In both consistency modes, responds when the sandbox is committed and
    /// running.
    async fn create(&self, api: &Api, request: CreateRequest) -> Result<CreateResponse, GrpcError> {
        if !matches!(request.consistency_mode, 0 | 1) {
            return Err(format!(
                "consistency_mode {} is neither FAST nor STRONG",
                request.consistency_mode
            )
            .into());
        }
        let name = if request.name.is_empty() {
            format!("sb-{}{:06}", api.clock().unix_millis(), api.clock().random_u64() % 1_000_000)
        } else {
            request.name
        };
        let description = Description {
            name,
            namespace: self.namespace.clone(),
            image: request.image,
            command: request.command,
            args: request.args,
            env: request.envs,
            working_dir: request.working_dir,
            ports: request.exposed_ports,
            pool: request.pool_ref,
        };
        let Description { name, image, pool, .. } = &description;
        let operation = format!("cannot create sandbox {name} (image {image}, pool {pool:?})");
        let started = Box::pin(self.start(api, &description))
            .await
            .map_err(|failure| failure.context(&operation))?;
        let SandboxInfo { sandbox_id, agent_pod, endpoints, sandbox_name, .. } =
            fastpath::info(&started);
        Ok(CreateResponse { sandbox_id, agent_pod, endpoints, sandbox_name })
    }

    async fn start(&self, api: &Api, description: &Description) -> Result<v1::Pod, GrpcError> {
        let name = &description.name;
        let mut pod = description.pod(api.settings())?;
        let already_exists =
            || GrpcError::new(Code::AlreadyExists, "a sandbox with this name already exists");
        let pools = self.pools();
        let (existing, pool) =
            tokio::join!(Box::pin(self.find_by_name(name)), Box::pin(pools.get(&description.pool)));
        if !existing?.is_empty() {
            return Err(already_exists());
        }
        if let Ok(pool) = &pool {
            pod::restrict_to_pool_nodes(&mut pod, pool);
        }
        // An unknown pool, or one that the caller may not read, only makes the start slower.
        if !pool.is_ok_and(|pool| description.matches(&pod, &pool)) {
            let new = pods::create(api, &self.client, pod).await?;
            return self.keep_if_unique(name, new).await?.ok_or_else(already_exists);
        }
        let options = pod::claim_options(pod);
        let claimed =
            Sandbox::claim(&self.client, &self.namespace, &description.pool, &options).await?;
        let new = PodGuard::new(claimed.sandbox, api.tasks());
        self.keep_if_unique(name, new).await?.ok_or_else(already_exists)
    }

    /// Waits until the pod runs, and keeps it unless another sandbox has the same name. The
    /// registry only enforces unique pod names. If two callers race for a sandbox name, at least
    /// the later caller detects the conflict here, because each reads after its own write.
    async fn keep_if_unique(
        &self,
        name: &str,
        new: PodGuard,
    ) -> Result<Option<v1::Pod>, GrpcError> {
        let (named, pod) =
            tokio::join!(Box::pin(self.find_by_name(name)), Box::pin(new.wait_started()));
        let pod = pod?;
        if named?.len() > 1 {
            return Ok(None);
        }
        new.keep();
        Ok(Some(pod))
    }

    async fn update(&self, request: UpdateRequest) -> Result<SandboxInfo, GrpcError> {
        let pod = self.find(&request.sandbox_name).await?;
        let patch = pod::patch(&pod, request.update, &request.labels)?;
        Ok(fastpath::info(&self.patch(pod, &patch).await?))
    }

    async fn patch(&self, pod: v1::Pod, patch: &Value) -> Result<v1::Pod, GrpcError> {
        let v1::ObjectMeta { name, uid, .. } = pod.metadata.unwrap_or_default();
        let preconditions = Some(v1::Preconditions { uid: Some(uid), resource_version: None });
        let options = PatchOptions { preconditions, ..PatchOptions::default() };
        let key = self.client.api::<v1::Pod>(&*self.namespace).key(&name);
        let patched = self.client.patch(&key, patch, &options).await?;
        v1::Pod::try_from_object(patched)
            .map_err(|_| GrpcError::new(Code::Internal, "the server's response contains no pod"))
    }

    /// Finds a sandbox by its name or its id.
    async fn find(&self, name: &str) -> Result<v1::Pod, GrpcError> {
        let has_id = |pod: &v1::Pod| lifetime::sandbox_uid(pod) == name;
        let found = match self.find_by_name(name).await?.pop() {
            Some(pod) => Some(pod),
            None => self.list("").await?.into_iter().find(has_id),
        };
        found.ok_or_else(|| {
            GrpcError::new(
                Code::NotFound,
                format!("sandbox {name} not found in namespace {}", self.namespace),
            )
        })
    }

    async fn find_by_name(&self, name: &str) -> Result<Vec<v1::Pod>, ApiError> {
        let pods = self.client.api::<v1::Pod>(&*self.namespace);
        let label = format!(",{}={}", fastpath::NAME_LABEL, derived_name("", name));
        let (direct, from_pool) =
            tokio::join!(Box::pin(pods.get(name)), Box::pin(self.list(&label)));
        let direct = match direct {
            Ok(pod) => Some(pod)
                .filter(|pod| pods::is_created_by(pod, API) && fastpath::name_of(pod) == name),
            Err(ApiError::NotFound(_) | ApiError::Invalid { .. }) => None,
            Err(error) => return Err(error),
        };
        Ok(from_pool?.into_iter().chain(direct).collect())
    }

    /// Lists the sandboxes. `extra_selector` is appended to the label selector.
    async fn list(&self, extra_selector: &str) -> Result<Vec<v1::Pod>, ApiError> {
        let pods = self.client.api::<v1::Pod>(&*self.namespace);
        match pods.list_by(&pods.query().labels(format!("{API_LABEL}={API}{extra_selector}"))).await
        {
            Err(ApiError::NotFound(_)) => Ok(Vec::new()),
            listed => Ok(listed?.items),
        }
    }
}
