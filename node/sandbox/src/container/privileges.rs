//! The privileges of a container's program: capabilities, `no_new_privs` and the seccomp filter.
//! They are applied in the container, between fork and exec.

use std::io;

use nix::libc::sock_filter;
use rustix::{
    io::Errno,
    process::{Gid, Uid},
    thread::{
        CapabilitySet, CapabilitySets, capabilities, remove_capability_from_bounding_set,
        set_capabilities, set_keep_capabilities, set_no_new_privs, set_thread_groups,
        set_thread_res_gid, set_thread_res_uid,
    },
};

use super::{Container, Context, Identity, Network, Seccomp, Security, seccomp};

/// The default capabilities of container runtimes.
const DEFAULT_CAPABILITIES: CapabilitySet = CapabilitySet::CHOWN
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::FSETID)
    .union(CapabilitySet::FOWNER)
    .union(CapabilitySet::MKNOD)
    .union(CapabilitySet::NET_RAW)
    .union(CapabilitySet::SETGID)
    .union(CapabilitySet::SETUID)
    .union(CapabilitySet::SETFCAP)
    .union(CapabilitySet::SETPCAP)
    .union(CapabilitySet::NET_BIND_SERVICE)
    .union(CapabilitySet::SYS_CHROOT)
    .union(CapabilitySet::KILL)
    .union(CapabilitySet::AUDIT_WRITE);

/// An upper bound on the number of capabilities in any kernel.
const CAPABILITIES_MAX: u32 = 64;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "securityContext.capabilities: {0:?} is not a capability; use a name from capabilities(7) without CAP_, or ALL"
)]
struct UnknownCapability(String);

/// The privileges of a program.
pub(crate) struct Privileges {
    capabilities: CapabilitySet,
    no_new_privileges: bool,
    filter: Option<Vec<sock_filter>>,
    localhost_filter: Option<Vec<sock_filter>>,
}

impl Privileges {
    pub(crate) fn new(security: &Security) -> io::Result<Self> {
        let capabilities = granted_capabilities(security)?;
        let filter = match security.seccomp {
            Seccomp::Default if !security.privileged => Some(seccomp::filter(capabilities)),
            Seccomp::Default | Seccomp::Unconfined => None,
        };
        Ok(Self {
            capabilities,
            no_new_privileges: security.no_new_privileges,
            filter,
            localhost_filter: None,
        })
    }

    /// Lets root read, write and give away every file, whatever the container has dropped.
    pub(crate) fn with_file_access(mut self) -> Self {
        self.capabilities |=
            CapabilitySet::CHOWN | CapabilitySet::DAC_OVERRIDE | CapabilitySet::FOWNER;
        self
    }

    /// Also includes the container's named seccomp profile. The process must call
    /// [`Self::install_localhost_profile`] between [`Self::apply`] and `exec`.
    pub(crate) fn for_program(container: &Container) -> io::Result<Self> {
        let security = &container.security;
        let mut privileges = Self::new(security)?;
        // CRIU cannot save a Multipath TCP socket. In other networks, a sysctl disables them.
        if container.network == Network::Host {
            privileges.filter = privileges.filter.map(seccomp::without_multipath_tcp);
        }
        let localhost_filter =
            security.localhost_profile.as_ref().map(|profile| profile.filter.instructions());
        Ok(Self { localhost_filter, ..privileges })
    }

    /// Installs the named profile. This is the last step before `exec`, so that a profile can
    /// neither break nor disable the steps that drop privileges.
    pub(crate) fn install_localhost_profile(&self) -> io::Result<()> {
        let Some(filter) = &self.localhost_filter else { return Ok(()) };
        let install = || seccomp::install(filter).context("install the seccomp profile");
        if self.no_new_privileges {
            return install();
        }
        let sets = capabilities(None)?;
        set_capabilities(None, CapabilitySets { effective: sets.permitted, ..sets })?;
        install()?;
        set_capabilities(None, CapabilitySets { permitted: sets.effective, ..sets })
            .context("call capset, which the seccomp profile must allow")
    }

