//! Encrypts pod traffic between machines. A WireGuard link takes the place and the name of the VXLAN
//! link, so all other rules stay the same. A table of its own drops whatever would take another path.

mod guard;
mod tunnel;

use std::{fs, io};

use boss_base::files;
use boss_proto::v1::NetworkEncryption;
use curve25519_dalek::MontgomeryPoint;
use serde::{Deserialize, Serialize};

pub(super) use self::guard::table_name;
use self::tunnel::Tunnel;
use super::{
    Networks, Options, Peers, Problem, Range, host,
    manager::{NetworkManager, State},
    nftables::Table,
    overlay, rules,
    wireguard::{self, Device, Key},
};

/// The file from which the next agent gets the setting and the key. It exists while the table may.
pub(super) const FILE: &str = "encryption.json";
/// The time between attempts to load the kernel's module.
const PROBE_INTERVAL_SECONDS: u64 = 10;

/// The cluster's setting, and this node's keys.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Encryption {
    is_required: bool,
    /// The key that the other nodes know.
    active: Option<KeyPair>,
    /// A new key. It is used once it comes back in the peer table, which the other nodes receive at
    /// about the same time.
    #[serde(skip)]
    next: Option<KeyPair>,
    #[serde(skip)]
    probed_s: u64,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct KeyPair {
    private: Key,
    public: Key,
    created_s: u64,
}

/// What this agent has applied to the kernel and the file.
#[derive(Default)]
pub(super) struct Applied {
    guard: Table,
    saved: Vec<u8>,
    tunnel: Option<Tunnel>,
}

impl KeyPair {
    fn generate(created_s: u64) -> Self {
        let private: Key = rand::random();
        Self { private, public: MontgomeryPoint::mul_base_clamped(private).to_bytes(), created_s }
    }

    /// A key expires up to a quarter early, so that the nodes do not all rotate at once.
    fn is_expired(&self, lifetime_s: u64, now_s: u64) -> bool {
        let jitter_s = lifetime_s.saturating_mul(self.public[0].into()) / 1_024;
        now_s.abs_diff(self.created_s) >= lifetime_s - jitter_s
    }
}

impl Encryption {
    /// The UDP port to which other nodes send pod traffic.
    pub(super) fn overlay_port(&self) -> u16 {
        if self.is_required { wireguard::PORT } else { overlay::PORT }
    }

    /// Follows the setting and the published key. Returns whether the kernel needs an update.
    fn update(&mut self, is_required: bool, published: &[u8]) -> bool {
        if is_required != self.is_required {
            *self = Self { is_required, ..Self::default() };
            return true;
        }
        let confirmed = self.next.take_if(|next| next.public[..] == *published);
        self.active = confirmed.or(self.active);
        confirmed.is_some()
    }

    fn needs_key(&self, lifetime_s: u64, now_s: u64) -> bool {
        self.next.is_none()
            && now_s.abs_diff(self.probed_s) >= PROBE_INTERVAL_SECONDS
            && self.active.is_none_or(|key| key.is_expired(lifetime_s, now_s))
    }
}

impl Networks {
    /// Applies the cluster's setting, and replaces the key if it has expired. `published` is this
    /// node's key in the peer table.
    pub async fn set_encryption(
        &self,
        setting: Option<NetworkEncryption>,
        published: &[u8],
        now_s: u64,
    ) {
        let has_changed = self.0.lock().encryption.update(setting.is_some(), published);
        if has_changed {
            self.0.report(Problem::WireGuardUnavailable, None);
            self.0.status_changed.send_replace(());
            let change = |shared: &NetworkManager| shared.enforce().and(shared.apply_routes());
            self.apply("the encryption of pod traffic", change).await;
        }
        let needs_key = setting.is_some_and(|setting| {
            self.0.lock().encryption.needs_key(setting.key_lifetime_seconds, now_s)
        });
        if needs_key && self.0.settings.options.nat {
            self.generate_key(now_s).await;
        }
    }

    async fn generate_key(&self, now_s: u64) {
        self.0.lock().encryption.probed_s = now_s;
        let probed = self.run_blocking(|shared| Device::open(&shared.name()).map(drop)).await;
        if probed.is_ok() {
            self.0.lock().encryption.next = Some(KeyPair::generate(now_s));
            self.0.status_changed.send_replace(());
        }
        let message = probed.err().map(|error| {
            format!(
                "pod traffic to and from other machines is dropped, because it must be encrypted and the kernel has no \
                 WireGuard ({}): run `modprobe wireguard`, or use Linux 5.6 or later",
                error.kind()
            )
        });
        self.0.report(Problem::WireGuardUnavailable, message);
    }

    /// The key to publish in the Node object; empty if there is none.
    #[must_use]
    pub fn wireguard_public_key(&self) -> Vec<u8> {
        let state = self.0.lock();
        let key = state.encryption.next.or(state.encryption.active);
        key.map(|key| key.public.to_vec()).unwrap_or_default()
    }
}

impl State {
    /// The desired configuration of the WireGuard link; `None` if pod traffic is not encrypted.
    pub(super) fn tunnel(&self) -> Option<Tunnel> {
        self.encryption.is_required.then(|| Tunnel {
            private_key: self.encryption.active.map(|key| key.private),
            peers: self.others.with_keys(),
        })
    }
}

impl NetworkManager {
    /// Installs or removes the table that drops unencrypted pod traffic. Blocks.
    pub(super) fn enforce_encryption(
        &self,
        applied: &mut Applied,
        range: Range,
        others: &Peers,
    ) -> io::Result<()> {
        let (path, table) = (self.dir.join(FILE), table_name(&self.name()));
        let (is_required, text) = {
            let state = self.lock();
            (state.encryption.is_required, serde_json::to_vec(&state.encryption)?)
        };
        if is_required {
            if text != applied.saved {
                files::write_atomic(&path, &text, files::PRIVATE)?;
                applied.saved = text;
            }
            applied.guard.ensure(&table, guard::script(&table, range, others), String::new)?;
        } else if path.exists() {
            host::load_ruleset(&rules::removal_script(&table))?;
            *applied = Applied::default();
            fs::remove_file(path)?;
        }
        Ok(())
    }

    /// Whether the WireGuard link has the current keys.
    pub(super) fn is_tunnel_current(&self) -> bool {
        let desired = self.lock().tunnel();
        self.lock_applied().encryption.tunnel == desired
    }
}

impl Applied {
    /// Whether the kernel still has the table as it was written.
    pub(super) fn is_intact(&mut self, name: &str) -> bool {
        self.guard.is_intact(&table_name(name))
    }

    /// Creates, updates or repairs the WireGuard link. Blocks.
    pub(super) fn reconcile(
        &mut self,
        node: (&str, Range, &Options),
        tunnel: Tunnel,
    ) -> io::Result<()> {
        tunnel.reconcile(node, self.tunnel.take().unwrap_or_default())?;
        self.tunnel = Some(tunnel);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_used_once_it_is_published_and_replaced_within_its_lifetime() {
        let mut state = Encryption::default();
        assert!(state.update(true, &[]) && state.needs_key(100, 1_000));
        let key = KeyPair::generate(1_000);
        state.next = Some(key);
        assert!(!state.update(true, &[7; 32]) && state.active.is_none());
        assert!(!state.needs_key(100, 5_000), "an unpublished key is not replaced");
        assert!(state.update(true, &key.public) && state.active.is_some());
        assert!(!state.needs_key(100, 1_074) && state.needs_key(100, 1_100));
        assert!(state.update(false, &key.public) && state.active.is_none());
    }
}
