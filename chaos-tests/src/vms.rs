//! Helpers shared by the tests and benchmarks of virtual machines.

use std::{path::Path, process::Command};

use boss_proto::v1;

use crate::{
    cluster::Cluster,
    process::{Exit, Process},
    requirements, wait,
};

/// Where `make deps` unpacks the guests' kernel.
pub const KERNEL: &str = "/var/lib/boss-kernel";

/// Whether this machine can run VMs. If not, the test is reported as skipped.
#[must_use]
pub fn can_run() -> bool {
    if !requirements::are_met(&[]) {
        return false;
    }
    let has_kernel = Path::new(KERNEL).exists();
    if !has_kernel {
        boss_base::skip::missing("guest kernel not found: run `make deps` as root");
    }
    has_kernel
}

/// Runs a shell script in `dir`, which stops at its first error. `$0` is the first of `args`.
pub async fn run_script(dir: &Path, script: &str, args: &[&Path]) {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).args(args).current_dir(dir);
    let process = Process::spawn(&mut command).expect("this machine has a shell");
    assert_eq!(
        wait::or_fail(process.wait(crate::cluster::WAIT_TIMEOUT).await),
        Exit::Code(0),
        "{script}"
    );
}

/// Waits until the first node reports a provider that matches `predicate`. A trial boot may take a
/// while.
pub async fn wait_for_provider(
    cluster: &Cluster,
    name: &str,
    predicate: impl Fn(&v1::Provider) -> bool,
) -> v1::Provider {
    wait_for_provider_of(cluster, 0, name, predicate).await
}

/// Like [`wait_for_provider`], for the node with this index.
pub async fn wait_for_provider_of(
    cluster: &Cluster,
    index: usize,
    name: &str,
    predicate: impl Fn(&v1::Provider) -> bool,
) -> v1::Provider {
    let check = async || {
        let node = cluster.admin().get::<v1::Node>("", cluster.node_name(index)).await;
        let status = node.ok().and_then(|node| node.status).unwrap_or_default();
        let providers = status.runtime_capabilities.unwrap_or_default().providers;
        let provider =
            providers.into_iter().find(|provider| provider.name == name).unwrap_or_default();
        wait::holds(predicate(&provider), &provider.reason).map(|()| provider)
    };
    let description = format!("the trial boot of provider {name} has finished");
    wait::or_fail(wait::until(description, 2 * crate::cluster::WAIT_TIMEOUT, check).await)
}
