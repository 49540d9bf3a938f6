//! The provider self-test: runs a trial sandbox to completion to check that this machine supports
//! the provider.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    sync::atomic::Ordering,
};

use boss_node_host::pod_network::{Addresses, Network};
use boss_proto::{
    features::Feature,
    intent::{NetworkMode, Reason, SandboxClass},
    v1,
};
use boss_sandbox::{
    SandboxId, Spec, Values, Workload, container,
    files::{Exit, ExitKind},
};

use super::{Monitored, create_failed, owner};
use crate::{Error, Resources, registry};

impl Monitored {
    async fn run_trial(&self, id: &SandboxId, mode: Option<NetworkMode>) -> Result<Exit, Error> {
        let dir = self.dir(id);
        owner::create(&dir, self.provider.name()).map_err(create_failed)?;
        let (mut spec, mut resources) = self.provider.trial(id.clone(), &dir)?;
        if let Some(mode) = mode {
            set_trial_network(mode, &mut spec, &mut resources);
        }
        self.prepare_sandbox(&spec, &resources).await?;
        self.start_new(id, &Values::default()).await?;
        self.wait_for_exit(id).await
    }

    /// Runs the provider's trial sandbox, which also measures the start latency, and removes it.
    async fn trial(&self, mode: Option<NetworkMode>) -> Result<(), Error> {
        let id = owner::trial_id(self.provider.name());
        self.remove_sandbox(&id).await?;
        let result = self.run_trial(&id, mode).await;
        self.remove_sandbox(&id).await?;
        match result? {
            exit if exit.is_success() => Ok(()),
            Exit {
                kind: ExitKind::NotStarted { message, .. } | ExitKind::Lost { message },
                ..
            } => Err(Error::sandbox(Reason::StartFailed, format!("a trial run failed: {message}"))),
            exit => Err(Error::sandbox(
                Reason::StartFailed,
                format!("a trial run failed: {:?}", exit.kind),
            )),
        }
    }

    /// Removes from `report` the network modes in which an external runtime's container fails to
    /// start. The first trial does not cover them, because it runs without a network.
    async fn try_network_modes(&self, report: &mut v1::Provider) {
        for mode in [NetworkMode::Host, NetworkMode::Nat] {
            if let Err(error) = self.trial(Some(mode)).await {
                report.network_modes.retain(|supported| supported != mode.as_str());
                report.reason = format!("no network mode {mode}: {error}");
            }
        }
    }

    pub(super) async fn probe_provider(&self) -> v1::Provider {
        let trial = self.trial(None).await;
        let mut report = self.provider.capabilities().await;
        report.features.extend(self.can_suspend().then(|| Feature::Suspend.to_string()));
        if self.can_suspend() && self.provider.can_hibernate().await {
            let has_snapshots = report.features.contains(&Feature::Snapshots.to_string());
            report.features.push(Feature::Hibernate.to_string());
            let is_container = self.provider.class() == SandboxClass::Container;
            report.features.extend(is_container.then(|| Feature::HibernateContainers.to_string()));
            report.features.extend(has_snapshots.then(|| Feature::MemorySnapshots.to_string()));
            if self.provider.class() == SandboxClass::Container {
                report.features.extend(crate::cpu::container_properties());
            }
        }
        if trial.is_ok()
            && self.provider.class() == SandboxClass::Container
            && !registry::is_built_in(self.provider.name())
        {
            self.try_network_modes(&mut report).await;
        }
        self.description.report(v1::Provider {
            healthy: trial.is_ok(),
            // For a healthy provider, the reason lists its limitations.
            reason: trial.err().map_or_else(|| report.reason.clone(), |error| error.to_string()),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            // A provider whose trial sandbox is not a real start measures the latency itself.
            start_latency_us: self
                .start_latency_us
                .load(Ordering::Relaxed)
                .max(report.start_latency_us),
            ..report
        })
    }
}

/// Configures the network of a trial container. The agent's own namespace stands in for a pod's,
/// since the trial only checks that the runtime can join one.
fn set_trial_network(mode: NetworkMode, spec: &mut Spec, resources: &mut Resources) {
    let Workload::Container(container) = &mut spec.workload else { return };
    container.network = container::Network::Host;
    if mode == NetworkMode::Nat {
        container.network = container::Network::Nat;
        resources.network = Some(Network {
            namespace: format!("/proc/{}/ns/net", std::process::id()).into(),
            addresses: Addresses { v4: Ipv4Addr::LOCALHOST, v6: Ipv6Addr::LOCALHOST },
            resolver: Ipv4Addr::LOCALHOST,
        });
    }
}
