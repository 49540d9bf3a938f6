//! The cluster's setting for the encryption of pod traffic, which is in the annotations of the
//! system namespace. An older agent would send pod traffic in the clear, so the setting and such
//! agents exclude each other. Pure.

use std::time::Duration;

use boss_proto::{
    features::Feature,
    intent::NetworkMode,
    key::Key,
    kind::Kind,
    v1::{Namespace, NetworkEncryption, Node},
};
use boss_raft_state::{ApplyVersion, View};
use boss_server_access::error::Refusal;
use boss_server_objects::SYSTEM_NAMESPACE;

use super::{AdmissionContext, Report};

const MODE: &str = "boss.dev/network-encryption";
const WIREGUARD: &str = "wireguard";
const KEY_LIFETIME: &str = "boss.dev/network-key-lifetime";
const KEY_LIFETIME_DEFAULT: Duration = Duration::from_secs(24 * 3_600);
const KEY_LIFETIME_MIN: Duration = Duration::from_secs(30);
const KEY_BYTES: usize = 32;
/// The refusal that an older agent logs.
pub const AGENT_TOO_OLD: &str =
    "the cluster encrypts pod traffic, which this agent does not support: upgrade boss-node";

/// Returns the setting; `None` if pod traffic is not encrypted.
pub fn setting(view: &View) -> Option<NetworkEncryption> {
    let namespace = view.get(&Key::cluster(Kind::Namespace, SYSTEM_NAMESPACE))?;
    let annotations = &namespace.metadata().annotations;
    let is_supported = view.apply_version() >= ApplyVersion::WITH_EXTENSIONS;
    let lifetime = annotations.get(KEY_LIFETIME).and_then(|text| parse_lifetime(text));
    let key_lifetime_seconds = lifetime.unwrap_or(KEY_LIFETIME_DEFAULT).as_secs();
    (is_supported && annotations.get(MODE)? == WIREGUARD)
        .then_some(NetworkEncryption { key_lifetime_seconds })
}

impl AdmissionContext<'_> {
    /// Validates the annotations that change.
    pub(super) fn check_encryption_setting(
        &self,
        key: &Key,
        old: Option<&Namespace>,
        new: &Namespace,
        report: &mut Report,
    ) {
        for name in [MODE, KEY_LIFETIME] {
            let read =
                |namespace: &Namespace| namespace.metadata.as_ref()?.annotations.get(name).cloned();
            let Some(value) = read(new).filter(|_| read(new) != old.and_then(read)) else {
                continue;
            };
            let field = format!("metadata.annotations[{name:?}]");
            if key.name != SYSTEM_NAMESPACE {
                let hint = format!("set it on the namespace {SYSTEM_NAMESPACE}");
                report.add(field, "applies to the whole cluster", hint);
            } else if self.view.apply_version() < ApplyVersion::WITH_EXTENSIONS {
                report.add(field, "needs apply version 11", "finish the upgrade of the servers");
            } else if name == MODE {
                self.check_encryption_mode(field, &value, report);
            } else if parse_lifetime(&value).is_none() {
                report.add(field, "is not a duration of at least 30s", "use one like 12h");
            }
        }
    }

    fn check_encryption_mode(&self, field: String, mode: &str, report: &mut Report) {
        let mut nodes = self.view.list(Kind::Node, None);
        if mode != WIREGUARD {
            report.add(field, "must be wireguard", "remove the annotation to turn encryption off");
        } else if let Some(old) = nodes.find(|record| record.node().is_some_and(ignores_setting)) {
            let problem = format!("is not supported by the agent of node {}", old.key.name);
            report.add(field, problem, "upgrade the agent, or delete the node");
        }
    }

    /// Keeps an older agent from registering, and a node from taking over the tunnels of another.
    pub(super) fn check_node_encryption(
        &self,
        old: Option<&Node>,
        node: &Node,
        report: &mut Report,
    ) -> Result<(), Refusal> {
        if self.identity.node().is_some() && ignores_setting(node) && setting(self.view).is_some() {
            return Err(Refusal::Forbidden { reason: AGENT_TOO_OLD.to_owned() });
        }
        let key = public_key(node);
        if key.is_empty() || old.map(public_key) == Some(key) {
            return Ok(());
        }
        let mut nodes = self.view.list(Kind::Node, None).filter_map(|record| record.node());
        if key.len() != KEY_BYTES || nodes.any(|other| public_key(other) == key) {
            report.add("status.wireguardPublicKey", "must be 32 bytes that no other node uses", "");
        }
        Ok(())
    }
}

fn parse_lifetime(text: &str) -> Option<Duration> {
    humantime::parse_duration(text).ok().filter(|lifetime| *lifetime >= KEY_LIFETIME_MIN)
}

fn public_key(node: &Node) -> &[u8] {
    node.status.as_ref().map(|status| &status.wireguard_public_key[..]).unwrap_or_default()
}

/// Whether the node gives pods networks, and its agent does not know the setting.
fn ignores_setting(node: &Node) -> bool {
    let capabilities = node.status.iter().flat_map(|status| &status.runtime_capabilities);
    capabilities.flat_map(|capability| &capability.providers).any(|provider| {
        provider.network_modes.iter().any(|mode| mode == NetworkMode::Nat.as_str())
            && !Feature::NetworkEncryption.is_offered_by(provider)
    })
}
