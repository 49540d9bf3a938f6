//! What the manual promises about the objects of one run. Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

/// The number of sandboxes that can exist at once.
pub(super) const SLOTS: usize = 4;
/// The namespaces of the two tenants.
pub(super) const TENANTS: [&str; 2] = ["team-a", "team-b"];
/// Where sandboxes write to their root file system.
pub(super) const ROOT: &str = "/work";
/// The mount point of a sandbox's claim.
pub(super) const CLAIM: &str = "/data";
/// The mount point of a sandbox's tmpfs.
pub(super) const TMPFS: &str = "/scratch";

/// The token that was last written to each path.
pub(super) type Files = BTreeMap<String, String>;
/// An object's namespace and name.
pub(super) type Key = (&'static str, String);

/// The tenant of a slot. The second tenant has only the last one.
pub(super) fn tenant(slot: usize) -> &'static str {
    TENANTS[usize::from(slot == SLOTS - 1)]
}

/// The expected state of the cluster.
#[derive(Debug, Clone, Default)]
pub(super) struct Model {
    pub(super) sandboxes: BTreeMap<usize, Sandbox>,
    pub(super) claims: BTreeMap<Key, Claim>,
    pub(super) pod_snapshots: BTreeMap<Key, PodSnapshot>,
    pub(super) volume_snapshots: BTreeMap<Key, Files>,
    /// The arguments of `volume restore`, and the files, of the last deleted claim of each name.
    pub(super) trash: BTreeMap<Key, (String, Files)>,
    /// The tenants whose Secret is deleted.
    pub(super) deleted_secrets: BTreeSet<&'static str>,
    /// The tenants that have a quota.
    pub(super) quotas: BTreeSet<&'static str>,
    /// The admission webhook of each tenant.
    pub(super) webhooks: BTreeMap<&'static str, Webhook>,
    pub(super) has_microvms: bool,
    pub(super) is_disk_filled: bool,
    pub(super) is_bucket_throttled: bool,
    pub(super) has_lost_node: bool,
    pub(super) was_restored: bool,
    /// The versions of the image that were imported after the first.
    pub(super) image_versions: Vec<usize>,
    /// The objects of the last backup of the cluster.
    pub(super) backup: Option<Versions>,
}

/// The state of the pods and claims that a restore of the cluster can roll back.
#[derive(Debug, Clone, Default)]
pub(super) struct Versions {
    /// The uid and generation of each pod.
    pub(super) pods: BTreeMap<Key, (String, u32)>,
    /// The uid and node of each claim.
    pub(super) claims: BTreeMap<Key, (String, String)>,
}

/// The behavior of an admission webhook for new pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Webhook {
    AddVolume,
    AppendSidecar,
    PrependSidecar,
    Deny,
}

/// The API through which a sandbox was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Origin {
    #[default]
    Boss,
    Docker,
    E2b,
    /// A fork of an E2B sandbox, whose main process is not the counter either.
    E2bCopy,
}

impl Origin {
    /// Whether the main process is the image's counter. E2B's API replaces the command.
    pub(super) fn runs_counter(self) -> bool {
        matches!(self, Self::Boss | Self::Docker)
    }
}

/// The run state of a sandbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum State {
    #[default]
    Running,
    Suspended,
    Hibernated,
    Stopped,
}

/// The expected state of a sandbox.
#[derive(Debug, Clone, Default)]
pub(super) struct Sandbox {
    pub(super) name: String,
    pub(super) origin: Origin,
    pub(super) is_microvm: bool,
    /// The sandbox ID, which stays when a move or a restore replaces the pod.
    pub(super) id: String,
    pub(super) node: String,
    pub(super) state: State,
    pub(super) contents: Contents,
    pub(super) claim: Option<String>,
    pub(super) has_tmpfs: bool,
    pub(super) uses_secret: bool,
    pub(super) restarts: bool,
    /// The PodSnapshot or the built image that its pod was created from.
    pub(super) base: Option<String>,
    pub(super) is_base_deleted: bool,
    /// With a snapshot schedule: the files that have not changed since its last snapshot.
    pub(super) scheduled: Option<Files>,
}

/// A sandbox's processes, and its files outside of claims.
#[derive(Debug, Clone, Default)]
pub(super) struct Contents {
    pub(super) files: Files,
    /// Whether a loss was reported, after which there may be more than `files`.
    pub(super) is_partial: bool,
    /// The last answer of each program, or `None` if the container has just started.
    pub(super) programs: Option<BTreeMap<String, Answer>>,
    /// Whether the processes were restored from a checkpoint, which may end their timed waits.
    pub(super) was_restored: bool,
    /// Whether the tmpfs has files of an earlier container, whose cgroup they still count toward.
    pub(super) has_inherited_memory: bool,
    /// Whether the owner was told that inode numbers have changed.
    pub(super) was_warned_of_inodes: bool,
}

