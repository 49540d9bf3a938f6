//! Network policies on this node: receives the rules from a server, stores them for the next agent,
//! and enforces them before a pod gets its network.

mod groups;
mod state;
mod table;

use std::{collections::BTreeSet, fs, io, path::Path, time::Duration};

use boss_proto::{ids::Uid, v1::NetworkRulesUpdate};

pub(super) use self::state::PolicyState;
use self::table::{Pod, Rules};
use super::{
    Networks,
    aliases::{self, Aliases},
    manager::{Assignment, NetworkManager},
    nftables::Table,
};

/// The file that stores [`PolicyState`] for the next agent. It exists while the cluster has
/// policies.
pub(super) const FILE: &str = "policies.json";
/// How long a new pod waits for its rules, which are sent together with the pod. After that, its
/// start is retried later.
const RULES_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of the policy stream, which decides whether a new pod must wait for its rules.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Source {
    /// No policy can exist, so pods need not wait.
    #[default]
    Absent,
    /// No server has sent rules to this agent yet, so pods must wait.
    Pending,
    /// Rules have been received; a pod waits until it is listed.
    Received,
}

/// The policy state that was last written.
#[derive(Default)]
pub(super) struct Enforced {
    table: Table,
    /// Pods whose DNS queries are not forwarded.
    without_dns: BTreeSet<Uid>,
    file: Vec<u8>,
    aliases: Option<Aliases>,
}

/// The policy state to write.
struct DesiredPolicies {
    rules: Rules,
    aliases: Aliases,
    without_dns: BTreeSet<Uid>,
    /// The contents of the state file; empty if there should be none.
    file: Vec<u8>,
}

/// The name of the nftables table.
pub(super) fn table_name(name: &str) -> String {
    format!("{name}_policies")
}

impl Enforced {
    pub(super) fn is_intact(&mut self, name: &str) -> bool {
        self.table.is_intact(&table_name(name))
    }
}

impl Networks {
    /// From now on, a pod gets no network until a server has sent its rules.
    pub fn require_policies(&self) {
        self.0.policy_source.send_if_modified(|source| {
            let was_absent = *source == Source::Absent;
            if was_absent {
                *source = Source::Pending;
            }
            was_absent
        });
    }

    /// Stops waiting for rules: a server is too old for network policies, so the cluster has none.
    pub fn disable_policies(&self) {
        self.0.policy_source.send_replace(Source::Absent);
    }

    /// Records an update from a server. `is_first` marks the first of its stream.
    /// [`Networks::run_policy_sync`] enforces it.
    pub fn update_policies(&self, update: NetworkRulesUpdate, is_first: bool, now_seconds: u64) {
        {
            let state = &mut *self.0.lock();
            let networks = state
                .assignments
                .iter()
                .map(|(uid, assignment_entry)| (uid.to_string(), assignment_entry.number));
            let context = state::Context {
                node: &self.0.settings.node,
                pod_networks: &|| networks.clone().collect(),
                now_seconds,
            };
            state.network_policies.apply(update, is_first, &context);
        }
        self.0.policy_source.send_replace(Source::Received);
        self.0.policies_changed.notify_one();
    }

    /// Enforces the received policies, batching updates that arrive quickly. Never resolves.
    pub async fn run_policy_sync(&self) {
        // A previous agent may have left rules.
        let mut was_idle = !self.0.dir.join(FILE).exists();
        loop {
            self.0.policies_changed.notified().await;
            let is_idle = self.0.lock().network_policies.is_idle();
            if !(is_idle && was_idle) {
                self.apply("the network policies", NetworkManager::enforce_policies).await;
            }
            was_idle = is_idle;
        }
    }

    /// Waits until the pod's rules are known, and returns whether they isolate it.
    pub(super) async fn wait_for_rules(&self, uid: &Uid) -> io::Result<bool> {
        let mut source = self.0.policy_source.subscribe();
        let received = source.wait_for(|source| match source {
            Source::Absent => true,
            Source::Pending => false,
            Source::Received => self.0.lock().network_policies.is_listed(uid.as_str()),
        });
        if tokio::time::timeout(RULES_TIMEOUT, received).await.is_err() {
            return Err(io::Error::other(
                "the pod's network policies have not been received from a server yet",
            ));
        }
        Ok(self.0.lock().network_policies.isolates(uid.as_str()))
    }

