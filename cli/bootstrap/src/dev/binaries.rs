//! Locates the server and node binaries, and the programs that they need: next to this executable, then in PATH.

use std::{
    env,
    ffi::{OsStr, OsString},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use super::Error;

/// Additional directories to search for programs. Debian omits them from the `PATH` of non-root
/// users.
const SYSTEM_PATH: [&str; 3] = ["/usr/local/sbin", "/usr/sbin", "/sbin"];

/// The binaries that a cluster runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Binaries {
    /// The path of `boss-server`.
    pub server: PathBuf,
    /// The path of `boss-node`.
    pub node: PathBuf,
}

impl Binaries {
    /// Searches the directory of the running executable, then PATH.
    pub fn find() -> Result<Self, Error> {
        let exe_dir = env::current_exe().ok().and_then(|path| path.parent().map(Path::to_owned));
        Self::find_in(exe_dir.as_deref(), env::var_os("PATH").as_deref())
    }

    fn find_in(exe_dir: Option<&Path>, path: Option<&OsStr>) -> Result<Self, Error> {
        let in_path =
            path.map(|path| env::split_paths(path).collect::<Vec<_>>()).unwrap_or_default();
        let dirs: Vec<PathBuf> = exe_dir.map(Path::to_owned).into_iter().chain(in_path).collect();
        let find = |name: &'static str| {
            let binary = dirs.iter().map(|dir| dir.join(name)).find(|path| is_executable(path));
            binary.ok_or_else(|| Error::NoBinary { name, searched: dirs.clone() })
        };
        Ok(Self { server: find("boss-server")?, node: find("boss-node")? })
    }
}

/// Returns the `PATH` for a server or an agent, so that it finds the programs that `doctor` finds.
#[must_use]
pub fn service_path() -> OsString {
    let mut path =
        env::var_os("PATH").filter(|path| !path.is_empty()).unwrap_or("/usr/bin:/bin".into());
    path.push(format!(":{}", SYSTEM_PATH.join(":")));
    path
}

/// Finds an executable next to this one, or else in the `PATH`.
#[must_use]
pub fn find_program(name: &str) -> Option<PathBuf> {
    let exe_dir = env::current_exe().ok().and_then(|path| path.parent().map(Path::to_owned));
    let path = env::var_os("PATH").unwrap_or_default();
    let path_dirs = env::split_paths(&path).filter(|directory| directory.is_absolute());
    let directories = exe_dir.into_iter().chain(path_dirs).chain(SYSTEM_PATH.map(PathBuf::from));
    directories.map(|directory| directory.join(name)).find(|path| is_executable(path))
}

fn is_executable(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn create_file(dir: &Path, name: &str, mode: u32) {
        fs::create_dir_all(dir).unwrap();
        fs::write(dir.join(name), "").unwrap();
        fs::set_permissions(dir.join(name), fs::Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn binaries_next_to_the_executable_take_precedence_over_path() {
        let directory = tempfile::tempdir().unwrap();
        let exe_dir = directory.path().join("a");
        let path = directory.path().join("b");
        create_file(&exe_dir, "boss-server", 0o755);
        create_file(&exe_dir, "boss-node", 0o644);
        create_file(&path, "boss-server", 0o755);
        let find = || Binaries::find_in(Some(&exe_dir), Some(path.as_os_str()));
        assert!(matches!(find(), Err(Error::NoBinary { name: "boss-node", .. })));
        create_file(&path, "boss-node", 0o755);
        assert_eq!(
            find().unwrap(),
            Binaries { server: exe_dir.join("boss-server"), node: path.join("boss-node") }
        );
    }
}