/// The expected state of a PersistentVolumeClaim.
#[derive(Debug, Clone, Default)]
pub(super) struct Claim {
    pub(super) files: Files,
    /// With a snapshot schedule: the files that have not changed since its last snapshot.
    pub(super) scheduled: Option<Files>,
}

/// The expected contents of a PodSnapshot.
#[derive(Debug, Clone)]
pub(super) struct PodSnapshot {
    /// The ID of the sandbox that it was taken of.
    pub(super) source: String,
    /// Whether it is of a container whose command is the counter.
    pub(super) has_command: bool,
    pub(super) contents: Contents,
}

/// What a program says about itself.
#[derive(Debug, Clone, Default, Deserialize, PartialEq, Eq)]
pub(super) struct Answer {
    /// A random value from the start of the process.
    pub(super) token: String,
    /// The number of times that it has answered.
    pub(super) count: u64,
    pub(super) problem: String,
}

impl Model {
    /// Whether the slot has a sandbox in one of these states.
    pub(super) fn is_in(&self, slot: usize, states: &[State]) -> bool {
        self.sandboxes.get(&slot).is_some_and(|sandbox| states.contains(&sandbox.state))
    }

    pub(super) fn is_running(&self, slot: usize) -> bool {
        self.is_in(slot, &[State::Running])
    }

    pub(super) fn exists(&self, slot: usize) -> bool {
        self.sandboxes.contains_key(&slot)
    }

    pub(super) fn is_free(&self, slot: usize) -> bool {
        !self.exists(slot)
    }

    /// Whether the slot's sandbox has all that a new container of it needs.
    pub(super) fn can_start(&self, slot: usize) -> bool {
        self.sandboxes.get(&slot).is_some_and(|sandbox| {
            !(sandbox.uses_secret && self.deleted_secrets.contains(tenant(slot)))
        })
    }

    /// Whether nothing stands in the way of a new pod of the slot's tenant.
    pub(super) fn is_unrestricted(&self, slot: usize) -> bool {
        let tenant = tenant(slot);
        !self.quotas.contains(tenant) && !self.webhooks.contains_key(tenant) && !self.is_disk_filled
    }

    /// A free slot of the same tenant.
    pub(super) fn free_slot_beside(&self, slot: usize) -> Option<usize> {
        (0..SLOTS).find(|other| self.is_free(*other) && tenant(*other) == tenant(slot))
    }

    /// The claim that the slot's sandbox mounts.
    pub(super) fn claim_of(&self, slot: usize) -> Option<Key> {
        Some((tenant(slot), self.sandboxes.get(&slot)?.claim.clone()?))
    }

    /// The slots whose sandboxes mount a claim.
    pub(super) fn users_of(&self, claim: &Key) -> Vec<usize> {
        (0..SLOTS).filter(|slot| self.claim_of(*slot).as_ref() == Some(claim)).collect()
    }

    /// A claim of the slot's tenant that no sandbox mounts.
    pub(super) fn unused_claim(&self, slot: usize) -> Option<Key> {
        let mut claims = self.claims.keys();
        claims.find(|claim| claim.0 == tenant(slot) && self.users_of(claim).is_empty()).cloned()
    }

    /// Records a write, or a deletion if there is no token.
    pub(super) fn set_file(&mut self, slot: usize, path: &str, token: Option<String>) {
        let claim = self.claim_of(slot).filter(|_| path.starts_with(CLAIM));
        let (files, scheduled) = match claim.and_then(|claim| self.claims.get_mut(&claim)) {
            Some(claim) => (&mut claim.files, &mut claim.scheduled),
            None => {
                let sandbox = self.sandboxes.get_mut(&slot).expect("the sandbox exists");
                (&mut sandbox.contents.files, &mut sandbox.scheduled)
            }
        };
        scheduled.iter_mut().for_each(|saved| drop(saved.remove(path)));
        match token {
            Some(token) => files.insert(path.to_owned(), token),
            None => files.remove(path),
        };
    }

    /// All files that the slot's sandbox must see.
    pub(super) fn files_of(&self, slot: usize) -> Files {
        let mut files = self.sandboxes[&slot].contents.files.clone();
        let claim = self.claim_of(slot).and_then(|claim| self.claims.get(&claim));
        files.extend(claim.iter().flat_map(|claim| claim.files.clone()));
        files
    }
}

impl Sandbox {
    /// What a snapshot or a fork gets if it does not ask for memory. That of a microVM always has it.
    pub(super) fn default_copy(&self) -> Contents {
        if self.is_microvm {
            Contents { was_restored: true, ..self.contents.clone() }
        } else {
            self.contents.without_memory()
        }
    }
}

impl Contents {
    /// What a new container gets from these contents without their memory.
    pub(super) fn without_memory(&self) -> Self {
        let mut files = self.files.clone();
        files.retain(|path, _| path.starts_with(ROOT));
        Self { files, is_partial: self.is_partial, ..Self::default() }
    }

    /// Whether a program runs.
    pub(super) fn runs(&self, program: &str) -> bool {
        self.programs.as_ref().is_some_and(|programs| programs.contains_key(program))
    }
}