    /// Resolves when the network policies are in force for the labels that the pod received when it
    /// was claimed from a pool.
    pub async fn enforce_claim(&self, uid: &Uid) -> io::Result<()> {
        if self.0.lock().enforced_claims.contains(uid) {
            return Ok(());
        }
        let mut source = self.0.policy_source.subscribe();
        let received = source.wait_for(|source| {
            *source == Source::Absent || self.0.lock().network_policies.is_claimed(uid.as_str())
        });
        if tokio::time::timeout(RULES_TIMEOUT, received).await.is_err() {
            return Err(io::Error::other("the rules have not been received from a server yet"));
        }
        self.run_blocking(NetworkManager::enforce_policies).await?;
        let mut state = self.0.lock();
        if state.assignments.contains_key(uid) {
            state.enforced_claims.insert(uid.clone());
        }
        Ok(())
    }

    /// Enforces the rules of a pod that has a network, if it has any.
    pub(super) async fn isolate(&self, uid: &Uid, assignment: &Assignment) -> io::Result<()> {
        let has_rules = self.0.lock().network_policies.may_have_rules(uid.as_str());
        if has_rules || assignment.is_isolated {
            self.run_blocking(NetworkManager::enforce_policies).await?;
            // Its rules may have changed since it got the network.
            self.0.write_hosts(uid)?;
        }
        Ok(())
    }
}

impl NetworkManager {
    /// Writes the policy table and the state file. Does nothing on a node that has never had a
    /// rule. Blocks.
    pub(super) fn enforce_policies(&self) -> io::Result<()> {
        let mut applied = self.lock_applied();
        let enforced = &mut applied.policies;
        let Some(DesiredPolicies { rules, file, without_dns, aliases }) = self.policy_rules()?
        else {
            return Ok(());
        };
        let path = self.dir.join(FILE);
        let is_unused = file.is_empty() && rules.pods.is_empty();
        if is_unused && !path.exists() && !enforced.table.is_written() {
            return Ok(());
        }
        // Write the file first, so that the next agent does not mistake the table for an unused
        // one.
        if !file.is_empty() && file != enforced.file {
            save(&path, &file)?;
        }
        enforced.table.ensure(&table_name(&self.name()), rules.text(), String::new)?;
        if enforced.aliases.as_ref() != Some(&aliases) {
            save(&self.dir.join(aliases::FILE), &serde_json::to_vec(&aliases)?)?;
            enforced.aliases = Some(aliases);
        }
        for uid in without_dns.symmetric_difference(&enforced.without_dns) {
            self.write_hosts(uid)?;
        }
        if file.is_empty() && path.exists() {
            fs::remove_file(path)?;
        }
        (enforced.without_dns, enforced.file) = (without_dns, file);
        Ok(())
    }

    /// Computes the desired state; `None` before the host is set up.
    fn policy_rules(&self) -> io::Result<Option<DesiredPolicies>> {
        let state = self.lock();
        let Some(setup) = &state.setup else { return Ok(None) };
        let policies = &state.network_policies;
        let pods =
            state.assignments.iter().filter(|(_, assignment)| !assignment.request.only_for_dns);
        let local_pods = pods.clone().filter_map(|(uid, assignment)| {
            Some(groups::LocalPod {
                namespace: &assignment.request.policy.namespace,
                address: setup.range.pod(assignment.number).v4,
                rules: policies.rules_of(uid.as_str())?,
            })
        });
        let (address_groups, aliases) =
            groups::with_local_members(policies.groups(), &Vec::from_iter(local_pods));
        let pods = pods.filter_map(|(uid, assignment)| {
            let (ingress, egress) = policies.allow_lists(uid.as_str(), assignment.is_isolated);
            let blocked = policies.blocked_stale_nodes(uid.as_str(), assignment.number);
            let members = policies.rules_of(uid.as_str()).and_then(groups::allow_list);
            let has_rules =
                ingress.is_some() || egress.is_some() || members.is_some() || !blocked.is_empty();
            has_rules.then(|| Pod {
                addresses: setup.range.pod(assignment.number),
                ingress,
                egress,
                members,
                blocked,
            })
        });
        let rules = Rules {
            name: self.name(),
            dns: (setup.range.gateway().v4, setup.dns_port),
            pods: pods.collect(),
            groups: address_groups,
            static_addresses: aliases.static_addresses(),
            stale: policies.stale_addresses(),
        };
        // Without the file, the next agent would allow nothing to a pod that was isolated at its start.
        let is_needed = !policies.is_idle()
            || state.assignments.values().any(|assignment| assignment.is_isolated);
        let file = if is_needed { serde_json::to_vec(policies)? } else { Vec::new() };
        let without_dns =
            state.assignments.keys().filter(|uid| !policies.forwards_dns(uid.as_str()));
        Ok(Some(DesiredPolicies {
            rules,
            aliases,
            file,
            without_dns: without_dns.cloned().collect(),
        }))
    }
}

/// Replaces a file without syncing: it is only valid for this boot.
fn save(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("new");
    fs::write(&temporary, bytes)?;
    fs::rename(temporary, path)
}
