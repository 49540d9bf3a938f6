//! Gives the programs of a container their AppArmor profile.

use std::{fs, io};

use boss_base::apparmor::PROFILE;

use super::{Context, RootFs};

/// Makes the next `exec` of this process enter the container's profile. Call it while `/proc` is
/// still the host's, because a volume can replace the container's.
pub(crate) fn enter_on_exec(root: &RootFs) -> io::Result<()> {
    if !root.has_apparmor_profile {
        return Ok(());
    }
    match fs::write("/proc/thread-self/attr/apparmor/exec", format!("exec {PROFILE}")) {
        // The host has unloaded the profile, which also left the running programs unconfined.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.context(format_args!("enter the AppArmor profile {PROFILE}")),
    }
}
