//! E2B's volumes. Each is a claim, named by a hash of its E2B name. A pod of the same name mounts it
//! and serves its file calls: those carry only the volume's token, and a sandbox token grants
//! nothing but that pod.

pub(super) mod content;

use axum::body::Body;
use boss_client::{DeleteOptions, Error as ApiError, Sandbox, sandbox::Error};
use boss_compat::pods::{API_LABEL, derived_name};
use boss_proto::{
    intent::{NetworkMode, RestartPolicy},
    v1,
};
use futures_util::FutureExt;
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{API, Problem, Reply, RestRequest, create, sandboxes, templates::Template, tokens};
use crate::compat::{body, pods};

/// The annotation with a claim's E2B name.
const NAME_ANNOTATION: &str = "e2b.boss.dev/volume";
const ID_PREFIX: &str = "e2b-volume-";
const NAME_BYTES_MAX: usize = 128;
/// E2B's volumes have no size. This one counts for scheduling and quotas.
const SIZE: &str = "1Gi";
/// The path of the volume in the pod that serves its files.
const MOUNT_PATH: &str = "/volume";
/// Without its variable, the SDK would otherwise send the token to E2B's own domain.
const NO_DOMAIN: &str = "set-e2b-volume-api-url.invalid";

/// A volume to mount in a new sandbox.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Mount {
    name: String,
    path: String,
}

struct Volume {
    id: String,
    name: String,
}

impl Volume {
    fn from_claim(claim: v1::PersistentVolumeClaim) -> Option<Self> {
        let mut metadata =
            claim.metadata.filter(|metadata| metadata.deletion_timestamp.is_none())?;
        let name = metadata.annotations.remove(NAME_ANNOTATION)?;
        (metadata.name == id_of(&name)).then_some(Self { id: metadata.name, name })
    }

    async fn find(call: &RestRequest, id: &str) -> Result<Option<Self>, Problem> {
        match claims(call).get(id).boxed().await {
            Err(ApiError::NotFound(_) | ApiError::Invalid { .. }) => Ok(None),
            claim => Ok(Self::from_claim(claim?)),
        }
    }

    async fn require(call: &RestRequest, id: &str) -> Result<Self, Problem> {
        let found = Self::find(call, id).await?;
        found.ok_or_else(|| Problem::not_found(format!("volume {id:?} was not found")))
    }

    fn summary(&self) -> Value {
        json!({ "volumeID": self.id, "name": self.name })
    }

    /// Describes the volume with a new token.
    async fn with_token(&self, call: &RestRequest) -> Result<Value, Problem> {
        let sandbox = self.ensure_pod(call).boxed().await?;
        let signed = sandbox.token(sandboxes::TOKEN_LIFETIME).await?;
        let token = signed.token.unwrap_or_default().token;
        let mut detail = self.summary();
        detail["token"] = tokens::join(&token, &tokens::Defaults::default()).into();
        detail["domain"] = NO_DOMAIN.into();
        Ok(detail)
    }

