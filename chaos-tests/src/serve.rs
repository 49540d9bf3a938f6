//! Runs `bossctl serve` as a real process on free ports.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::{
    bossctl_run::{Bossctl, RunningCommand},
    cluster::Cluster,
    wait,
};

/// A `bossctl serve` process, which is killed on drop.
pub struct Serve {
    bossctl: Bossctl,
    args: Vec<String>,
    running: RunningCommand,
    variables: BTreeMap<String, String>,
}

impl Serve {
    /// Starts `bossctl serve` as the cluster's administrator, with additional arguments.
    pub async fn start(cluster: &Cluster, args: &[&str]) -> Self {
        Self::start_with(Bossctl::of(cluster), args).await
    }

    /// Like [`Self::start`], with the context file of this client.
    pub async fn start_with(bossctl: Bossctl, args: &[&str]) -> Self {
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        let (running, variables) = launch(&bossctl, "127.0.0.1:0", &args).await;
        Self { bossctl, args, running, variables }
    }

    /// What it has written to standard error so far.
    #[must_use]
    pub fn stderr(&self) -> String {
        self.running.stderr()
    }

    /// The base URL of the APIs.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.variables["E2B_API_URL"]
    }

    /// Its home directory.
    #[must_use]
    pub fn home(&self) -> &Path {
        self.bossctl.home()
    }

    /// The environment variables that it printed for the user to export.
    #[must_use]
    pub fn variables(&self) -> &BTreeMap<String, String> {
        &self.variables
    }

    /// The variables that E2B's SDKs read.
    #[must_use]
    pub fn e2b_variables(&self) -> Vec<(&'static str, PathBuf)> {
        let names = [
            "E2B_API_URL",
            "E2B_SANDBOX_URL",
            "E2B_VOLUME_API_URL",
            "E2B_API_KEY",
            "SSL_CERT_FILE",
        ];
        let value = |name: &str| Some(PathBuf::from(self.variables.get(name)?.trim_matches('\'')));
        names.into_iter().filter_map(|name| Some((name, value(name)?))).collect()
    }

    /// Kills the process and restarts it on the same ports, with a new API key.
    pub async fn restart(&mut self) {
        self.kill();
        let address = self.url().trim_start_matches("http://").to_owned();
        (self.running, self.variables) = launch(&self.bossctl, &address, &self.args).await;
    }

    /// Kills the process.
    pub fn kill(&self) {
        self.running.process().kill_now();
    }
}

async fn launch(
    bossctl: &Bossctl,
    address: &str,
    args: &[String],
) -> (RunningCommand, BTreeMap<String, String>) {
    let all = ["serve", "--listen", address].into_iter().chain(args.iter().map(String::as_str));
    let running = bossctl.start(&all.collect::<Vec<_>>(), None);
    let printed = wait::until(
        "bossctl serve has printed its variables",
        Duration::from_secs(60),
        async || {
            let printed = running.stdout();
            let is_complete = printed.contains("BOXRUN_PORT=") && printed.ends_with('\n');
            if is_complete { Ok(printed) } else { Err(running.stderr()) }
        },
    );
    let printed = wait::or_fail(printed.await);
    let pairs = printed.lines().filter_map(|line| line.strip_prefix("export ")?.split_once('='));
    let variables = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    (running, variables)
}
