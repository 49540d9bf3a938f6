//! Evicts pods, retries while a disruption budget forbids it, and waits until they are deleted.

use std::{
    collections::{BTreeSet, HashSet},
    time::Duration,
};

use boss_proto::{
    drains::FailureReason,
    ids::Uid,
    v1::{Node, NodeDrainFailure as Failure, Pod},
};
use futures_util::future::join_all;

use super::{
    is_ready,
    plan::{key_of, uid_of},
    procedure::{Drain, POLL_INTERVAL, failed, failure, is_transient},
};
use crate::{DeleteOptions, Deleted, Error};

/// A rejected eviction still adds an entry to the Raft log, so retries are no more frequent than
/// this.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const CONCURRENT_EVICTIONS: usize = 64;

impl Drain<'_> {
    /// Evicts all pods that can be, and returns the first failure.
    pub(super) async fn evict(&self, pods: &[Pod], grace: Option<u32>) -> Result<(), Failure> {
        let (mut evicted, mut failures) = (Vec::new(), Vec::new());
        let mut reported = BTreeSet::new();
        let mut pending: Vec<&Pod> = pods.iter().collect();
        while !pending.is_empty() {
            let mut responses = Vec::new();
            for batch in pending.chunks(CONCURRENT_EVICTIONS) {
                let requests: Vec<_> = batch.iter().map(|pod| self.evict_one(pod, grace)).collect();
                responses.extend(join_all(requests).await);
            }
            let is_last = self.remaining() <= RETRY_INTERVAL;
            for (pod, response) in std::mem::take(&mut pending).into_iter().zip(responses) {
                let key = key_of(pod);
                match response {
                    Ok(Deleted { gone: false, .. }) if self.is_dry_run => {
                        self.print(format!("pods/{} is being deleted", key.name));
                    }
                    Ok(Deleted { gone: false, .. }) => evicted.push(pod),
                    // The only precondition is the uid, so after a conflict another pod has the name.
                    Ok(_) | Err(Error::NotFound(_) | Error::Conflict { .. }) => {
                        self.print(format!("pods/{} deleted", key.name));
                    }
                    Err(error) if is_transient(&error) && !is_last => pending.push(pod),
                    Err(error)
                        if self.is_dry_run || error.detail().reason != "DISRUPTION_BUDGET" =>
                    {
                        failures.push(failed(&format!("cannot evict {key}"), &error));
                    }
                    Err(error) if is_last => {
                        let hint = "the node stays cordoned: make more pods ready, change the budget, \
                                    or use --disable-eviction";
                        let action = format!("cannot evict {key} in time");
                        failures.push(failure(FailureReason::Timeout, &action, &error, hint));
                    }
                    Err(error) => {
                        if reported.insert(uid_of(pod)) {
                            self.note(format!("waiting: {error}"));
                        }
                        pending.push(pod);
                    }
                }
            }
            if !pending.is_empty() {
                self.pause(RETRY_INTERVAL).await;
            }
        }
        failures.extend(Box::pin(self.wait_until_deleted(evicted)).await.err());
        for Failure { action, message, .. } in failures.iter().skip(1) {
            self.note(format!("error: {action}: {message}"));
        }
        failures.into_iter().next().map_or(Ok(()), Err)
    }

    async fn evict_one(&self, pod: &Pod, grace: Option<u32>) -> Result<Deleted, Error> {
        let options = DeleteOptions {
            // A StatefulSet's replacement has the same name, and may run on another node by now.
            uid: Some(Uid::new(uid_of(pod))),
            grace_period_seconds: grace,
            dry_run: self.is_dry_run,
            ..DeleteOptions::default()
        };
        if self.request.disable_eviction {
            self.client.delete(&key_of(pod), &options).await
        } else {
            self.client.evict(&key_of(pod), &options).await
        }
    }

    async fn wait_until_deleted(&self, mut pods: Vec<&Pod>) -> Result<(), Failure> {
        while !pods.is_empty() {
            let has_time = self.pause(POLL_INTERVAL).await;
            match self.client.pods_on(self.node).await {
                Ok(present) => {
                    let present: HashSet<&str> = present.iter().map(uid_of).collect();
                    for pod in pods.extract_if(.., |pod| !present.contains(uid_of(pod))) {
                        self.print(format!("pods/{} deleted", key_of(pod).name));
                    }
                }
                Err(error) if is_transient(&error) => {}
                Err(error) => return Err(failed(&self.action(), &error)),
            }
            if let Some(key) = pods.first().filter(|_| !has_time).map(|pod| key_of(pod)) {
                let (node, action) = (self.node, format!("cannot delete {key}"));
                let hint = match self.client.api::<Node>("").get(node).await {
                    Ok(object) if !is_ready(&object) => format!(
                        "node {node} is unreachable, and the pod may still run: start its agent, or if the machine is permanently down: bossctl delete node {node}"
                    ),
                    _ => "bossctl describe pod shows what it waits for".to_owned(),
                };
                return Err(failure(FailureReason::Timeout, &action, &"it still exists", &hint));
            }
        }
        Ok(())
    }
}
