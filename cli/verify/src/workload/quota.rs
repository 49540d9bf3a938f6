//! The quota workload: clients create, delete and list objects in a namespace with a small quota.

use std::{cell::Cell, collections::BTreeMap, sync::Arc};

use boss_proto::v1;
use tokio::time::timeout;
use tonic::Status;

use super::{
    Stop,
    retry::{REQUEST_TIMEOUT, RequestFailure, classify, with_retries},
};
use crate::{
    api::{Api, error_info},
    checkers::{generate::Random, quotas::HARD_LIMIT},
    history::{Call, Recorder, Reply},
    records::name_of,
};

const RESOURCE: &str = "count/configmaps";

/// The clients of the quota workload.
pub struct QuotaWorkload {
    recorder: Arc<Recorder>,
    namespace: String,
    stop: Stop,
}

/// Creates the quota. The namespace must exist and be empty.
pub async fn prepare(api: &Api, namespace: &str) -> Result<(), Status> {
    let hard = BTreeMap::from([(RESOURCE.to_owned(), HARD_LIMIT.to_string())]);
    let metadata = metadata(namespace, "few");
    let spec = Some(v1::ResourceQuotaSpec { hard });
    api.create(v1::ResourceQuota { metadata, spec, ..v1::ResourceQuota::default() }).await.map(drop)
}

fn metadata(namespace: &str, name: &str) -> Option<v1::ObjectMeta> {
    let name = name.to_owned();
    let namespace = namespace.to_owned();
    Some(v1::ObjectMeta { name, namespace, ..v1::ObjectMeta::default() })
}

impl QuotaWorkload {
    /// Creates the workload for a prepared namespace.
    #[must_use]
    pub fn new(recorder: Arc<Recorder>, namespace: &str, stop: Stop) -> Self {
        Self { recorder, namespace: namespace.to_owned(), stop }
    }

    /// Runs one client until the workload is stopped. The seed determines its choices.
    pub async fn run(&self, seed: u64, servers: &[Api]) {
        let mut random = Random(seed);
        let mut process = self.recorder.new_process();
        // Includes objects whose creation has an unknown outcome. They must be deleted too, or the quota would fill
        // up permanently.
        let mut owned: Vec<String> = Vec::new();
        while self.stop.acquire().await {
            let is_outcome_known = match random.below(10) {
                0..5 if owned.len() < HARD_LIMIT => {
                    let name = format!("q-{}", self.recorder.new_value());
                    let created = self.create(process, &name, &mut random, servers).await;
                    if created != Some(false) {
                        owned.push(name);
                    }
                    created.is_some()
                }
                0..8 if !owned.is_empty() => {
                    let name = owned.swap_remove(random.below(owned.len()));
                    let deleted = self.delete(process, &name, &mut random, servers).await;
                    if deleted != Some(true) {
                        owned.push(name);
                    }
                    deleted.is_some()
                }
                _ => self.count(process, &servers[random.below(servers.len())]).await,
            };
            if !is_outcome_known {
                process = self.recorder.new_process();
            }
        }
    }

    /// Creates an object. Returns whether it exists now, or `None` if that is unknown.
    async fn create(
        &self,
        process: u64,
        name: &str,
        random: &mut Random,
        servers: &[Api],
    ) -> Option<bool> {
        let id = servers[0].observed_revision().request_id();
        let invocation =
            self.recorder.call(process, Call::ConsumeQuota { name: name.to_owned() }, Some(&id));
        // The number of attempts that may still take effect.
        let in_flight = Cell::new(0_u32);
        let send = async |api: &Api| {
            in_flight.set(in_flight.get() + 1);
            let map = v1::ConfigMap {
                metadata: metadata(&self.namespace, name),
                ..v1::ConfigMap::default()
            };
            let result = api.create_with_id(map, id.clone()).await;
            let is_known = result
                .as_ref()
                .err()
                .is_none_or(|status| !matches!(classify(status), RequestFailure::Unknown(_)));
            in_flight.set(in_flight.get() - u32::from(is_known));
            match result {
                Ok(written) => Ok(Some(written.revision.0)),
                Err(status) if error_info(&status).reason == "QUOTA_EXCEEDED" => Ok(None),
                Err(status) => Err(status),
            }
        };
        match with_retries(random, servers, send).await {
            Ok(Some(revision)) => {
                invocation.reply(Reply::Done { revision });
                Some(true)
            }
            Ok(None) if in_flight.get() == 0 => {
                invocation.reply(Reply::Full);
                Some(false)
            }
            // This attempt was rejected, but an earlier one may still succeed.
            Ok(None) => {
                invocation.info("an earlier attempt got no response");
                None
            }
            Err(failure) => failure.record(invocation, Reply::Exists),
        }
    }

    /// Deletes an object. Returns whether it is absent now, or `None` if that is unknown.
    async fn delete(
        &self,
        process: u64,
        name: &str,
        random: &mut Random,
        servers: &[Api],
    ) -> Option<bool> {
        let id = servers[0].observed_revision().request_id();
        let invocation =
            self.recorder.call(process, Call::ReleaseQuota { name: name.to_owned() }, Some(&id));
        let send = async |api: &Api| {
            Ok(api
                .delete_with_id::<v1::ConfigMap>(&self.namespace, name, id.clone())
                .await?
                .revision)
        };
        match with_retries(random, servers, send).await {
            Ok(revision) => {
                invocation.reply(Reply::Done { revision });
                Some(true)
            }
            Err(failure) => failure.record(invocation, Reply::Absent),
        }
    }

    /// Lists the objects. Always returns true, because a list has no effect and so no unknown
    /// outcome.
    async fn count(&self, process: u64, api: &Api) -> bool {
        let invocation = self.recorder.call(process, Call::Count, None);
        match timeout(REQUEST_TIMEOUT, api.list::<v1::ConfigMap>(&self.namespace)).await {
            Ok(Ok((maps, revision))) => {
                let names =
                    maps.iter().map(|map| name_of(map.metadata.as_ref()).to_owned()).collect();
                invocation.reply(Reply::Members { revision: revision.0, names });
            }
            Ok(Err(status)) => invocation.fail(status.to_string()),
            Err(_) => invocation.fail("no response"),
        }
        true
    }
}
