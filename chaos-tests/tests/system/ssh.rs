//! Tests `bossctl ssh` with OpenSSH's clients. The scenarios are in ssh/scenarios.sh.

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    kube, net, requirements,
};
use bossctl_bootstrap::dev::shell_image;

fn run(scenarios: &'static [&'static str], image: Option<&'static str>) {
    if !requirements::are_met(&[]) {
        return;
    }
    net::in_new_namespaces(async move || {
        kube::prepare_network().expect("the network namespace can be configured");
        let cluster = Cluster::prepare(Spec { servers: 1, ..Spec::default() });
        shell_image::preload(cluster.layout()).expect("the image can be built");
        let cluster = cluster.bring_up().await;
        let mut variables = vec![("BOSSCTL", binaries::find("bossctl").expect("bossctl is built"))];
        variables.extend(image.map(|image| ("IMAGE", binaries::find_tool(image))));
        let mut args = vec![concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/ssh/scenarios.sh")];
        args.extend_from_slice(scenarios);
        Bossctl::of(&cluster).with_program("bash".into(), variables).succeed(&args).await;
    })
    .expect("root can create a network namespace");
}

#[test]
fn ssh_runs_commands_copies_files_and_forwards_ports_with_the_callers_permissions() {
    run(
        &[
            "start_shell",
            "commands",
            "jobs_outlive_the_connection",
            "files",
            "ports",
            "remote_ports",
            "permissions",
        ],
        None,
    );
}

mod long {
    #[test]
    fn rsync_git_and_a_forwarded_agent_reach_a_pod() {
        super::run(&["start_openssh", "rsync_and_git", "agent"], Some("tools/openssh.tar"));
    }

    #[test]
    fn ssh_wakes_an_idle_pod() {
        super::run(&["wake"], None);
    }
}
