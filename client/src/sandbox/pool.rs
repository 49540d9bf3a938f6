//! Claims sandboxes from a SandboxPool, and creates or deletes sandboxes in bulk.

use std::collections::BTreeMap;

use boss_base::tasks::Tasks;
use boss_proto::{
    object::Resource,
    pools::BATCH_MAX,
    v1::{self, pools_client::PoolsClient, streamed_result::Outcome, streamed_write::Operation},
};

use super::{Error, Sandbox, into_pod};
use crate::{Client, Detail, WriteStreamOptions, client::malformed_response};

/// The settings that a claimed sandbox gets in addition to its pool's template.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ClaimOptions {
    /// An idempotency key. For five minutes, the same caller gets the same sandboxes for the same
    /// id, from any process. Without one, only the retries of this call are deduplicated.
    pub request_id: Option<String>,
    /// Labels of the pod.
    pub labels: BTreeMap<String, String>,
    /// Annotations of the pod.
    pub annotations: BTreeMap<String, String>,
    /// Owners, such as a Lease, whose deletion deletes the pod.
    pub owners: Vec<v1::OwnerReference>,
    /// Environment variables for commands run in the sandbox. They are visible to every user who
    /// can read the pod.
    pub env: BTreeMap<String, String>,
    /// Overrides the template's expiry. It counts from the claim.
    pub expiry: Option<v1::Expiry>,
    /// Overrides the template's idle policy.
    pub idle: Option<v1::IdlePolicy>,
    /// Overrides the template's recovery policy.
    pub recovery: Option<v1::Recovery>,
}

/// A sandbox from a pool.
#[derive(Clone)]
pub struct Claimed {
    /// The sandbox, which now belongs to the caller and never returns to the pool.
    pub sandbox: Sandbox,
    /// False if the pool was empty and this sandbox is still starting. See [`Sandbox::wait_ready`].
    pub is_warm: bool,
}

/// The result of claiming several sandboxes.
#[derive(Clone)]
pub struct Claims {
    /// The claimed sandboxes: at least one.
    pub claimed: Vec<Claimed>,
    /// The reason why there are fewer than requested, such as a quota.
    pub shortfall: Option<String>,
}

impl Sandbox {
    /// Takes a running sandbox out of a pool, in one commit. If the pool has none, a new one is created.
    pub async fn claim(
        client: &Client,
        namespace: &str,
        pool: &str,
        options: &ClaimOptions,
    ) -> Result<Claimed, Error> {
        let mut claims = Self::claim_many(client, namespace, pool, 1, options).await?;
        Ok(claims
            .claimed
            .pop()
            .ok_or_else(|| malformed_response("a claim response without a pod"))?)
    }

    /// Like `claim`, for up to 1,000 sandboxes.
    pub async fn claim_many(
        client: &Client,
        namespace: &str,
        pool: &str,
        count: u32,
        options: &ClaimOptions,
    ) -> Result<Claims, Error> {
        if count == 0 {
            return Err(invalid("count", "must not be 0", "claim at least one"));
        }
        let ClaimOptions { request_id, labels, annotations, owners, env, expiry, idle, recovery } =
            options.clone();
        let metadata =
            v1::ObjectMeta { labels, annotations, owner_references: owners, ..Default::default() };
        let spec = v1::PodSpec { exec_env: env, expiry, idle, recovery, ..Default::default() };
        let request = v1::ClaimRequest {
            namespace: namespace.to_owned(),
            pool: pool.to_owned(),
            request_id: request_id.map(|id| v1::RequestId { seen_revision: 0, nonce: id.into() }),
            count,
            overrides: Some(v1::PodTemplateSpec { metadata: Some(metadata), spec: Some(spec) }),
        };
        let build_request = |id| v1::ClaimRequest {
            request_id: request.request_id.clone().or(Some(id)),
            ..request.clone()
        };
        let send = |channel, request| async move {
            Box::pin(PoolsClient::new(channel).claim(request)).await
        };
        let response = client.write(build_request, send).await?;
        client.observe_revision(response.revision);
        let claimed = response.pods.into_iter().map(|pod| Claimed {
            sandbox: Self::named(client, namespace, &pod.name).with_uid(pod.uid.as_str().into()),
            is_warm: pod.warm,
        });
        let shortfall = Some(response.shortfall).filter(|reason| !reason.is_empty());
        Ok(Claims { claimed: claimed.collect(), shortfall })
    }

