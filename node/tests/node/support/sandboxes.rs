//! Settings and specs shared by the tests of all providers.

use std::{
    fs::File,
    path::{Path, PathBuf},
    sync::Arc,
};

use boss_base::clock::SystemClock;
use boss_node_runtime::monitored::{EndedLogs, Settings};
use boss_sandbox::{
    SandboxId, Spec,
    cgroup::Layout,
    files::LogLimits,
    launcher::{self, Launcher},
};

/// The memory limit of all sandboxes of a test.
pub(crate) const PODS_MEMORY_MAX: u64 = 8 << 30;

/// Returns the `boss-node` under test: the one in `BOSS_CHAOS_BINARIES`, or else this build's. The
/// other programs are beside it.
pub(crate) fn boss_node() -> PathBuf {
    std::env::var_os("BOSS_CHAOS_BINARIES").map_or_else(
        || env!("CARGO_BIN_EXE_boss-node").into(),
        |dir| Path::new(&dir).join("boss-node"),
    )
}

/// Returns the settings for a provider that keeps its sandboxes below `root`.
pub(crate) fn settings(root: &Path) -> Settings {
    std::fs::create_dir_all(root).unwrap();
    let lock = File::create(root.join("lock")).unwrap();
    let socket = launcher::start(&boss_node(), lock.into()).unwrap();
    Settings {
        root: root.join("sandboxes"),
        launcher: Arc::new(Launcher::attach(socket).unwrap()),
        cgroups: Layout::probe(&format!("boss-test-{}", std::process::id()))
            .with_disk_of(root)
            .with_memory_max(PODS_MEMORY_MAX),
        log: LogLimits::default(),
        tasks_max: 0,
        ended_logs: EndedLogs::with_limit(0),
        ledger: Default::default(),
        usage_dir: None,
        clock: Arc::new(SystemClock),
    }
}

/// The first attempt of pod `uid`, running `program`.
pub(crate) fn spec(uid: &str, program: &str, args: &[&str]) -> Spec {
    Spec {
        generation: 1,
        namespace: "default".to_owned(),
        name: uid.to_owned(),
        container: "main".to_owned(),
        program: program.to_owned(),
        args: args.iter().map(|arg| (*arg).to_owned()).collect(),
        env: vec![("PATH".to_owned(), "/usr/local/bin:/usr/bin:/bin".to_owned())],
        ..Spec::empty(SandboxId { uid: uid.to_owned(), attempt: 1 })
    }
}
