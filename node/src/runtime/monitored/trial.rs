//! Finds out whether this machine can run sandboxes of a provider, by running one from start to end.

use std::sync::atomic::Ordering;

use boss_proto::{features::Feature, intent::Reason, v1};
use boss_sandbox::{SandboxId, Values, files::Exit};

use super::{Monitored, not_created, owner};
use crate::runtime::{Error, Runtime};

impl Monitored {
    async fn run_trial(&self, id: &SandboxId) -> Result<Exit, Error> {
        let dir = self.dir(id);
        owner::create(&dir, self.name()).map_err(not_created)?;
        let (spec, resources) = self.provider.trial(id.clone(), &dir)?;
        self.prepare_now(&spec, &resources).await?;
        self.start_new(id, &Values::default()).await?;
        self.wait_now(id).await
    }

    /// Runs the provider's trial sandbox, which also measures the start latency, and removes it.
    async fn trial(&self) -> Result<(), Error> {
        let id = SandboxId { uid: format!("probe-{}", self.name()), attempt: 1 };
        self.remove_now(&id).await?;
        let result = self.run_trial(&id).await;
        self.remove_now(&id).await?;
        match result? {
            exit if exit.is_success() => Ok(()),
            exit => Err(Error::sandbox(
                Reason::StartFailed,
                format!("a trial run failed: {:?}", exit.how),
            )),
        }
    }

    pub(super) async fn probe_now(&self) -> v1::Provider {
        let trial = self.trial().await;
        let mut offer = self.provider.capabilities().await;
        offer.features.extend(self.can_suspend().then(|| Feature::Suspend.to_string()));
        let (classes, handler_classes) = crate::runtime::reported_classes(self);
        v1::Provider {
            name: self.name().to_owned(),
            classes,
            handler_classes,
            healthy: trial.is_ok(),
            // Else what it cannot do although it works.
            reason: trial.err().map_or_else(|| offer.reason.clone(), |error| error.to_string()),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            start_latency_us: self.start_latency_us.load(Ordering::Relaxed),
            ..offer
        }
    }
}
