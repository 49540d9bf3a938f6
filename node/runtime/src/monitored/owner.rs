//! Records which provider owns a sandbox's directory. All providers share one tree, which may also
//! hold sandboxes of a provider that this agent does not have.

use std::{fs, io, os::unix::fs::symlink, path::Path};

use boss_proto::ids::Uid;
use boss_sandbox::{
    SandboxId,
    container::FILES,
    files::{self, ImageRef},
};
use serde::Deserialize;

use crate::{container, process};

/// A symlink to the provider's name, used when the plan is unreadable: the plan is written last,
/// and a power failure may leave it empty.
const LINK: &str = "provider";
const TRIAL_PREFIX: &str = "probe-";

/// A sandbox of any provider.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnedSandbox {
    /// The sandbox's ID.
    pub id: SandboxId,
    /// The name of its provider.
    pub provider: String,
    /// Its image, if its plan names one.
    pub image: Option<ImageRef>,
}

/// The plan fields that every release can read. The other fields may hold values that only the
/// plan's own provider understands.
#[derive(Default, Deserialize)]
struct PlanHeader {
    provider: Option<String>,
    image: Option<ImageRef>,
}

/// Whether old agents, which record no provider, recognize this provider's sandboxes. They treat
/// all others as host processes.
#[must_use]
pub fn is_known_to_old_agents(provider: &str) -> bool {
    [process::NAME, container::NAME].contains(&provider)
}

/// Returns the ID of the provider's trial sandbox. It belongs to no pod, and each self-test removes
/// the previous one.
#[must_use]
pub fn trial_id(provider: &str) -> SandboxId {
    SandboxId { uid: format!("{TRIAL_PREFIX}{provider}"), attempt: 1 }
}

/// The pods that have a directory below `root`, with or without a sandbox.
pub fn pods(root: &Path) -> io::Result<Vec<Uid>> {
    let is_pod = |name: &String| !name.starts_with(TRIAL_PREFIX) && root.join(name).is_dir();
    Ok(entries(root)?.into_iter().filter(is_pod).map(Uid::from).collect())
}

/// The sandboxes below `root`, or those of one pod, ordered by id.
pub fn list(root: &Path, pod: Option<&Uid>) -> io::Result<Vec<OwnedSandbox>> {
    let pods = match pod {
        Some(pod) => vec![pod.to_string()],
        None => entries(root)?,
    };
    let mut sandboxes = Vec::new();
    for uid in pods {
        for attempt in entries(&root.join(&uid))?.iter().filter_map(|name| name.parse().ok()) {
            let id = SandboxId { uid: uid.clone(), attempt };
            let PlanHeader { provider, image } = read(&root.join(id.relative_dir()))?;
            sandboxes.extend(provider.map(|provider| OwnedSandbox { id, provider, image }));
        }
    }
    sandboxes.sort_by(|left, right| left.id.cmp(&right.id));
    Ok(sandboxes)
}

/// Creates the directory of a sandbox of `provider`, unless it exists.
pub(super) fn create(dir: &Path, provider: &str) -> io::Result<()> {
    boss_base::files::create_private_directory(dir)?;
    match symlink(provider, dir.join(LINK)) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => {
            // Without the link the directory would be treated as a process sandbox.
            let _ = fs::remove_dir(dir);
            Err(error)
        }
    }
}

/// The name of the provider of the sandbox in `dir`; `None` if the directory does not exist.
pub(super) fn provider_of(dir: &Path) -> io::Result<Option<String>> {
    Ok(read(dir)?.provider)
}

fn read(dir: &Path) -> io::Result<PlanHeader> {
    let mut header: PlanHeader = match files::read(dir, files::PLAN) {
        Err(error) if files::is_corrupt(&error) => PlanHeader::default(),
        read => read?.unwrap_or_default(),
    };
    if header.provider.is_none() && dir.exists() {
        header.provider = Some(match fs::read_link(dir.join(LINK)) {
            Ok(name) => name.to_string_lossy().into_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                trial_provider(dir).unwrap_or_else(|| legacy_provider(dir)).to_owned()
            }
            Err(error) => return Err(error),
        });
    }
    Ok(header)
}

/// Returns the provider of a trial sandbox. Self-tests run while a starting agent lists the
/// sandboxes, so it may see one that has no link yet.
fn trial_provider(dir: &Path) -> Option<&str> {
    dir.parent()?.file_name()?.to_str()?.strip_prefix(TRIAL_PREFIX)
}

/// Infers the provider of a sandbox that an old agent created. Old agents did not record the
/// provider, and supported only `process` and `container`.
fn legacy_provider(dir: &Path) -> &'static str {
    if dir.join(FILES).exists() { container::NAME } else { process::NAME }
}

fn entries(dir: &Path) -> io::Result<Vec<String>> {
    match fs::read_dir(dir) {
        Ok(entries) => {
            Ok(entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect())
        }
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
        {
            Ok(Vec::new())
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(plan: Option<&str>, link: Option<&str>, has_files: bool) -> String {
        let dir = tempfile::tempdir().unwrap();
        if let Some(plan) = plan {
            fs::write(dir.path().join(files::PLAN), plan).unwrap();
        }
        if let Some(provider) = link {
            create(dir.path(), provider).unwrap();
        }
        if has_files {
            fs::create_dir(dir.path().join(FILES)).unwrap();
        }
        provider_of(dir.path()).unwrap().unwrap()
    }

    #[test]
    fn a_trial_sandbox_belongs_to_its_provider_before_it_has_a_link() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join(trial_id("microvm").relative_dir())).unwrap();
        assert_eq!(list(root.path(), None).unwrap()[0].provider, "microvm");
    }

    #[test]
    fn a_plan_names_its_provider_even_if_the_rest_of_it_is_unknown() {
        let plan = r#"{"format": 7, "provider": "qemu", "spec": {"workload": {"Disk": {}}}}"#;
        for has_files in [false, true] {
            assert_eq!(owner(Some(plan), None, has_files), "qemu");
        }
    }

    #[test]
    fn a_missing_or_damaged_plan_does_not_change_the_provider() {
        for plan in [None, Some(""), Some("\0\0\0")] {
            assert_eq!(owner(plan, Some("qemu"), false), "qemu");
        }
    }

    #[test]
    fn a_sandbox_without_a_recorded_provider_is_a_container_if_it_has_files() {
        for plan in [None, Some(""), Some(r#"{"format": 1}"#)] {
            assert_eq!(
                [owner(plan, None, true), owner(plan, None, false)],
                ["container", "process"]
            );
        }
    }

    #[test]
    fn a_directory_that_does_not_exist_has_no_provider() {
        assert_eq!(provider_of(&tempfile::tempdir().unwrap().path().join("u/1")).unwrap(), None);
    }
}
