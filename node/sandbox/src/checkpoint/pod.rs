//! The checkpoint of a pod with several running containers.
//!
//! Each container has a checkpoint of its own inside the pod's. Only the pod's decides whether they
//! count: it is completed after all are saved, and claimed after all are restored but before any
//! has run.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use rustix::fs::{CWD, Mode, mkfifoat};
use serde::{Deserialize, Serialize};

use super::{CLAIMED, Checkpoint};
use crate::files;

/// The file of a pod's checkpoint with the [`SavedPod`].
const STATE: &str = "pod.json";
const CONTAINERS: &str = "containers";
/// The file, in the directory of a sandbox, with its [`PodRestore`].
const RESTORE: &str = "pod-restore.json";

/// The containers in a pod's checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedPod {
    /// The containers, in the order in which their volumes must be restored.
    pub containers: Vec<SavedPodContainer>,
}

/// One container in a pod's checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedPodContainer {
    /// The container's name.
    pub name: String,
    /// Whether its checkpoint has the contents of the pod's IPC and UTS namespaces.
    pub has_namespaces: bool,
}

/// Makes a monitor save its container as a part of a pod.
///
/// The monitor responds, and then waits until the agent disconnects. It kills the container if the
/// pod's checkpoint is complete by then, so the outcome is the same for all even if the agent dies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodSave {
    /// The pod's checkpoint.
    pub checkpoint: Checkpoint,
    /// Whether to save the contents of the pod's IPC and UTS namespaces.
    pub saves_namespaces: bool,
    /// The mount points of the volumes that are saved through another mount.
    pub skipped_volumes: Vec<PathBuf>,
}

/// Makes a monitor restore its container as a part of a pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodRestore {
    /// The directory of the pod's first sandbox, which has the [`Barrier`]s.
    pub first_sandbox: PathBuf,
    /// The container.
    pub container: SavedPodContainer,
}

impl PodRestore {
    /// Gives the instructions to the sandbox in `dir`, before it is started.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        files::write_without_sync(dir, RESTORE, self)
    }

    pub(crate) fn read(dir: &Path) -> io::Result<Option<Self>> {
        files::read(dir, RESTORE)
    }
}

impl Checkpoint {
    /// Returns the checkpoint of one container inside this one.
    #[must_use]
    pub fn container(&self, name: &str) -> Self {
        Self(self.0.join(CONTAINERS).join(name))
    }

    /// Whether this is the checkpoint of several containers.
    #[must_use]
    pub fn has_containers(&self) -> bool {
        self.0.join(STATE).exists()
    }

    /// Reads the list of the containers.
    pub fn read_pod(&self) -> io::Result<SavedPod> {
        files::read(&self.0, STATE)?.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Writes the list of the containers.
    pub fn write_pod(&self, pod: &SavedPod) -> io::Result<()> {
        files::write_without_sync(&self.0, STATE, pod)
    }
}

/// The action script that makes CRIU wait at the barriers. Opening a FIFO for reading does not
/// block while the script itself has it open for writing.
pub(crate) const BARRIER_SCRIPT: &str = r#"#!/bin/sh
case $CRTOOLS_SCRIPT_ACTION in pre-restore | post-restore) ;; *) exit 0 ;; esac
barrier=$BOSS_BARRIERS/$CRTOOLS_SCRIPT_ACTION
exec 3<>"$barrier" 4<"$barrier" 3>&-
: >"$barrier.reached.$BOSS_CONTAINER"
read -r _ <&4
test -e "$barrier.passed"
"#;

/// A step of a restore at which each container's CRIU waits until this value is dropped, or the
/// agent dies. CRIU then continues if the barrier is passed, and otherwise undoes the restore.
#[derive(Debug)]
pub struct Barrier {
    path: PathBuf,
    _writer: File,
}

impl Barrier {
    /// Creates the barrier at which the volumes are filled, and no file is open yet.
    pub fn before_restore(dir: &Path) -> io::Result<Self> {
        Self::create(dir.join("pre-restore"))
    }

    /// Creates the barrier at which the processes exist, but have not run and have sent no packet.
    /// Claiming the pod's checkpoint passes it.
    pub fn after_restore(dir: &Path, pod: &Checkpoint) -> io::Result<Self> {
        let barrier = Self::create(dir.join("post-restore"))?;
        symlink(pod.0.join(CLAIMED), barrier.path.with_extension("passed"))?;
        Ok(barrier)
    }

    fn create(path: PathBuf) -> io::Result<Self> {
        mkfifoat(CWD, &path, Mode::RUSR | Mode::WUSR)?;
        let writer = File::options().read(true).write(true).open(&path)?;
        Ok(Self { path, _writer: writer })
    }

    /// Whether the container waits at the barrier.
    #[must_use]
    pub fn is_reached_by(&self, container: &str) -> bool {
        self.path.with_extension(format!("reached.{container}")).exists()
    }

    /// Lets all containers continue.
    pub fn pass(self) -> io::Result<()> {
        fs::write(self.path.with_extension("passed"), b"")
    }
}
