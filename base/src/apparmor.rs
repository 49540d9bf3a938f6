//! Finds out whether the kernel has the AppArmor profile of containers.

use std::{fs, io};

/// The name of the profile.
pub const PROFILE: &str = "boss-default";

/// Returns whether [`PROFILE`] is loaded. Fails without AppArmor, without root, and in a container
/// that has no access to the kernel's profiles.
pub fn is_loaded() -> io::Result<bool> {
    let profiles = fs::read("/sys/kernel/security/apparmor/profiles")?;
    let is_default = |line: &str| line.rsplit_once(" (").is_some_and(|(name, _)| name == PROFILE);
    Ok(String::from_utf8_lossy(&profiles).lines().any(is_default))
}