    /// Permanently switches this process to `identity` with these privileges.
    pub(crate) fn apply(&self, identity: &Identity) -> io::Result<()> {
        if self.no_new_privileges {
            set_no_new_privs(true)?;
        }
        // Without no_new_privs, installing the filter needs capabilities that are about to be
        // dropped. The filter allows all calls below.
        if let Some(filter) = &self.filter {
            seccomp::install(filter).context("install the seccomp filter")?;
        }
        let permitted = capabilities(None)?.permitted;
        let granted = self.capabilities.intersection(permitted);
        for number in 0..CAPABILITIES_MAX {
            let capability = CapabilitySet::from_bits_retain(1 << number);
            if !granted.contains(capability)
                && remove_capability_from_bounding_set(capability).is_err()
            {
                break;
            }
        }
        let groups: Vec<Gid> = identity.groups.iter().map(|gid| Gid::from_raw(*gid)).collect();
        let uid = Uid::from_raw(identity.uid);
        let gid = Gid::from_raw(identity.gid);
        match set_thread_groups(&groups) {
            // A user namespace with a single ID forbids setgroups, and groups have no effect in it.
            // Tolerate that for root, which has many groups in Alpine images.
            Err(Errno::PERM) if groups == [gid] || identity.uid == 0 => {}
            Err(Errno::PERM) => return Err(explain_unmapped_id(Errno::INVAL)),
            result => result.context("set the program's groups")?,
        }
        set_thread_res_gid(gid, gid, gid)
            .map_err(explain_unmapped_id)
            .context(format_args!("become group {}", identity.gid))?;
        // Installing the named profile needs this capability. Until then it is not effective.
        let mut retained = CapabilitySet::empty();
        if self.localhost_filter.is_some() && !self.no_new_privileges {
            retained = CapabilitySet::SYS_ADMIN;
            set_keep_capabilities(true)?;
        }
        set_thread_res_uid(uid, uid, uid)
            .map_err(explain_unmapped_id)
            .context(format_args!("become user {}", identity.uid))?;
        let none = CapabilitySet::empty();
        let effective_set = if identity.uid == 0 { granted } else { none };
        Ok(set_capabilities(
            None,
            CapabilitySets {
                effective: effective_set,
                permitted: effective_set | retained,
                inheritable: none,
            },
        )?)
    }
}

/// Explains `EINVAL`, which the kernel returns for an ID that is not mapped in the user namespace.
fn explain_unmapped_id(error: Errno) -> io::Error {
    match error {
        Errno::INVAL => io::Error::new(
            io::ErrorKind::PermissionDenied,
            "a rootless agent can run containers only as root, unless its user has ranges in /etc/subuid and /etc/subgid and the package uidmap is installed: set these up, run the agent as root, or set securityContext.runAsUser to 0",
        ),
        other => other.into(),
    }
}

/// Returns the capabilities that `security` grants.
pub(super) fn granted_capabilities(security: &Security) -> io::Result<CapabilitySet> {
    resolve_capabilities(security)
        .map_err(|problem| io::Error::new(io::ErrorKind::InvalidInput, problem))
}

fn resolve_capabilities(security: &Security) -> Result<CapabilitySet, UnknownCapability> {
    if security.privileged {
        return Ok(CapabilitySet::all());
    }
    let read = |names: &[String]| {
        names.iter().try_fold(CapabilitySet::empty(), |set, name| {
            Ok::<_, UnknownCapability>(set | parse(name)?)
        })
    };
    let added = read(&security.add_capabilities)?;
    let dropped = read(&security.drop_capabilities)?;
    // `drop: [ALL]` with `add: [X]` means X alone.
    let base = DEFAULT_CAPABILITIES.difference(dropped);
    Ok(base
        | added.difference(if dropped == CapabilitySet::all() {
            CapabilitySet::empty()
        } else {
            dropped
        }))
}

fn parse(name: &str) -> Result<CapabilitySet, UnknownCapability> {
    let upper = name.to_ascii_uppercase();
    let short = upper.strip_prefix("CAP_").unwrap_or(&upper);
    match short {
        "ALL" => Ok(CapabilitySet::all()),
        _ => CapabilitySet::from_name(short).ok_or_else(|| UnknownCapability(name.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(add: &[&str], drop: &[&str], expected: CapabilitySet) {
        let to_strings = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let security = Security {
            add_capabilities: to_strings(add),
            drop_capabilities: to_strings(drop),
            ..Security::default()
        };
        assert_eq!(resolve_capabilities(&security), Ok(expected), "{add:?} {drop:?}");
    }

    #[test]
    fn capabilities_are_the_defaults_plus_added_minus_dropped() {
        check(&[], &[], DEFAULT_CAPABILITIES);
        check(
            &["NET_ADMIN", "cap_sys_time"],
            &["KILL"],
            (DEFAULT_CAPABILITIES | CapabilitySet::NET_ADMIN | CapabilitySet::SYS_TIME)
                .difference(CapabilitySet::KILL),
        );
        check(&["NET_BIND_SERVICE"], &["ALL"], CapabilitySet::NET_BIND_SERVICE);
        check(&["ALL"], &["SYS_ADMIN"], CapabilitySet::all().difference(CapabilitySet::SYS_ADMIN));
        check(&["ALL"], &[], CapabilitySet::all());
    }

    #[test]
    fn an_unknown_capability_is_refused_by_name() {
        let security = Security { add_capabilities: vec!["FLY".to_owned()], ..Security::default() };
        assert!(resolve_capabilities(&security).unwrap_err().to_string().contains("\"FLY\""));
    }
}
