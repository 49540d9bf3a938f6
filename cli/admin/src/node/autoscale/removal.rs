//! Drains a node and removes its machine. The hook runs only after the node was cordoned, and was then
//! found to have no only copy.

use std::time::Duration;

use boss_client::{
    DeleteOptions, Error,
    drain::{Drained, is_ready},
};
use boss_proto::{
    lifetime::{timestamp, unix_ms},
    node_groups::{
        MemberPhase::{self, Draining, Ready, Removing},
        record_failure,
    },
    v1::{
        CertificateSigningRequest, EvacuateRecordsRequest, Node, NodeGroupStatus, RevokeRequest,
        revoke_request::Target,
    },
};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, terminal};

use super::{Autoscaler, hook, now_ms, report};
use crate::{
    cordon::{self, Scheduling},
    drain,
};

/// A drain is repeated, because it fails while a pod that has exited is not yet deleted.
const DRAIN_ATTEMPTS: usize = 3;
const DRAIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const ONLY_COPY: &str = "it has an only copy";

impl Autoscaler<'_> {
    pub(super) async fn drain(&self, name: &str, phase: MemberPhase) -> Result<(), Error> {
        if !self.advance(name, phase, Draining).await? {
            return Ok(());
        }
        let mut result = self.vacate(name).await;
        for _ in 1..DRAIN_ATTEMPTS {
            if result.as_ref().is_err_and(|failure| failure.exit == Exit::Conflict) {
                tokio::time::sleep(DRAIN_RETRY_DELAY).await;
                result = self.vacate(name).await;
            }
        }
        match result {
            Ok(()) => self.advance(name, Draining, Removing).await.map(drop),
            Err(failure) => self.keep(name, Draining, &failure).await,
        }
    }

    async fn vacate(&self, name: &str) -> Result<(), Failure> {
        // No pod is disturbed for a node that has to stay anyway.
        require_none(self.session.client.files_only_on(name, Drained::No).await)?;
        self.evacuate_records(name, true).await?;
        let args = args::Drain {
            cordon: cordon_args(name),
            force: false,
            ignore_daemonsets: true,
            delete_emptydir_data: true,
            move_volumes: true,
            disable_eviction: false,
            grace_period: None,
            wait_timeout: self.args.drain_timeout,
            deadline: None,
            is_scale_in: true,
        };
        drain::run(&args, self.session).await?;
        self.check_empty(name, true).await
    }

    async fn check_empty(&self, name: &str, checks_disk: bool) -> Result<(), Failure> {
        require_none(self.session.client.objects_only_on(name).await)?;
        if checks_disk {
            require_none(self.session.client.files_only_on(name, Drained::Yes).await)?;
            self.evacuate_records(name, false).await?;
        }
        Ok(())
    }

    /// A drain only warns about records that stay, and more may have arrived since.
    async fn evacuate_records(&self, name: &str, dry_run: bool) -> Result<(), Failure> {
        if self.args.discard_records {
            return Ok(());
        }
        let request = EvacuateRecordsRequest { node_name: name.to_owned(), dry_run };
        let remaining =
            self.session.client.evacuate_records(request, self.args.drain_timeout).await;
        let records = "the records of sandboxes (see --discard-records)";
        require_none(remaining.map(|remaining| Vec::from_iter(remaining.then_some(records))))
    }

    /// Returns the node to service.
    async fn keep(&self, name: &str, phase: MemberPhase, cause: &Failure) -> Result<(), Error> {
        let next = match cordon::run(&cordon_args(name), self.session, Scheduling::Enabled).await {
            Err(failure) if failure.exit != Exit::NotFound => phase,
            _ => Ready,
        };
        self.back_off(name, phase, next, cause).await
    }

    async fn back_off(
        &self,
        name: &str,
        from: MemberPhase,
        to: MemberPhase,
        cause: &Failure,
    ) -> Result<(), Error> {
        let message = report(name, cause);
        let record = |status: &mut NodeGroupStatus, index: usize| {
            record_failure(&mut status.nodes[index].failure, message.clone(), now_ms());
            to.enter(&mut status.nodes[index], now_ms());
        };
        self.update(name, from, record).await.map(drop)
    }

    pub(super) async fn remove(&self, name: &str) -> Result<(), Error> {
        match self.destroy(name).await {
            Ok(()) => {
                terminal::print(&format!("nodes/{name} removed\n"));
                self.update(name, Removing, |status, index| drop(status.nodes.remove(index)))
                    .await
                    .map(drop)
            }
            Err(failure) if failure.action == ONLY_COPY => {
                self.keep(name, Removing, &failure).await
            }
            Err(failure) => self.back_off(name, Removing, Removing, &failure).await,
        }
    }

    async fn destroy(&self, name: &str) -> Result<(), Failure> {
        let failed =
            |error: Error| Failure::from_client("cannot remove it from the cluster", &error);
        let nodes = self.session.client.api::<Node>("");
        // Check again: the node may have joined late, have come back, or have been uncordoned.
        if let Some(node) = if_found(nodes.get(name).await).map_err(failed)? {
            if node.spec.iter().all(|spec| !spec.unschedulable) {
                cordon::run(&cordon_args(name), self.session, Scheduling::Disabled).await?;
            }
            self.check_empty(name, is_ready(&node)).await?;
        }
        // A full list of revocations must not keep a machine running. Its key goes with it.
        if let Err(error) = self.revoke(name).await {
            report(name, &Failure::from_client("cannot revoke its credentials", &error));
        }
        let delete = async || if_found(nodes.delete(name, &DeleteOptions::default()).await);
        delete().await.map_err(failed)?;
        hook::run(self.args, "remove", name, "").await?;
        // An agent that was not revoked has registered again, cordoned.
        delete().await.map(drop).map_err(failed)
    }

    /// Revokes the node's join token and certificates.
    async fn revoke(&self, name: &str) -> Result<(), Error> {
        let client = &self.session.client;
        for token in client.join_tokens().await?.tokens {
            if !token.revoked && token.node.is_some_and(|node| node.name == name && node.uses == 0)
            {
                client.revoke_join_token(token.id).await?;
            }
        }
        let record = if_found(client.api::<CertificateSigningRequest>("").get(name).await)?;
        if record.is_none() && if_found(client.api::<Node>("").get(name).await)?.is_none() {
            return Ok(());
        }
        // The number of revocations is limited, so this one lasts no longer than a certificate that
        // the node may be renewing now.
        let issued = record.and_then(|record| record.status).unwrap_or_default().issued;
        let expiries = issued.iter().filter_map(|issued| {
            let end_ms = unix_ms(&issued.not_after?);
            Some(end_ms.max(now_ms()) + end_ms.saturating_sub(unix_ms(&issued.not_before?)))
        });
        let request = RevokeRequest {
            target: Some(Target::User(format!("system:node:{name}"))),
            expires_at: expiries.max().map(timestamp),
            reason: "removed from its node group".to_owned(),
        };
        client.revoke(request).await.map(drop)
    }
}

fn require_none<T: ToString>(only_copies: Result<Vec<T>, Error>) -> Result<(), Failure> {
    let found =
        only_copies.map_err(|error| Failure::from_client("cannot check its data", &error))?;
    let found: Vec<String> = found.iter().map(ToString::to_string).collect();
    if found.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(Exit::Conflict, ONLY_COPY, found.join(", ")))
    }
}

fn if_found<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::NotFound(_)) => Ok(None),
        result => result.map(Some),
    }
}

fn cordon_args(name: &str) -> args::Cordon {
    args::Cordon { nodes: vec![name.to_owned()], dry_run: args::DryRun::default() }
}
