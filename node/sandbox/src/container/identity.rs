//! Resolves the user of a container's program, from the image or the pod, by name or ID. Its only
//! I/O is reading the image's `/etc/passwd` and `/etc/group`.

use std::io;

use serde::{Deserialize, Serialize};

use super::{Security, root_dir::RootDir};

/// The numeric user and groups of a container process.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The user ID.
    pub uid: u32,
    /// The primary group ID.
    pub gid: u32,
    /// The supplementary groups. They include `gid`, so that a setgid program cannot drop it.
    pub groups: Vec<u32>,
    /// The value of HOME, unless the pod or the image sets it.
    pub(crate) home: String,
}

impl Identity {
    /// Looks up `image_user`, unless `security` overrides it.
    pub(super) fn find(
        root_dir: &RootDir,
        image_user: &str,
        security: &Security,
    ) -> io::Result<Self> {
        Self::look_up(root_dir, |passwd, group| resolve(image_user, security, passwd, group))
    }

    /// Looks up the `user` that was requested for an exec.
    pub(super) fn find_for_exec(
        root_dir: &RootDir,
        user: &str,
        security: &Security,
    ) -> io::Result<Self> {
        Self::look_up(root_dir, |passwd, group| resolve_for_exec(user, security, passwd, group))
    }

    fn look_up(
        root_dir: &RootDir,
        resolve: impl FnOnce(&str, &str) -> Result<Self, Error>,
    ) -> io::Result<Self> {
        // A missing file means that the image defines no names.
        let passwd = root_dir.read("/etc/passwd").unwrap_or_default();
        let group = root_dir.read("/etc/group").unwrap_or_default();
        resolve(&passwd, &group)
            .map_err(|problem| io::Error::new(io::ErrorKind::InvalidInput, problem))
    }
}

/// The reason that a user cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Error {
    #[error("the image has no user {0:?}: see its /etc/passwd, or set securityContext.runAsUser")]
    NoUser(String),
    #[error("the image has no group {0:?}: see its /etc/group, or set securityContext.runAsGroup")]
    NoGroup(String),
    #[error(
        "securityContext.runAsNonRoot is set and the image runs as root: set securityContext.runAsUser"
    )]
    ImageRunsAsRoot,
    #[error("no user or group can have the number {}: choose another", u32::MAX)]
    ReservedId,
    #[error("the container has no user {0:?}: see its /etc/passwd and /etc/group")]
    NoExecUser(String),
    #[error("{0:?} is root, which the pod forbids: securityContext.runAsNonRoot")]
    ExecAsRoot(String),
}

struct Entry<'a> {
    name: &'a str,
    uid: u32,
    gid: u32,
    home: &'a str,
}

/// Resolves the user of an exec. It overrides the pod's user, but not the pod's `runAsNonRoot`.
fn resolve_for_exec(
    user: &str,
    security: &Security,
    passwd: &str,
    group: &str,
) -> Result<Identity, Error> {
    let overrides = Security {
        group: security.group.filter(|_| !user.contains(':')),
        groups: security.groups.clone(),
        ..Security::default()
    };
    let identity =
        resolve(user, &overrides, passwd, group).map_err(|_| Error::NoExecUser(user.to_owned()))?;
    if security.never_root && identity.uid == 0 {
        return Err(Error::ExecAsRoot(user.to_owned()));
    }
    Ok(identity)
}

fn resolve(
    image_user: &str,
    security: &Security,
    passwd: &str,
    group: &str,
) -> Result<Identity, Error> {
    let (user, named_group) = image_user.split_once(':').unwrap_or((image_user, ""));
    let number = security.user.map(|uid| uid.to_string());
    // The image's group applies only together with the image's user.
    let named_group = if number.is_some() { "" } else { named_group };
    let user = number.as_deref().unwrap_or(if user.is_empty() { "0" } else { user });
    let passwd_entry = users(passwd)
        .find(|entry| entry.name == user)
        .or_else(|| users(passwd).find(|entry| Ok(entry.uid) == user.parse()));
    let uid = match (&passwd_entry, user.parse()) {
        (Some(entry), _) => entry.uid,
        (None, Ok(uid)) => uid,
        (None, Err(_)) => {
            return Err(Error::NoUser(user.to_owned()));
        }
    };
    if security.never_root && uid == 0 {
        return Err(Error::ImageRunsAsRoot);
    }
    let gid = match (security.group, named_group) {
        (Some(gid), _) => gid,
        (None, "") => passwd_entry.as_ref().map_or(0, |entry| entry.gid),
        (None, name) => group_number(group, name).ok_or_else(|| Error::NoGroup(name.to_owned()))?,
    };
    let mut groups = security.groups.clone();
    if let Some(entry) = passwd_entry.as_ref().filter(|_| named_group.is_empty()) {
        groups.extend(supplementary_groups(group, entry.name));
    }
    groups.push(gid);
    groups.sort_unstable();
    groups.dedup();
    // The kernel treats this ID as "unchanged", which would leave the process root.
    if [uid, gid].iter().chain(&groups).any(|id| *id == u32::MAX) {
        return Err(Error::ReservedId);
    }
    let home = passwd_entry.map(|entry| entry.home).filter(|home| !home.is_empty()).unwrap_or("/");
    Ok(Identity { uid, gid, groups, home: home.to_owned() })
}

