//! The `boss.v1.Builds` service. It keeps no state, so a client can continue on any server.

mod follow;

use std::{collections::BTreeMap, sync::Arc};

use boss_proto::{
    builds::BUILD_LABEL,
    ids::Uid,
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{self, builds_server::Builds, txn_operation, txn_result},
    wire::Wire,
};
use boss_raft::Handle;
use boss_raft_state::Digest;
use boss_server_access::{audit::Subject, auth::Identity, error::Error};
use boss_server_admission::{DEFAULT_NAMESPACE, Write};
use boss_server_objects::builds::{CREDENTIALS_SUFFIX, DOCKER_CONFIG_KEY, SECRETS_SUFFIX};
use boss_server_registry::{
    reads::Reads,
    writes::{Reply, Writes},
};
use boss_server_sessions::Sessions;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use tonic::{Request, Response, Status};

use super::{registry::with_warnings, sandboxes::new_request_id};

/// Starts builds and streams their progress.
#[derive(Clone)]
pub(crate) struct BuildsService {
    raft: Handle,
    writes: Writes,
    reads: Reads,
    sessions: Arc<Sessions>,
}

impl BuildsService {
    /// Creates the service.
    #[must_use]
    pub(crate) fn new(raft: Handle, writes: Writes, reads: Reads, sessions: Arc<Sessions>) -> Self {
        Self { raft, writes, reads, sessions }
    }
}

#[boss_service::grpc_service]
impl Builds for BuildsService {
    type FollowStream = BoxStream<'static, Result<v1::BuildProgress, Status>>;

    async fn start(
        &self,
        request: Request<v1::StartBuildRequest>,
    ) -> Result<Response<v1::Build>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let write = to_write(request.into_inner(), new_request_id(&self.raft.view()));
        let done = self.writes.submit_step(&identity, write.into()).await.map_err(Error::from)?;
        let build = created_build(done.reply)
            .ok_or_else(|| Error::Unavailable("the leader did not return the build".to_owned()))?;
        Ok(with_warnings(build, &done.warnings))
    }

    async fn follow(
        &self,
        request: Request<v1::FollowBuildRequest>,
    ) -> Result<Response<Self::FollowStream>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let v1::FollowBuildRequest { namespace, name, .. } = request.get_ref();
        let namespace = if namespace.is_empty() { DEFAULT_NAMESPACE } else { namespace.as_str() };
        let key = Key::new(Kind::Build, namespace, name.as_str());
        Subject::set(&request, |_| key.to_string());
        let offsets = request.into_inner().offsets;
        Ok(Response::new(follow::start(self.clone(), identity, key, offsets).await?))
    }
}

/// Returns the write that creates the Build together with its Secrets.
fn to_write(request: v1::StartBuildRequest, request_id: v1::RequestId) -> Write {
    let mut build = request.build.unwrap_or_default();
    let metadata = build.metadata.get_or_insert_default();
    if metadata.name.is_empty() {
        let random = Digest::of(&[Uid::random().as_str().as_bytes()]).to_string();
        metadata.name = format!("build-{random:.12}");
    }
    let template = build.spec.get_or_insert_default().template.get_or_insert_default();
    let pod = template.spec.get_or_insert_default();
    let mut secrets = Vec::new();
    if !request.secrets.is_empty() {
        let name = format!("{}{SECRETS_SUFFIX}", metadata.name);
        secrets.push(secret(metadata, name, "Opaque", request.secrets));
    }
    if !request.docker_config.is_empty() {
        let name = format!("{}{CREDENTIALS_SUFFIX}", metadata.name);
        pod.image_pull_secrets.push(v1::LocalObjectReference { name: name.clone() });
        let data = [(DOCKER_CONFIG_KEY.to_owned(), request.docker_config)].into();
        secrets.push(secret(metadata, name, "kubernetes.io/dockerconfigjson", data));
    }
    let create =
        |object: v1::Object| v1::CreateRequest { object: Some(object), ..Default::default() };
    let request_id = Some(request_id);
    if secrets.is_empty() {
        return Write::Create(v1::CreateRequest { request_id, ..create(build.into()) });
    }
    let success = std::iter::once(build.into_object()).chain(secrets).map(|object| {
        v1::TxnOperation { operation: Some(txn_operation::Operation::Create(create(object))) }
    });
    Write::Txn(v1::TxnRequest { success: success.collect(), request_id, ..Default::default() })
}

fn secret(
    build: &v1::ObjectMeta,
    name: String,
    r#type: &str,
    data: BTreeMap<String, Bytes>,
) -> v1::Object {
    let metadata = Some(v1::ObjectMeta {
        namespace: build.namespace.clone(),
        name,
        labels: [(BUILD_LABEL.to_owned(), build.name.clone())].into(),
        ..Default::default()
    });
    v1::Secret { metadata, r#type: r#type.to_owned(), data, ..Default::default() }.into()
}

fn created_build(reply: Reply) -> Option<v1::Build> {
    let object = match reply {
        Reply::Written(written) => Wire::from_bytes(&written.object).ok()?,
        Reply::Txn(txn) => match txn.results.into_iter().next()?.result? {
            txn_result::Result::Written(written) => written.object?,
            _ => return None,
        },
        _ => return None,
    };
    v1::Build::try_from_object(object).ok()
}
