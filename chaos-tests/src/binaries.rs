//! Locates the binaries under test. Never builds them.

use std::{env, path::PathBuf};

/// A binary was not found.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{program} is not built (looked in {}): run `cargo build --workspace --bins` with the same profile and CARGO_TARGET_DIR first, or `make bugs` for those with bugs", .dirs.iter().map(|dir| dir.display().to_string()).collect::<Vec<_>>().join(", "))]
pub struct NotBuilt {
    program: &'static str,
    dirs: Vec<PathBuf>,
}

/// The path of `boss-server`, `boss-node`, `bossctl` or a harness binary, built with the same
/// profile as this one.
pub fn find(program: &'static str) -> Result<PathBuf, NotBuilt> {
    find_with(env::var_os(DIR_VARIABLE).map(PathBuf::from), program)
}

fn find_with(configured: Option<PathBuf>, program: &'static str) -> Result<PathBuf, NotBuilt> {
    // With a wrong directory, the tests would otherwise pass on this build instead.
    if ["boss-server", "boss-node", "boss-guest", "bossctl"].contains(&program)
        && let Some(path) = find_in(configured.clone(), program)?
    {
        return Ok(path);
    }
    let dirs: Vec<_> = configured.into_iter().chain(search_dirs()).collect();
    let found = dirs.iter().map(|dir| dir.join(program)).find(|path| path.is_file());
    found.ok_or(NotBuilt { program, dirs })
}

/// The path of `boss-wasm`: beside `boss-node`, as in the packages, or else where `make test` builds
/// it. Without it, reports the test as skipped and returns `None`.
#[must_use]
pub fn find_wasm() -> Option<PathBuf> {
    let beside_node = find("boss-node").ok().map(|node| node.with_file_name("boss-wasm"));
    let program =
        beside_node.filter(|path| path.is_file()).or_else(|| locate_tool("wasm/debug/boss-wasm"));
    if program.is_none() {
        boss_base::skip::missing("boss-wasm, which `make test` builds");
    }
    program
}

/// The path of a binary with deliberate bugs. `make bugs` puts them next to the profile
/// directories.
pub fn find_with_bugs(program: &'static str) -> Result<PathBuf, NotBuilt> {
    let dirs = vec![profile_dir().with_file_name("bugs")];
    let found = dirs.iter().map(|dir| dir.join(program)).find(|path| path.is_file());
    found.ok_or(NotBuilt { program, dirs })
}

/// The path of a tool that `make test` installed in the target directory.
#[must_use]
pub fn find_tool(path: &str) -> PathBuf {
    locate_tool(path)
        .unwrap_or_else(|| panic!("{path} not found in the target directory: run `.ci/install`"))
}

/// Whether [`find_tool`] would find it.
#[must_use]
pub fn has_tool(path: &str) -> bool {
    locate_tool(path).is_some()
}

fn locate_tool(path: &str) -> Option<PathBuf> {
    Some(profile_dir().with_file_name(path)).filter(|path| path.is_file())
}

/// The variable that names another directory of binaries, such as a release or another build.
const DIR_VARIABLE: &str = "BOSS_CHAOS_BINARIES";

/// The variable that names the directory of the previous release's binaries. If set, one server of
/// each sprint runs that release.
const PREVIOUS_RELEASE_VARIABLE: &str = "BOSS_CHAOS_FORMER";

/// The path of a binary of the previous release, or `None` if no such release is configured.
pub fn find_previous_release(program: &'static str) -> Result<Option<PathBuf>, NotBuilt> {
    find_in(env::var_os(PREVIOUS_RELEASE_VARIABLE).map(PathBuf::from), program)
}

fn find_in(dir: Option<PathBuf>, program: &'static str) -> Result<Option<PathBuf>, NotBuilt> {
    let Some(dir) = dir else { return Ok(None) };
    let path = dir.join(program);
    if path.is_file() { Ok(Some(path)) } else { Err(NotBuilt { program, dirs: vec![dir] }) }
}

/// Returns `<target>/<profile>`. A binary is in it, an example in its `examples`, and a test in its
/// `build/<package>/<hash>/out`.
fn profile_dir() -> PathBuf {
    let current_exe = env::current_exe().unwrap_or_default();
    let depth = match current_exe.parent() {
        Some(dir) if dir.ends_with("out") => 5,
        Some(dir) if dir.ends_with("examples") => 2,
        _ => 1,
    };
    current_exe.ancestors().nth(depth).map(PathBuf::from).unwrap_or_default()
}

fn search_dirs() -> Vec<PathBuf> {
    let profile = if cfg!(debug_assertions) { "debug" } else { "release" };
    let configured = env::var_os("CARGO_TARGET_DIR").map(|dir| PathBuf::from(dir).join(profile));
    [profile_dir()].into_iter().chain(configured).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_binary_is_reported_with_the_build_command() {
        let error = find("boss-nothing").expect_err("the program does not exist");
        assert!(error.to_string().contains("cargo build --workspace --bins"), "{error}");
    }

    #[test]
    fn a_configured_directory_that_lacks_a_program_is_not_replaced_by_this_build() {
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        let dirs = vec![dir.path().to_owned()];
        let found = find_with(Some(dir.path().to_owned()), "bossctl");
        assert_eq!(found, Err(NotBuilt { program: "bossctl", dirs }));
    }

    #[test]
    fn a_previous_release_is_used_only_if_configured_and_must_be_complete() {
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        let find = || find_in(Some(dir.path().to_owned()), "boss-server");
        assert_eq!(find_in(None, "boss-server"), Ok(None));
        assert!(find().is_err());
        let program = dir.path().join("boss-server");
        std::fs::write(&program, "").expect("failed to write the file");
        assert_eq!(find(), Ok(Some(program)));
    }
}
