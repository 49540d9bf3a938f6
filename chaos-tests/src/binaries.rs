//! Finds the programs under test. Never builds them.

use std::{env, path::PathBuf};

/// A program is not where it should be.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{program} is not built (looked in {}): run `cargo build --workspace --bins` with the same profile and CARGO_TARGET_DIR first, or `make bugs` for those with bugs", .folders.iter().map(|folder| folder.display().to_string()).collect::<Vec<_>>().join(", "))]
pub struct NotBuilt {
    program: &'static str,
    folders: Vec<PathBuf>,
}

/// The path of `boss-server`, `boss-node`, `bossctl` or one of ours, of the profile that this program was built with.
pub fn find(program: &'static str) -> Result<PathBuf, NotBuilt> {
    let folders = folders();
    let found = folders.iter().map(|folder| folder.join(program)).find(|path| path.is_file());
    found.ok_or(NotBuilt { program, folders })
}

/// The path of a program that was built with deliberate bugs: `make bugs` puts them beside the profiles' folders.
pub fn find_bugged(program: &'static str) -> Result<PathBuf, NotBuilt> {
    let own = env::current_exe().unwrap_or_default();
    let folders: Vec<PathBuf> =
        own.ancestors().skip(2).take(2).map(|folder| folder.join("bugs")).collect();
    let found = folders.iter().map(|folder| folder.join(program)).find(|path| path.is_file());
    found.ok_or(NotBuilt { program, folders })
}

/// What `make test` has put into the target folder, which is above those of the profiles.
#[must_use]
pub fn find_tool(path: &str) -> PathBuf {
    tool(path).unwrap_or_else(|| {
        panic!("there is no {path} in the target directory: run `.ci/test-tools`")
    })
}

/// Whether [`find_tool`] would find it.
#[must_use]
pub fn has_tool(path: &str) -> bool {
    tool(path).is_some()
}

fn tool(path: &str) -> Option<PathBuf> {
    let own = env::current_exe().unwrap_or_default();
    own.ancestors().skip(2).take(2).map(|folder| folder.join(path)).find(|path| path.is_file())
}

/// Set it to take the programs from elsewhere: from a release, or from another build.
const FOLDER_VARIABLE: &str = "BOSS_CHAOS_BINARIES";

/// Set it to have one server of each sprint from here: from the folder with the programs of the release before.
const FORMER_VARIABLE: &str = "BOSS_CHAOS_FORMER";

/// The path of a program of the release before; none when nobody says where that is.
pub fn find_former(program: &'static str) -> Result<Option<PathBuf>, NotBuilt> {
    find_in(env::var_os(FORMER_VARIABLE).map(PathBuf::from), program)
}

fn find_in(folder: Option<PathBuf>, program: &'static str) -> Result<Option<PathBuf>, NotBuilt> {
    let Some(folder) = folder else { return Ok(None) };
    let path = folder.join(program);
    if path.is_file() { Ok(Some(path)) } else { Err(NotBuilt { program, folders: vec![folder] }) }
}

// A program lies in `<target>/<profile>`, a test in its `deps`, an example in its `examples`.
fn folders() -> Vec<PathBuf> {
    let profile = if cfg!(debug_assertions) { "debug" } else { "release" };
    let own = env::current_exe().unwrap_or_default();
    let beside = own.ancestors().skip(1).take(2).map(PathBuf::from);
    let chosen = env::var_os(FOLDER_VARIABLE).map(PathBuf::from);
    let beside = chosen.into_iter().chain(beside);
    beside
        .chain(env::var_os("CARGO_TARGET_DIR").map(|folder| PathBuf::from(folder).join(profile)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_program_is_reported_with_what_to_do() {
        let error = find("boss-nothing").expect_err("there is no such program");
        assert!(error.to_string().contains("cargo build --workspace --bins"), "{error}");
    }

    #[test]
    fn a_former_release_is_used_where_somebody_says_that_there_is_one_and_must_be_whole() {
        let folder = tempfile::tempdir().expect("a folder can be made");
        let find = || find_in(Some(folder.path().to_owned()), "boss-server");
        assert_eq!(find_in(None, "boss-server"), Ok(None));
        assert!(find().is_err());
        let program = folder.path().join("boss-server");
        std::fs::write(&program, "").expect("the folder is ours");
        assert_eq!(find(), Ok(Some(program)));
    }
}
