//! Tests the credential proxy and upstream proxies, with servers in the test's own network.
#![expect(clippy::unwrap_used, reason = "its helpers are part of the tests")]

mod long;

use std::fs;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    credentials::{Fixture, VALUE, network_with_key, pod_spec},
    manifests,
    net::{self, Host},
    requirements, wait,
};
use boss_proto::v1;
use serde_json::{Value, json};

fn with_fixture(
    nodes: usize,
    archive: &str,
    providers: &str,
    test: impl AsyncFnOnce(Fixture) + Send,
) {
    if requirements::are_met(&[]) {
        let run = async || test(Fixture::start(nodes, archive, providers).await).await;
        net::in_new_namespaces(run).expect("root can create a network namespace");
    }
}

/// The command that evaluates an expression of `client.py`.
fn client(fixture: &Fixture, expression: &str) -> [String; 5] {
    let ca = fs::read_to_string(fixture.cluster.dir().join("test-ca.pem")).unwrap();
    ["python3", "-c", include_str!("credentials/client.py"), expression, &ca].map(str::to_owned)
}

async fn evaluate(fixture: &Fixture, pod: &str, expression: &str) -> String {
    let mut args = ["exec", pod, "--"].map(str::to_owned).to_vec();
    args.extend(client(fixture, expression));
    let output = fixture.bossctl.run(&args).await;
    assert_eq!(output.code, 0, "{expression} in {pod}: {}", output.stderr);
    output.stdout.trim().to_owned()
}

async fn wait_for(fixture: &Fixture, expression: &str, expected: &str) {
    let check = async || {
        let actual = evaluate(fixture, "box", expression).await;
        wait::holds(actual == expected, actual)
    };
    fixture.cluster.wait(format!("{expression} is {expected}"), check).await;
}

async fn patch_network(fixture: &Fixture, network: Value) {
    let patch = json!({"spec": {"network": network}}).to_string();
    fixture.bossctl.succeed(&["patch", "pod", "box", "-p", &patch]).await;
}

#[test]
fn a_value_reaches_only_its_hosts_and_never_the_sandbox() {
    with_fixture(1, "tools/python.tar", "", async |fixture: Fixture| {
        let secret = json!({"name": "api", "key": "key"});
        let mut network =
            network_with_key(&["api.test", "once.test", "nginx.test", "untrusted.test"]);
        network["credentials"].as_array_mut().unwrap().push(json!({
            "hosts": ["git.test"], "methods": ["GET"], "paths": ["/repo"],
            "env": "KEY", "secretKeyRef": secret,
            "headers": [{"name": "Fixed", "parts": [{"text": "Bearer "}, {"secretKeyRef": secret}]}],
        }));
        fixture.run_pod("box", pod_spec(network)).await;
        let visible = fixture.shell("box", "env; grep -rIh '' /etc /usr/local").await;
        assert!(visible.contains("KEY=boss-placeholder-"));
        assert!(!visible.contains(VALUE) && !visible.contains("PRIVATE KEY-"));
        let checks = "check_injection(), check_scope(), check_other_destinations(), check_bodies()";
        evaluate(&fixture, "box", checks).await;
        evaluate(&fixture, "box", "check_unchanged()").await;
        assert!(!fixture.cluster.log_of(fixture.cluster.node_name(0)).contains(VALUE));

        fixture.set_secret("api", json!({"key": "the-second-value\n"})).await;
        wait_for(&fixture, "value()", "the-second-value").await;
        check_upstream_proxies(&fixture).await;
        fixture.bossctl.succeed(&["egress", "box", "--deny", "api.test"]).await;
        assert_eq!(evaluate(&fixture, "box", "value(via='other.test')").await, "403");
        patch_network(&fixture, json!({"egress": ["none"]})).await;
        wait_for(&fixture, &format!("value('{}')", Host::client(0).address()), "refused").await;
    });
}

async fn check_upstream_proxies(fixture: &Fixture) {
    fixture.set_secret("login", json!({"username": "user", "password": VALUE})).await;
    for scheme in ["http", "socks5"] {
        let proxy = json!({"url": format!("{scheme}://proxy.test:1080"), "secretName": "login"});
        patch_network(fixture, json!({"proxy": proxy})).await;
        wait_for(fixture, "last_tunnel()", &format!("{scheme}:other.test:22")).await;
        let request = evaluate(fixture, "box", "seen('api.test')").await;
        assert!(
            request.contains("the-second-value")
                && request.contains(&format!("{scheme}:api.test:443")),
            "{request}"
        );
    }
}

const RUNNER: &str = "apiVersion: boss.dev/v1
kind: Role
metadata: {name: runner}
rules: [{verbs: ['*'], resources: [pods, pods/exec, sandboxpools, jobs, podsnapshots]}]
---
apiVersion: boss.dev/v1
kind: RoleBinding
metadata: {name: runner}
roleRef: {kind: Role, name: runner}
subjects: [{kind: User, name: runner}]
";

async fn add_runner(bossctl: &Bossctl) {
    let output = bossctl.run_with_input(&["apply", "-f", "-"], RUNNER).await;
    assert_eq!(output.code, 0, "{}", output.stderr);
}

fn object<T: serde::de::DeserializeOwned>(spec: &Value) -> T {
    serde_json::from_value(json!({"metadata": manifests::metadata("new"), "spec": spec})).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_credential_must_be_valid_and_needs_the_permission_to_read_its_secret() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    add_runner(&Bossctl::of(&cluster)).await;
    let runner = cluster.user("runner");
    let proxy = json!({"proxy": {"url": "http://proxy.test:1", "secretName": "api"}});
    for spec in [network_with_key(&["api.test"]), proxy].map(pod_spec) {
        let template = json!({"template": {"spec": spec}});
        for error in [
            runner.create(object::<v1::Pod>(&spec)).await.err(),
            runner.create(object::<v1::Job>(&template)).await.err(),
            runner.create(object::<v1::SandboxPool>(&template)).await.err(),
        ] {
            let error = error.unwrap();
            assert!(error.message().contains("the pod references"), "{error}");
        }
    }
    for (field, value) in [
        ("hosts", json!([])),
        ("hosts", json!(["192.0.2.1"])),
        ("hosts", json!(["https://api.test"])),
        ("hosts", json!(vec!["api.test"; 33])),
        ("env", json!("A\"B")),
        ("methods", json!(["get"])),
        ("paths", json!(["/a/*"])),
        ("headers", json!([{"name": "Host"}])),
        ("headers", json!([{"name": "A", "parts": [{"text": "a\r\nB: b"}]}])),
    ] {
        let mut network = network_with_key(&["api.test"]);
        network["credentials"][0][field] = value;
        let error =
            cluster.admin().create(object::<v1::Pod>(&pod_spec(network))).await.err().unwrap();
        assert!(error.message().contains(&format!("credentials[0].{field}")), "{error}");
    }
}
