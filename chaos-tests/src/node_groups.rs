//! Runs `bossctl node autoscale` with the shipped hook, which starts local agents.

use std::{env, fs, os::unix::fs::PermissionsExt, path::PathBuf};

use boss_proto::v1::{NodeGroup, NodeGroupStatus};

use crate::{
    binaries,
    bossctl_run::{Bossctl, RunningCommand},
    cluster::Cluster,
    criu,
};

const SHIPPED_HOOK: &str = include_str!("../../packaging/boss-local-nodes");

/// The machines of one node group.
pub struct LocalNodes {
    bossctl: Bossctl,
    group: String,
    /// Has a directory for each machine that exists.
    pub directory: PathBuf,
}

impl LocalNodes {
    /// Installs a hook that logs its arguments, runs the shell commands in `prelude`, and then the
    /// shipped hook.
    #[must_use]
    pub fn new(cluster: &Cluster, group: &str, prelude: &str) -> Self {
        let program = binaries::find("bossctl").expect("bossctl is built");
        let inherited = env::var("PATH").unwrap_or_default();
        let path = format!("{}:{inherited}", program.with_file_name("").display());
        let directory = cluster.dir().join("joined");
        let variables = vec![
            ("PATH", path.into()),
            ("BOSS_LOCAL_NODES", directory.clone()),
            ("BOSS_LOCAL_NODE_CONFIG", "sections".into()),
        ];
        let bossctl = Bossctl::of(cluster).with_program(program, variables);
        let hook = format!("#!/bin/sh\necho \"$@\" >>calls\n{prelude}\nexec ./shipped \"$@\"\n");
        let sections = criu::program()
            .map(|criu| format!("[providers.container]\ncriu = '{}'\n", criu.display()));
        for (name, text) in [
            ("hook", &*hook),
            ("shipped", SHIPPED_HOOK),
            ("sections", &sections.unwrap_or_default()),
        ] {
            let path = bossctl.home().join(name);
            fs::write(&path, text)
                .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o755)))
                .expect("the run directory is writable");
        }
        Self { bossctl, group: group.to_owned(), directory }
    }

    /// Starts the autoscaler, which is killed on drop.
    #[must_use]
    pub fn start(&self, options: &[&str]) -> RunningCommand {
        let args = ["node", "autoscale", &self.group, "--hook", "hook"];
        self.bossctl.start(&[&args[..], options].concat(), None)
    }

    /// The arguments of each call of the hook so far.
    #[must_use]
    pub fn calls(&self) -> Vec<String> {
        let calls = fs::read_to_string(self.bossctl.home().join("calls")).unwrap_or_default();
        calls.lines().map(str::to_owned).collect()
    }

    /// The group's status, or `None` if it cannot be read or does not describe the current spec.
    pub async fn status(&self, cluster: &Cluster) -> Option<NodeGroupStatus> {
        let group = cluster.admin().get::<NodeGroup>("", &self.group).await.ok()?;
        let generation = group.metadata?.generation;
        group.status.filter(|status| status.observed_generation == generation)
    }
}
