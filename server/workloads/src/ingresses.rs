//! Writes the status of Ingresses: the hosts that they own, and their address. Hosts are recorded
//! even while no server has a listener, so that they belong to the namespace that claimed them
//! first.

mod tls_status;

use std::{collections::BTreeSet, net::IpAddr, sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::{
    kind::Kind,
    object::Resource,
    v1::{Condition, Ingress, IngressLoadBalancerIngress, IngressLoadBalancerStatus},
};
use boss_proxy::ingress::{Claims, claim_hosts};
use boss_raft::Handle;
use boss_raft_state::ApplyVersion;
use boss_server_access::sealing::Sealer;
use boss_server_controller::{
    Changes, Controller, ControllerContext, Error, Leader, NextRun, Write,
    conditions::{self, DesiredCondition},
    events::{EventType, NewEvent, Recorder, reference},
    was_written,
};
use boss_server_objects::ingress::{Settings, describe_host_conflicts};
use boss_server_registry::tls_secrets::Certificates;

use self::tls_status::{Problem, TlsCheck};

/// The minimum interval between passes, each of which scans all Ingresses.
const PASS_INTERVAL: Duration = Duration::from_millis(50);
/// The retry interval while some servers do not support the status, and after a rejected write.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum interval between certificate checks, in case the system clock changes.
const RECHECK_SECONDS_MAX: i64 = 3_600;
/// The condition of an Ingress that has `spec.tls`.
const CERTIFICATES_VALID: &str = "CertificatesValid";

/// Keeps the status of every Ingress current.
pub(crate) struct Ingresses {
    leader: Leader,
    handle: Handle,
    clock: Arc<dyn Clock>,
    settings: Option<Settings>,
    changes: Changes,
    events: Recorder,
    sealer: Sealer,
    certificates: Certificates,
}

impl Ingresses {
    /// Creates the controller for one term.
    #[must_use]
    pub(crate) fn new(context: ControllerContext, settings: Option<Settings>) -> Self {
        let ControllerContext { leader, handle, clock, events, sealer, .. } = context;
        let changes = leader.changes(&[Kind::Ingress]);
        Self {
            leader,
            handle,
            clock,
            settings,
            changes,
            events,
            sealer,
            certificates: Certificates::default(),
        }
    }

    /// Returns the configured addresses, or else the hosts of the servers.
    fn load_balancer(&self, settings: &Settings) -> IngressLoadBalancerStatus {
        let mut addresses: BTreeSet<String> = settings.addresses.iter().cloned().collect();
        if addresses.is_empty() {
            let host =
                |api: &str| Some(api.rsplit_once(':')?.0.trim_matches(['[', ']']).to_owned());
            addresses.extend(self.handle.members().iter().filter_map(|member| host(&member.api)));
        }
        let entry = |address: String| match address.parse::<IpAddr>() {
            Ok(_) => IngressLoadBalancerIngress { ip: address, ..Default::default() },
            Err(_) => IngressLoadBalancerIngress { hostname: address, ..Default::default() },
        };
        IngressLoadBalancerStatus { ingress: addresses.into_iter().map(entry).collect() }
    }

    /// Whether the Ingress has certificates that the built-in controller serves.
    fn terminates_tls(&self, ingress: &Ingress) -> bool {
        ingress.spec.as_ref().is_some_and(|spec| !spec.tls.is_empty())
            && self.settings.as_ref().is_some_and(|settings| settings.serves(ingress))
    }

    /// Returns the Ingress with its current status; `None` if that is unchanged.
    fn with_current_status(
        &self,
        stored: &Ingress,
        claims: Claims,
        tls_problem: Option<&Problem>,
    ) -> Option<Ingress> {
        let mut ingress = stored.clone();
        let status = ingress.status.get_or_insert_default();
        let problem = describe_host_conflicts(&claims.refused);
        let (value, reason) =
            if problem.is_some() { ("False", "HostTaken") } else { ("True", "HostsGranted") };
        let message = problem.as_deref().unwrap_or_default();
        let desired = DesiredCondition { r#type: "HostsOwned", status: value, reason, message };
        let generation = stored.metadata.as_ref()?.generation;
        conditions::set(&mut status.conditions, desired, generation, self.clock.unix_millis());
        if self.terminates_tls(stored) {
            let (value, reason, message) = match tls_problem {
                Some(problem) => ("False", problem.reason, problem.message.as_str()),
                None => ("True", "Valid", ""),
            };
            let tls_condition =
                DesiredCondition { r#type: CERTIFICATES_VALID, status: value, reason, message };
            conditions::set(
                &mut status.conditions,
                tls_condition,
                generation,
                self.clock.unix_millis(),
            );
        } else {
            status.conditions.retain(|condition| condition.r#type != CERTIFICATES_VALID);
        }
        if let Some(settings) = &self.settings {
            let own_address = Some(self.load_balancer(settings));
            if settings.serves(stored) && !claims.granted.is_empty() {
                status.load_balancer = own_address;
            } else if status.load_balancer == own_address {
                // Any other address belongs to another Ingress controller.
                status.load_balancer = None;
            }
        }
        status.hosts = claims.granted.into_iter().collect();
        (ingress != *stored).then_some(ingress)
    }
}

fn is_reported(ingress: &Ingress, problem: &Problem) -> bool {
    let is_same = |condition: &Condition| {
        condition.r#type == CERTIFICATES_VALID && condition.message == problem.message
    };
    ingress.status.as_ref().is_some_and(|status| status.conditions.iter().any(is_same))
}

impl Controller for Ingresses {
    const NAME: &'static str = "ingresses";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        let records = view.list(Kind::Ingress, None);
        let (records, ingresses): (Vec<_>, Vec<_>) = records
            .filter_map(|record| Some((record, Ingress::from_object(&record.object)?)))
            .unzip();
        let has_tls = ingresses.iter().any(|ingress| self.terminates_tls(ingress));
        let kinds: &[Kind] =
            if has_tls { &[Kind::Ingress, Kind::Secret] } else { &[Kind::Ingress] };
        self.changes = self.leader.changes_after(kinds, view.revision());
        if !records.is_empty() && view.apply_version() < ApplyVersion::WITH_LARGE_OBJECTS {
            return Ok(NextRun::Within(RETRY_INTERVAL));
        }
        self.certificates.forget_stale(&view);
        let now = i64::try_from(self.clock.unix_seconds()).unwrap_or_default();
        let mut check = TlsCheck {
            view: &view,
            sealer: &self.sealer,
            certificates: &self.certificates,
            now,
            next_change: None,
        };
        let mut keys = Vec::new();
        let mut writes = Vec::new();
        for ((record, stored), claims) in
            records.iter().zip(&ingresses).zip(claim_hosts(&ingresses))
        {
            let spec = stored.spec.as_ref().filter(|_| self.terminates_tls(stored));
            let problem = spec.and_then(|spec| check.first_problem(&record.key.namespace, spec));
            if let Some(updated) = self.with_current_status(stored, claims, problem.as_ref()) {
                // Kubernetes has no conditions in an Ingress, so its clients see only the event.
                if let Some(Problem { reason, message }) =
                    problem.filter(|new| !is_reported(stored, new))
                {
                    let involved_object = reference(record);
                    self.events.record(NewEvent {
                        involved_object,
                        source: Self::NAME,
                        reason,
                        message,
                        event_type: EventType::Warning,
                    });
                }
                keys.push(&record.key);
                writes.push(Write::status(record, updated));
            }
        }
        let mut next = check.next_change.map_or(NextRun::OnChange, |time| {
            let seconds = (time - now).clamp(1, RECHECK_SECONDS_MAX);
            NextRun::Within(Duration::from_secs(seconds.unsigned_abs()))
        });
        for (outcome, key) in self.leader.write(writes).await?.iter().zip(keys) {
            // An Ingress that is too large for its status must not delay the others.
            if let Err(error) = was_written(outcome, key) {
                tracing::warn!(%error, "failed to update Ingress status");
                next = NextRun::Within(RETRY_INTERVAL);
            }
        }
        Ok(next)
    }

    async fn changed(&mut self) {
        tokio::time::sleep(PASS_INTERVAL).await;
        self.changes.next().await;
    }
}
