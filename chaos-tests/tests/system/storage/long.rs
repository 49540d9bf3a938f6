//! Runs more built images on a node than its disk can hold.

use boss_chaos_tests::{
    cluster::WAIT_TIMEOUT,
    requirements,
    snapshots::{shell, sleeper},
    wait,
};
use boss_client::Sandbox;

use super::{build, prepare, run};

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_200_mb_runs_100_built_images_of_20_mb() {
    if !requirements::is_root() {
        return;
    }
    let (cluster, disk) = prepare(3, 200);
    let cluster = cluster.bring_up().await;
    let _disk = disk;
    let small = cluster.node_name(2);
    run(&cluster, &format!("cordon {small}")).await;
    for task in 0..100 {
        let step = format!("RUN busybox yes {task} | busybox head -c 20000000 > /data");
        build(&cluster, &format!("task{task}"), &format!("FROM localhost/shell\n{step}")).await;
    }
    let are_replicated = async || {
        let listed = run(&cluster, "get snapshots").await;
        wait::holds(listed.matches("Ready").count() == 100, listed)
    };
    cluster.wait("the other nodes have the images", are_replicated).await;
    run(&cluster, &format!("uncordon {small}")).await;
    for task in 0..100 {
        let pod = sleeper("task", &format!("task{task}"), small);
        let pod = Sandbox::create(&cluster.client(1), pod).await.unwrap();
        pod.wait_ready(WAIT_TIMEOUT).await.unwrap();
        let read = shell(&pod, "busybox head -n 1 /data; busybox wc -c < /data").await.unwrap();
        assert_eq!(read.trim(), format!("{task}\n20000000"));
        run(&cluster, "delete pod task").await;
    }
    let events = run(&cluster, "events -A").await;
    assert!(!events.contains("Evicted") && !events.contains("DiskPressure"), "{events}");
}
