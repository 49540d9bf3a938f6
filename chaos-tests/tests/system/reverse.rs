//! Tests reverse port forwarding. Most scenarios are in python/tests/test_reverse.py.

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    docker::Docker,
    kubernetes_clients::Clients,
    net, requirements, wait,
};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../python/tests/test_reverse.py");

fn test(
    servers: usize,
    nodes: usize,
    scenario: impl AsyncFnOnce(Cluster, Bossctl) + Send + 'static,
) {
    if !requirements::are_met(&[]) || !Clients::are_installed() {
        return;
    }
    net::in_new_namespaces(async move || {
        let placement = Placement::Isolated(Isolation::default());
        let spec = Spec { servers, nodes, placement, ..Spec::default() };
        let Some(cluster) = crate::hibernation::cluster(spec, |_| ()).await else {
            return;
        };
        let variables = vec![
            ("PYTHONPATH", crate::python::build_wheel(&cluster).await),
            ("BOSSCTL", binaries::find("bossctl").expect("bossctl is built")),
            ("DOCKER", Docker::path("bin/docker")),
            ("PYTHON_IMAGE", binaries::find_tool("tools/python.tar")),
        ];
        let python = Bossctl::of(&cluster).with_program(Clients::path("python"), variables);
        scenario(cluster, python).await;
    })
    .expect("root can create a network namespace");
}

fn run(nodes: usize, group: &'static str) {
    test(1, nodes, async move |_cluster, python| {
        python.succeed(&["-B", SCRIPT, group]).await;
    });
}

#[test]
fn sandboxes_reach_only_the_targets_of_a_permitted_client() {
    run(1, "Basics");
}

mod long {
    use super::*;

    #[test]
    fn a_forward_continues_after_a_fork_a_wake_and_a_move() {
        run(2, "LifeCycle");
    }

    #[test]
    fn the_first_command_of_an_e2b_sandbox_or_a_docker_container_reaches_the_client() {
        run(1, "Serve");
    }

    #[test]
    fn forwards_continue_while_servers_and_the_agent_are_killed() {
        test(3, 1, async |mut cluster, python| {
            let running = python.start(&["-B", SCRIPT, "Outage"], None);
            let wait_for_calls = async |cluster: &Cluster| {
                let rounds = || running.stdout().lines().count();
                let target = rounds() + 2;
                let has_called = async || wait::holds(rounds() >= target, running.stderr());
                cluster.wait("the sandbox has called both clients twice", has_called).await;
            };
            wait_for_calls(&cluster).await;
            for id in cluster.server_ids() {
                cluster.kill_server(id);
                wait_for_calls(&cluster).await;
                cluster.start_server(id);
                cluster.wait_for_server(id).await;
            }
            assert!(!running.stdout().contains("refused"), "{}", running.stdout());
            cluster.kill_node(0);
            cluster.start_node(0);
            wait_for_calls(&cluster).await;
            std::fs::write(python.home().join("stop"), "").unwrap();
            let output = running.wait().await;
            assert_eq!(output.code, 0, "{}", output.stderr);
        });
    }
}