fn users(passwd: &str) -> impl Iterator<Item = Entry<'_>> {
    passwd.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split(':').collect();
        let &[name, _, uid, gid, _, home, ..] = &fields[..] else { return None };
        Some(Entry { name, uid: uid.parse().ok()?, gid: gid.parse().ok()?, home })
    })
}

/// Parses `/etc/group` into the name, ID and members of each group.
fn groups(group: &str) -> impl Iterator<Item = (&str, u32, &str)> {
    group.lines().filter_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        let number = fields.nth(1)?.parse().ok()?;
        Some((name, number, fields.next().unwrap_or_default()))
    })
}

fn group_number(group: &str, name: &str) -> Option<u32> {
    let gid =
        groups(group).find(|(group_name, ..)| *group_name == name).map(|(_, number, _)| number);
    gid.or_else(|| name.parse().ok())
}

fn supplementary_groups<'a>(group: &'a str, user: &'a str) -> impl Iterator<Item = u32> + 'a {
    groups(group)
        .filter(move |(.., members)| members.split(',').any(|member| member == user))
        .map(|(_, number, _)| number)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str =
        "root:x:0:0:root:/root:/bin/sh\nbroken\nweb:x:101:102::/srv/web:/bin/false\n";
    const GROUP: &str = "root:x:0:\nweb:x:102:\nlogs:x:7:web,root\nextra:x:8:other,web\n";

    fn check(user: &str, security: Security, expected: Result<(u32, u32, &[u32], &str), &str>) {
        match (resolve(user, &security, PASSWD, GROUP), expected) {
            (Err(problem), Err(expected_message)) => {
                assert!(problem.to_string().contains(expected_message), "{problem}")
            }
            (Ok(actual), Ok(expected)) => {
                assert_eq!(
                    (actual.uid, actual.gid, &*actual.groups, &*actual.home),
                    expected,
                    "{user}"
                )
            }
            (actual, expected) => panic!("{user}: {actual:?} instead of {expected:?}"),
        }
    }

    #[test]
    fn a_user_is_found_by_name_or_number_with_its_groups() {
        check("", Security::default(), Ok((0, 0, &[0, 7], "/root")));
        check("web", Security::default(), Ok((101, 102, &[7, 8, 102], "/srv/web")));
        check("101", Security::default(), Ok((101, 102, &[7, 8, 102], "/srv/web")));
        check("web:logs", Security::default(), Ok((101, 7, &[7], "/srv/web")));
        check("5000:6000", Security::default(), Ok((5000, 6000, &[6000], "/")));
        check("5000", Security::default(), Ok((5000, 0, &[0], "/")));
    }

    #[test]
    fn the_pods_settings_override_the_image() {
        let security = Security { user: Some(101), groups: vec![9, 7], ..Security::default() };
        check("root:logs", security, Ok((101, 102, &[7, 8, 9, 102], "/srv/web")));
        let security = Security { group: Some(55), ..Security::default() };
        check("web", security, Ok((101, 55, &[7, 8, 55], "/srv/web")));
    }

    #[test]
    fn unknown_users_and_forbidden_root_are_rejected_with_advice() {
        check("nobody-here", Security::default(), Err("no user \"nobody-here\""));
        check("web:nogroup", Security::default(), Err("no group \"nogroup\""));
        let never_root = || Security { never_root: true, ..Security::default() };
        check("", never_root(), Err("runAsNonRoot"));
        check("web", never_root(), Ok((101, 102, &[7, 8, 102], "/srv/web")));
        check("4294967295", never_root(), Err("the number 4294967295"));
        check("web:4294967295", never_root(), Err("the number 4294967295"));
    }

    #[test]
    fn exec_may_use_any_user_except_a_forbidden_root() {
        let pod =
            Security { user: Some(9), group: Some(5), never_root: true, ..Security::default() };
        let find = |user| {
            resolve_for_exec(user, &pod, PASSWD, GROUP).map(|identity| (identity.uid, identity.gid))
        };
        assert_eq!(find("web"), Ok((101, 5)));
        assert_eq!(find("web:logs"), Ok((101, 7)));
        for root in ["root", "0", "00", "0:7"] {
            assert!(find(root).unwrap_err().to_string().contains("runAsNonRoot"), "{root}");
        }
        assert!(find("nobody-here").unwrap_err().to_string().contains("/etc/passwd"));
    }
}
