//! Asks the leader to drain a node, and follows its progress.

use std::time::Duration;

use boss_proto::{
    drains::{self, FailureReason, Phase},
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{Node, NodeDrain, NodeDrainFailure as Failure, NodeDrainMessage},
};
use futures_util::future::BoxFuture;
use serde_json::json;

use super::procedure::{Report, failed, failure, is_transient};
use crate::{Client, Error, PatchOptions};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long after the drain's timeout its result may arrive, for example from a new leader.
const RESULT_TIMEOUT: Duration = Duration::from_secs(30);

impl Client {
    /// Cordons a node, and has the leader drain it, which continues without this client. Returns the
    /// id in the node's `status.drain`, or `None` if a server is too old for that.
    pub fn start_drain<'a>(
        &'a self,
        node: &'a str,
        request: &NodeDrain,
    ) -> BoxFuture<'a, Result<Option<String>, Error>> {
        let id = format!("{:016x}", self.clock().random_u64());
        // Each field is named, because the patch is merged with the request of a running drain.
        let patch = json!({ "spec": { "drain": {
            "id": id,
            "force": request.force,
            "ignoreDaemonsets": request.ignore_daemonsets,
            "deleteEmptyDirData": request.delete_emptydir_data,
            "moveVolumes": request.move_volumes,
            "disableEviction": request.disable_eviction,
            "gracePeriodSeconds": request.grace_period_seconds,
            "timeoutSeconds": request.timeout_seconds,
            "bestEffort": request.best_effort,
            "scaleIn": request.scale_in,
        } } });
        Box::pin(async move {
            let key = Key::cluster(Kind::Node, node);
            match self.patch(&key, &patch, &PatchOptions::default()).await {
                Err(Error::Invalid { .. } | Error::Precondition(_)) => Ok(None),
                patched => {
                    let spec = Node::try_from_object(patched?).ok().and_then(|node| node.spec);
                    Ok(spec.and_then(|spec| spec.drain).map(|_| id))
                }
            }
        })
    }

    /// Has the leader drain a cordoned node, and reports its progress until it ends. While a server is
    /// too old for that, this client drains the node itself.
    pub fn drain<'a>(
        &'a self,
        node: &'a str,
        request: &'a NodeDrain,
        report: Report<'a>,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let (action, time) = (format!("cannot drain nodes/{node}"), drains::timeout(request));
            let started = self.start_drain(node, request).await;
            if let Some(id) = started.map_err(|error| failed(&action, &error))? {
                match self.follow_drain(node, &id, time + RESULT_TIMEOUT, report).await {
                    Err(failure) if failure.reason == FailureReason::NotStarted.as_str() => {}
                    result => return result,
                }
            }
            self.run_drain(node, request, time, false, report).await
        })
    }

    async fn follow_drain(
        &self,
        name: &str,
        id: &str,
        time: Duration,
        report: Report<'_>,
    ) -> Result<(), Failure> {
        let action = format!("cannot follow the drain of nodes/{name}");
        let deadline = self.clock().monotonic().saturating_add(time);
        let mut seen = 0;
        while self.clock().monotonic() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
            let node = match self.api::<Node>("").get(name).await {
                Err(error) if is_transient(&error) => continue,
                node => node.map_err(|error| failed(&action, &error))?,
            };
            let status = node.status.and_then(|status| status.drain);
            let status = status.filter(|status| status.id == id).unwrap_or_default();
            let new = status.message_count.saturating_sub(seen) as usize;
            if new > status.messages.len() {
                let text = format!("warning: {} messages were missed", new - status.messages.len());
                report(NodeDrainMessage { text, note: true });
            }
            let old = status.messages.len().saturating_sub(new);
            status.messages.into_iter().skip(old).for_each(report);
            seen = seen.max(status.message_count);
            if matches!(status.phase.parse(), Ok(Phase::Succeeded | Phase::Failed)) {
                return status.failure.map_or(Ok(()), Err);
            }
            if node.spec.and_then(|spec| spec.drain).is_none_or(|request| request.id != id) {
                let message = "the node was uncordoned, or another drain has replaced this one";
                return Err(failure(FailureReason::Blocked, &action, &message, ""));
            }
        }
        let hint = "bossctl describe node shows its progress";
        Err(failure(FailureReason::Timeout, &action, &"the leader has not reported its end", hint))
    }
}
