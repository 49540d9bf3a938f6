//! Tests Docker and kubectl conveniences: named volumes, automatic host ports, `wait NAME`, and
//! workloads as targets in place of pods.

use std::net::TcpListener;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Isolation, Placement, Spec},
    net, requirements, wait,
};

use super::{IMAGE, cluster};
use crate::containers;

#[tokio::test(flavor = "multi_thread")]
async fn a_named_volume_is_created_once_and_outlives_its_pods() {
    let cluster = cluster().await;
    let bossctl = Bossctl::of(&cluster);
    let run = async |options: &[&str], script: &str| {
        let program = ["-v", "data:/data", IMAGE, "sh", "-c", script];
        bossctl.run(&[&["run", "--rm"], options, &program].concat()).await
    };
    assert_eq!(run(&["--dry-run"], ":").await.code, 0);
    assert_eq!(run(&["--name", "Bad_Name"], ":").await.code, 125);
    assert_eq!(bossctl.run(&["get", "pvc", "data"]).await.code, 3, "neither run created the claim");

    let output = run(&["-h", "db"], "hostname > /data/file").await;
    assert!(output.code == 0 && output.stderr.contains("claims/data created"), "{output:?}");
    let output = run(&[], "cat /data/file").await;
    assert_eq!((output.code, &*output.stdout, &*output.stderr), (0, "db\n", ""));
}

#[test]
fn a_port_without_a_host_port_is_published_on_a_free_one() {
    if !requirements::are_met(&[]) {
        return;
    }
    let spec = Spec {
        servers: 1,
        placement: Placement::Isolated(Isolation::default()),
        ..Spec::default()
    };
    let publish = async || {
        let cluster = containers::cluster(spec).await;
        let bossctl = Bossctl::of(&cluster);
        let output =
            bossctl.run(&["run", "-d", "--name", "web", "-p", "80", IMAGE, "sleep", "300"]).await;
        assert_eq!((output.code, &*output.stdout), (0, "web\n"), "{output:?}");
        let pod = cluster.wait_for_phase("web", "Running").await;
        let port = pod.spec.unwrap().containers[0].ports[0].host_port;
        assert!(output.stderr.contains(&format!("80/tcp is published on port {port} of node")));
        assert!(bossctl.succeed(&["ps"]).await.contains(&format!("{port}->80/tcp")));
    };
    net::in_new_namespaces(async || publish().await).expect("root can create a network namespace");
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_prints_the_exit_codes_of_pods_in_their_order() {
    let cluster = cluster().await;
    let bossctl = Bossctl::of(&cluster);
    bossctl.succeed(&["run", "-d", "--name", "late", IMAGE, "sleep", "300"]).await;
    bossctl.succeed(&["run", "-d", "--name", "early", IMAGE, "sh", "-c", "echo hi; exit 7"]).await;
    assert_eq!(bossctl.run(&["wait", "late", "--timeout", "1s"]).await.code, 5);
    let waiting = bossctl.start(&["wait", "pod/late", "early"], None);
    bossctl.succeed(&["stop", "late"]).await;
    let output = waiting.wait().await;
    assert_eq!((output.code, &*output.stdout), (0, "143\n7\n"), "{output:?}");
    let output = bossctl.run(&["wait", "pod", "early"]).await;
    assert!(
        output.code == 3 && output.stdout == "7\n" && output.stderr.contains("--for"),
        "{output:?}"
    );
    let log = bossctl.succeed(&["logs", "-t", "early"]).await;
    assert!(log.ends_with("Z hi\n"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_for_delete_does_not_mistake_a_new_object_for_the_old_one() {
    let cluster = cluster().await;
    let bossctl = Bossctl::of(&cluster);
    let create = async |name: &str| bossctl.succeed(&["create", "configmap", name]).await;
    let delete = async |name: &str| bossctl.succeed(&["delete", "configmap", name]).await;
    create("a").await;
    create("b").await;
    // The output for the missing ConfigMap proves that the others have been looked up.
    let waiting = bossctl.start(&["wait", "configmap", "none", "a", "b", "--for=delete"], None);
    cluster
        .wait("the wait has started", async || {
            wait::holds(!waiting.stdout().is_empty(), "no output yet")
        })
        .await;
    delete("b").await;
    create("b").await;
    delete("a").await;
    let output = waiting.wait().await;
    assert_eq!((output.code, output.stdout.lines().count()), (0, 3), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workload_or_service_resolves_to_one_of_its_pods() {
    let cluster = cluster().await;
    let bossctl = Bossctl::of(&cluster);
    bossctl.succeed(&["create", "deployment", "web", "--", "/bin/sleep", "300"]).await;
    bossctl.succeed(&["rollout", "status", "deployment/web"]).await;
    bossctl.succeed(&["expose", "deployment/web", "--port", "80"]).await;
    for target in ["deployment/web", "svc/web"] {
        assert_eq!(bossctl.succeed(&["exec", target, "--", "/bin/echo", "in"]).await, "in\n");
    }
    let output = bossctl.run(&["port-forward", "service/web", ":80", ":81"]).await;
    assert!(output.code == 2 && output.stdout.is_empty(), "{output:?}");
    assert!(output.stderr.contains("no port 81"), "{output:?}");

    // The pod uses the host network, so this listener stands in for its process.
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    listener.set_nonblocking(true).unwrap();
    let port = format!(":{}", listener.local_addr().unwrap().port());
    let forwarding = bossctl.start(&["port-forward", "deployment/web", &port], None);
    let is_listening =
        async || wait::holds(forwarding.stdout().contains('\n'), forwarding.stderr());
    cluster.wait("port-forward is listening", is_listening).await;
    // port-forward first probes the port itself.
    cluster.wait("the probe arrives", async || listener.accept()).await;
    let address = forwarding.stdout().split(' ').next().unwrap().to_owned();
    let _connection = std::net::TcpStream::connect(address).unwrap();
    cluster.wait("the connection arrives", async || listener.accept()).await;

    bossctl.succeed(&["scale", "deployment/web", "--replicas", "0"]).await;
    cluster
        .wait("the Deployment has no pod to attach to", async || {
            let output = bossctl.run(&["attach", "deployment/web"]).await;
            wait::holds(
                output.code == 1 && output.stderr.contains("none of its pods"),
                output.stderr,
            )
        })
        .await;
}