    /// Returns the running pod that serves the files. It is created again if it was lost.
    async fn ensure_pod(&self, call: &RestRequest) -> Result<Sandbox, Error> {
        let client = &call.caller.client;
        let existing = Sandbox::named(client, &call.caller.namespace, &self.id);
        match existing.pod().await {
            Ok(pod) if has_ended(&pod) => existing.remove(Some(0)).await?,
            Ok(_) => return pods::wait_started(&existing).await.map(|_| existing),
            Err(Error::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
        let image = &call.api.settings().e2b_image;
        let mut pod = create::build_pod(call, &self.id, image, &Template::default(), Vec::new());
        let spec = pod.spec.get_or_insert_default();
        spec.restart_policy = RestartPolicy::Always.to_string();
        spec.network =
            Some(v1::Network { mode: NetworkMode::None.to_string(), ..Default::default() });
        add_mount(spec, &self.id, MOUNT_PATH);
        match pods::launch(&call.api, client, pod).boxed().await {
            Err(Error::Api(ApiError::AlreadyExists(_))) => {
                pods::wait_started(&existing).await.map(|_| existing)
            }
            launched => Ok(launched?.0),
        }
    }

    async fn delete(&self, call: &RestRequest) -> Result<(), Problem> {
        claims(call).delete(&self.id, &DeleteOptions::default()).boxed().await?;
        let sandbox = Sandbox::named(&call.caller.client, &call.caller.namespace, &self.id);
        match sandbox.remove(Some(0)).await {
            Ok(()) | Err(Error::NotFound(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

fn has_ended(pod: &v1::Pod) -> bool {
    let phase = pod.status.as_ref().map_or("", |status| &status.phase);
    matches!(phase, "Succeeded" | "Failed")
        || pod.metadata.as_ref().is_some_and(|metadata| metadata.deletion_timestamp.is_some())
}

fn id_of(name: &str) -> String {
    derived_name(ID_PREFIX, name)
}

fn claims(call: &RestRequest) -> boss_client::Api<v1::PersistentVolumeClaim> {
    call.caller.client.api(&*call.caller.namespace)
}

fn add_mount(spec: &mut v1::PodSpec, claim: &str, path: &str) {
    if !spec.volumes.iter().any(|volume| volume.name == claim) {
        let source =
            v1::PersistentVolumeClaimVolume { claim_name: claim.to_owned(), read_only: false };
        spec.volumes.push(v1::Volume {
            name: claim.to_owned(),
            persistent_volume_claim: Some(source),
            ..Default::default()
        });
    }
    for container in &mut spec.containers {
        container.volume_mounts.push(v1::VolumeMount {
            name: claim.to_owned(),
            mount_path: path.to_owned(),
            ..Default::default()
        });
    }
}

/// Adds volumes to the pod of a new sandbox.
pub(super) async fn mount(
    call: &RestRequest,
    spec: &mut v1::PodSpec,
    mounts: &[Mount],
) -> Result<(), Problem> {
    for Mount { name, path } in mounts {
        let volume = Volume::find(call, &id_of(name)).await?;
        let missing = || Problem::invalid(format!("volumeMounts: volume {name:?} was not found"));
        add_mount(spec, &volume.ok_or_else(missing)?.id, path);
    }
    Ok(())
}

pub(super) async fn create(call: &RestRequest, body: Body) -> Reply {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Request {
        name: String,
    }
    let Request { name } = body::json(body).await?;
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if !is_valid {
        return Err(format!("name: must be 1 to {NAME_BYTES_MAX} letters, digits, - or _").into());
    }
    let volume = Volume { id: id_of(&name), name };
    let metadata = v1::ObjectMeta {
        name: volume.id.clone(),
        namespace: call.caller.namespace.clone(),
        labels: [(API_LABEL.to_owned(), API.to_owned())].into(),
        annotations: [(NAME_ANNOTATION.to_owned(), volume.name.clone())].into(),
        ..Default::default()
    };
    let requests = Some(v1::StorageAmount { storage: SIZE.to_owned() });
    let resources = Some(v1::VolumeResources { requests, limits: None });
    let spec = Some(v1::PersistentVolumeClaimSpec { resources, ..Default::default() });
    let claim = v1::PersistentVolumeClaim { metadata: Some(metadata), spec, ..Default::default() };
    match claims(call).create(claim).boxed().await {
        Err(ApiError::AlreadyExists(_)) => {
            let message = format!("volume {:?} exists, or is still being deleted", volume.name);
            return Err(Problem::new(StatusCode::CONFLICT, message));
        }
        created => drop(created?),
    }
    match volume.with_token(call).await {
        Ok(detail) => Ok(body::reply(StatusCode::CREATED, &detail)),
        Err(problem) => {
            // The volume is empty, and a retry needs its name.
            let _ = volume.delete(call).await;
            Err(problem)
        }
    }
}

pub(super) async fn get(call: &RestRequest, id: &str) -> Reply {
    let volume = Volume::require(call, id).await?;
    // The SDK would take 404 for a missing volume.
    let detail = volume.with_token(call).await.map_err(|problem| match problem.status {
        StatusCode::NOT_FOUND => Problem { status: StatusCode::SERVICE_UNAVAILABLE, ..problem },
        _ => problem,
    })?;
    Ok(body::reply(StatusCode::OK, &detail))
}

pub(super) async fn list(call: &RestRequest) -> Reply {
    let api = claims(call);
    let listed = api.list_by(&api.query().labels(format!("{API_LABEL}={API}"))).await?;
    let volumes = listed.items.into_iter().filter_map(Volume::from_claim);
    Ok(body::reply(StatusCode::OK, &volumes.map(|volume| volume.summary()).collect::<Vec<_>>()))
}

pub(super) async fn delete(call: &RestRequest, id: &str) -> Reply {
    Volume::require(call, id).await?.delete(call).await?;
    Ok(body::empty(StatusCode::NO_CONTENT))
}
