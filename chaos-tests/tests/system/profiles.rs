//! Tests `bossctl profile` on a running cluster.

use std::{cell::Cell, fs::File, io::Read};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    manifests::{shell_pod, with_restart_policy},
};
use boss_proto::v1::CollectProfileRequest;
use futures_util::future::join_all;

/// Saves a profile, and returns its uncompressed bytes as text.
async fn profile(cluster: &Cluster, bossctl: &Bossctl, args: &[&str]) -> String {
    let path = cluster.dir().join(args.concat()).display().to_string();
    bossctl.succeed(&[&["profile", "--seconds", "2", "-o", &path], args].concat()).await;
    let file = File::open(path).expect("the profile is saved");
    let mut bytes = Vec::new();
    flate2::read::GzDecoder::new(file).read_to_end(&mut bytes).expect("the profile is complete");
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Repeats the profile, because a short one of a lightly loaded process may have no samples.
async fn wait_for_function(cluster: &Cluster, bossctl: &Bossctl, args: &[&str], prefix: &str) {
    let has_function = async || {
        let text = profile(cluster, bossctl, args).await;
        text.contains(prefix).then_some(()).ok_or(args.join(" "))
    };
    cluster.wait("a profile names the program's functions", has_function).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_administrators_profile_servers_and_agents_and_pods_are_unaffected() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let node = cluster.node_name(0);
    let cases = [
        (vec!["cpu"], "boss_server"),
        (vec!["heap"], "boss_server"),
        (vec!["cpu", "--node", node], "boss_node"),
        (vec!["heap", "--node", node], "boss_node"),
    ];
    let is_done = Cell::new(false);
    let profiles = async {
        let waits =
            cases.iter().map(|(args, prefix)| wait_for_function(&cluster, &bossctl, args, prefix));
        join_all(waits).await;
        is_done.set(true);
    };
    let pods = async {
        // The default action of SIGPROF kills the inner shell, unless it is ignored or blocked.
        let script = "! sh -c 'read pid rest </proc/self/stat; kill -PROF $pid'";
        for index in (0..).take_while(|_: &u32| !is_done.get()) {
            let name = format!("pod-{index}");
            let pod = with_restart_policy(shell_pod(&name, script), "Never");
            cluster.admin().create(pod).await.expect("the create succeeds");
            cluster.wait_for_phase(&name, "Succeeded").await;
        }
    };
    tokio::join!(Box::pin(profiles), Box::pin(pods));

    let tenant = cluster.user_client("mallory", 1);
    let admin = cluster.client(1);
    for (client, kind, seconds, node, expected) in [
        (&tenant, "cpu", 1, "", "/debug/pprof"),
        (&tenant, "heap", 1, node, "/debug/pprof"),
        (&admin, "mutex", 1, "", "kind"),
        (&admin, "cpu", 3_601, node, "seconds"),
        (&admin, "cpu", 1, "missing", "node missing does not exist"),
    ] {
        let request = CollectProfileRequest { kind: kind.into(), seconds, node_name: node.into() };
        let error = client.collect_profile(request).await.expect_err("the request is refused");
        assert!(error.to_string().contains(expected), "{error}");
    }
}
