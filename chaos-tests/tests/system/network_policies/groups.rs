//! Tests network groups on two nodes, together with a NetworkPolicy.

use super::*;

/// Allows every source, but only on port 80.
const ONE_PORT: &str = "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: one-port}
spec: {podSelector: {}, ingress: [{ports: [{port: 80}]}]}
";

fn member(path: &str, node: usize, group: &str) -> String {
    pod(path, "member", node).replace("mode: nat,", &format!("mode: nat, groups: [{group}],"))
}

/// Starts the groups `a` and `b`, each with an alias `db`. Returns the address of `db` in `a`.
async fn start() -> (Fixture, String) {
    let placement = Placement::Isolated(Isolation::default());
    let spec = Spec { servers: 1, nodes: 2, placement, ..Spec::default() };
    let cluster = crate::containers::cluster(spec).await;
    let fixture = Fixture { bossctl: Bossctl::of(&cluster), cluster };
    let manifests = [
        NAMESPACE_AND_SERVICES.to_owned(),
        member("default/a-db", 0, "{name: a, aliases: [db]}"),
        member("default/a-web", 1, "{name: a, links: {My_Store: db}}"),
        member("default/b-db", 0, "{name: b, aliases: [db]}"),
        member("other/guest", 1, "{name: a, aliases: [db]}"),
    ];
    fixture.apply(&manifests.join("---\n")).await;
    let address = fixture.address("a-db").await;
    (fixture, address)
}

fn with_groups(test: impl AsyncFnOnce(Fixture, String) + Send) {
    if requirements::are_met(&[]) {
        let run = async || {
            let (fixture, db) = start().await;
            test(fixture, db).await;
        };
        net::in_new_namespaces(run).expect("root can create a network namespace");
    }
}

#[test]
fn a_connection_needs_both_a_shared_group_and_the_policies() {
    with_groups(async |fixture, db| {
        fixture.apply(ONE_PORT).await;
        fixture.expect(&[("default/a-web", "db", 80, true)]).await;
        let probes = [
            ("default/a-web", "my_store", 80, true),
            ("default/a-web", "db.cluster.local.", 80, true),
            ("default/a-web", "db", 81, false),
            ("default/b-db", "db", 80, true),
            ("default/b-db", &db, 80, false),
            ("default/b-db", &format!("fd0b:55e::{db}"), 80, false),
            ("other/guest", "db", 80, true),
            ("other/guest", &db, 80, false),
        ];
        fixture.expect(&probes).await;
        let invalid = member("default/bad", 0, "{name: a, aliases: ['a b']}");
        let refused = fixture.bossctl.run_with_input(&["apply", "-f", "-"], &invalid).await;
        assert!(refused.stderr.contains("spec.network.groups[0]"), "{refused:?}");
    });
}

mod long {
    use super::*;

    #[test]
    fn groups_survive_an_agent_restart_and_can_change_while_a_pod_runs() {
        with_groups(async |mut fixture, db| {
            let probes = [("default/a-web", "db", 81, true), ("other/guest", &db, 81, false)];
            fixture.expect(&probes).await;
            restart_without_server(&mut fixture.cluster, 0).await;
            fixture.cluster.start_server(1);
            fixture.cluster.wait_for_server(1).await;
            fixture.expect(&probes).await;
            fixture.apply(&member("default/a-web", 1, "{name: b}")).await;
            fixture.expect(&[probes[0], ("default/a-web", &db, 81, false)]).await;
        });
    }
}