    /// Creates up to 1,000 pods over one stream, without waiting for them to start. Returns a
    /// result for each, in order.
    pub async fn create_many(
        client: &Client,
        tasks: &Tasks,
        pods: Vec<v1::Pod>,
    ) -> Result<Vec<Result<Self, Error>>, Error> {
        let writes = pods.into_iter().map(|pod| {
            let object = Some(pod.into_object());
            Operation::Create(v1::CreateRequest { object, ..Default::default() })
        });
        let created = |result: Result<v1::StreamedResult, crate::Error>| match result?.outcome {
            Some(Outcome::Written(v1::WriteResponse { object: Some(object), .. })) => {
                Ok(Self::of(client, into_pod(object)?))
            }
            _ => Err(Error::from(malformed_response("a write response without its object"))),
        };
        let results = write_many(client, tasks, writes.collect(), true).await?;
        Ok(results.into_iter().map(created).collect())
    }

    /// Deletes up to 1,000 pods over one stream, without waiting for them to terminate. Returns a
    /// result for each, in order. An already deleted pod is not an error.
    pub async fn delete_many(
        client: &Client,
        tasks: &Tasks,
        sandboxes: &[Self],
        grace_period_seconds: Option<u32>,
    ) -> Result<Vec<Result<(), Error>>, Error> {
        let writes = sandboxes.iter().map(|sandbox| {
            let uid = sandbox.pod_uid().map(|uid| uid.to_string());
            Operation::Delete(v1::DeleteRequest {
                key: Some(sandbox.key.to_proto()),
                preconditions: Some(v1::Preconditions { uid, resource_version: None }),
                grace_period_seconds,
                ..Default::default()
            })
        });
        let results = write_many(client, tasks, writes.collect(), false).await?;
        let mut deleted = Vec::with_capacity(results.len());
        for (sandbox, result) in sandboxes.iter().zip(results) {
            deleted.push(match result {
                Ok(_) | Err(crate::Error::NotFound(_)) => Ok(()),
                // Another pod has the name. After a restore, it is the same sandbox.
                Err(crate::Error::Conflict { .. }) => {
                    let sandbox = Self { client: client.clone(), ..sandbox.clone() };
                    sandbox.delete(grace_period_seconds).await.map(drop)
                }
                Err(error) => Err(error.into()),
            });
        }
        Ok(deleted)
    }
}

async fn write_many(
    client: &Client,
    tasks: &Tasks,
    writes: Vec<Operation>,
    return_objects: bool,
) -> Result<Vec<Result<v1::StreamedResult, crate::Error>>, Error> {
    if writes.len() > BATCH_MAX as usize {
        let problem = format!("has {} entries, the limit is {BATCH_MAX}", writes.len());
        return Err(invalid("pods", &problem, "split the request into batches"));
    }
    let options = WriteStreamOptions { return_objects, ..WriteStreamOptions::default() };
    let stream = client.write_stream(tasks, options);
    let mut pending = Vec::with_capacity(writes.len());
    for write in writes {
        pending.push(stream.send(write).await);
    }
    let mut results = Vec::with_capacity(pending.len());
    for sent in pending {
        results.push(match sent {
            Ok(sent) => sent.answer().await,
            Err(error) => Err(error),
        });
    }
    Ok(results)
}

fn invalid(field: &str, problem: &str, hint: &str) -> Error {
    let message = format!("{field}: {problem}");
    let hint = hint.to_owned();
    let detail = Detail { message, hint, reason: "INVALID".to_owned() };
    crate::Error::Invalid { detail, field: field.to_owned() }.into()
}
