//! Tests addresses and shared networks together with exits, forks, hibernation and drains.

use boss_chaos_tests::{
    criu,
    docker::{Docker, IMAGE},
    moves::{configure_criu, wait_for_hibernation},
};

use super::{bossctl, field, restart_agents, start};

#[test]
fn an_address_stays_with_its_container_after_an_exit_and_a_fork() {
    Docker::test(async |docker| {
        let address = docker.run(&format!("run --name once {IMAGE} busybox hostname -i")).await;
        assert_eq!(docker.run("start -a once").await, address);

        docker.run("network create --subnet 172.20.0.0/24 net").await;
        start(docker, "db", "--network net --ip 172.20.0.2").await;
        assert!(docker.run("network inspect net").await.contains("172.20.0.2/"));
        let fork = bossctl(docker, "fork db").await;
        for (pod, has_address) in [("db", true), (fork.lines().next().unwrap(), false)] {
            let groups = field(docker, pod, "spec.network.groups").await;
            assert_eq!(groups.contains("172.20.0.2"), has_address, "{pod}: {groups}");
        }
    });
}

#[test]
fn the_owner_of_a_shared_network_is_woken_by_a_join_and_moved_by_a_drain() {
    Docker::test_on(2, async |docker| {
        let Some(program) = criu::program() else { return };
        start(docker, "owner", "--init").await;
        configure_criu(&docker.cluster, &program);
        restart_agents(docker, "owner").await;
        wait_for_hibernation(&docker.cluster, 2).await;
        let hibernated = bossctl(docker, "suspend --hibernate owner").await;
        assert!(!hibernated.contains("error"), "{hibernated}");
        start(docker, "app", "--network container:owner").await;
        let node = field(docker, "owner", "spec.nodeName").await;
        let drained =
            bossctl(docker, &format!("drain {node} --force --delete-emptydir-data")).await;
        assert!(drained.contains("pods/owner moved"), "{drained}");
    });
}
