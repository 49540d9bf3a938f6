//! Deletes the warm sandboxes of a namespace once other pods have taken their part of its quota.

use std::{collections::BTreeSet, time::Duration};

use boss_proto::kind::Kind;
use boss_server_controller::{Controller, Error, Leader, NextRun, Write, was_written};

/// A pass reads only the quotas, which is cheaper than watching all pods.
const INTERVAL: Duration = Duration::from_secs(1);

/// The controller for warm sandboxes above a quota.
pub(crate) struct WarmQuota(pub(crate) Leader);

impl Controller for WarmQuota {
    const NAME: &'static str = "warm-quota";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.0.view();
        let namespaces = view.list(Kind::ResourceQuota, None).map(|quota| &*quota.key.namespace);
        let exceeded: BTreeSet<&str> =
            namespaces.filter(|namespace| view.has_warm_above_quota(namespace)).collect();
        let pods = exceeded.into_iter().flat_map(|namespace| view.list(Kind::Pod, Some(namespace)));
        let warm = pods.filter(|pod| pod.is_pod_matching(|pod| pod.is_warm && !pod.is_terminating));
        // A sandbox that has just been claimed has changed, and stays.
        let (keys, writes): (Vec<_>, Vec<_>) =
            warm.map(|pod| (pod.key.clone(), Write::kill_unchanged(pod))).unzip();
        drop(view);
        for (outcome, key) in self.0.write(writes).await?.iter().zip(&keys) {
            was_written(outcome, key)?;
        }
        Ok(NextRun::Within(INTERVAL))
    }

    async fn changed(&mut self) {
        std::future::pending().await
    }
}
