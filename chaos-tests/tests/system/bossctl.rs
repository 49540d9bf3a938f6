//! End-to-end tests of the basic `bossctl` commands, from apply to delete.

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    http, inspect, manifests, wait,
};
use boss_proto::v1;
use nix::sys::signal::Signal;
use serde_json::Value;

/// The exit codes that `bossctl --help` lists.
mod code {
    pub(crate) const FAILED: i32 = 1;
    pub(crate) const BAD_INPUT: i32 = 2;
    pub(crate) const NOT_FOUND: i32 = 3;
    pub(crate) const FORBIDDEN: i32 = 4;
    pub(crate) const UNAVAILABLE: i32 = 5;
    pub(crate) const INTERRUPTED: i32 = 130;
}

const TALKER: &str = r#"
apiVersion: boss.dev/v1
kind: Pod
metadata:
  name: talker
  labels: {app: talker}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - command: ["/bin/sh", "-c", "for i in 1 2 3; do echo line $i; done; exec sleep 309"]
"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_is_applied_shown_described_followed_and_deleted() {
    let cluster = Cluster::start(Spec::default()).await;
    let bossctl = Bossctl::of(&cluster);
    let applied = bossctl.run_with_input(&["apply", "-f", "-"], TALKER).await;
    assert_eq!(applied.code, 0, "{applied:?}");
    assert!(applied.stdout.contains("talker") && applied.stdout.contains("created"), "{applied:?}");

    let pod = cluster.wait_for_phase("talker", "Running").await;
    let process = inspect::process_of(&pod).expect("the pod has a process");
    // Reapply only once the pod runs: during scheduling and startup it changes between bossctl's
    // read and its write.
    let reapplied = bossctl.run_with_input(&["apply", "-f", "-"], TALKER).await;
    assert!(reapplied.code == 0 && reapplied.stdout.contains("unchanged"), "{reapplied:?}");
    check_get(&bossctl, &process.pid.to_string()).await;

    let described = bossctl.succeed(&["describe", "pod", "talker"]).await;
    for word in ["talker", "Running", "node-1", "Events"] {
        assert!(described.contains(word), "{described}");
    }
    assert_eq!(bossctl.succeed(&["logs", "talker"]).await, "line 1\nline 2\nline 3\n");
    assert_eq!(bossctl.succeed(&["logs", "talker", "--tail", "1"]).await, "line 3\n");

    let deleted = bossctl.succeed(&["delete", "pod", "talker"]).await;
    assert!(deleted.contains("talker") && deleted.contains("deleted"), "{deleted}");
    assert!(!process.is_alive(), "delete returns only after the pod's process has exited");
    assert_eq!(bossctl.run(&["get", "pod", "talker"]).await.code, code::NOT_FOUND);
    assert_eq!(bossctl.run(&["delete", "pod", "talker"]).await.code, code::NOT_FOUND);
}

async fn check_get(bossctl: &Bossctl, pid: &str) {
    let table = bossctl.succeed(&["get", "pods"]).await;
    assert!(
        table.contains("NAME") && table.contains("talker") && table.contains("Running"),
        "{table}"
    );
    let wide = bossctl.succeed(&["get", "pods", "-o", "wide"]).await;
    assert!(wide.contains("NODE") && wide.contains("node-1"), "{wide}");
    assert!(bossctl.succeed(&["get", "pods", "-o", "name"]).await.contains("talker"));
    let json: Value =
        serde_json::from_str(&bossctl.succeed(&["get", "pod", "talker", "-o", "json"]).await)
            .expect("the text is valid JSON");
    assert_eq!(
        (&json["kind"], &json["status"]["phase"]),
        (&Value::from("Pod"), &Value::from("Running"))
    );
    assert_eq!(json["status"]["containerStatuses"][0]["pid"].to_string(), pid);
    let yaml = bossctl.succeed(&["get", "pod", "talker", "-o", "yaml"]).await;
    assert!(yaml.contains("kind: Pod") && yaml.contains("phase: Running"), "{yaml}");
    let none = bossctl.succeed(&["get", "pods", "-l", "app=other", "-o", "name"]).await;
    assert!(none.trim().is_empty(), "{none}");
    let some =
        bossctl.succeed(&["get", "pods", "-A", "-l", "app in (talker,x)", "-o", "name"]).await;
    assert!(some.contains("talker"), "{some}");
    let on_node = bossctl
        .succeed(&["get", "pods", "--field-selector", "spec.nodeName=node-1", "-o", "name"])
        .await;
    assert!(on_node.contains("talker"), "{on_node}");
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_follow_a_pod_until_it_ends_or_ctrl_c() {
    let cluster = Cluster::start(Spec { servers: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let end_flag = cluster.dir().join("end");
    let script = format!(
        "echo started; while [ ! -e {} ]; do sleep 0.02; done; echo ended",
        end_flag.display()
    );
    cluster
        .admin()
        .create(boss_chaos_tests::manifests::shell_pod("waiter", &script))
        .await
        .expect("the create succeeds");
    cluster.wait_for_phase("waiter", "Running").await;

    let interrupted = bossctl.start(&["logs", "-f", "waiter"], None);
    let following = bossctl.start(&["logs", "-f", "waiter"], None);
    for running in [&interrupted, &following] {
        cluster
            .wait("the first line is shown", async || {
                wait::holds(running.stdout() == "started\n", format!("{:?}", running.stdout()))
            })
            .await;
    }
    interrupted.process().signal(Signal::SIGINT);
    assert_eq!(interrupted.wait().await.code, code::INTERRUPTED);

    std::fs::write(&end_flag, "").expect("the file is writable");
    let output = following.wait().await;
    assert_eq!((output.code, output.stdout.as_str()), (0, "started\nended\n"), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn following_an_empty_log_resumes_after_its_server_dies() {
    let mut cluster = Cluster::start(Spec { servers: 3, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let start_flag = cluster.dir().join("speak");
    let script =
        format!("while [ ! -e {} ]; do sleep 0.02; done; echo at last", start_flag.display());
    cluster
        .admin()
        .create(boss_chaos_tests::manifests::shell_pod("silent", &script))
        .await
        .expect("the create succeeds");
    cluster.wait_for_phase("silent", "Running").await;
    let following = bossctl.start(&["logs", "-f", "--tail", "1", "silent"], None);
    // A server counts the call just before it responds. If it dies in between, bossctl retries
    // silently, and another round is needed.
    for _ in 0..5 {
        let id = wait_for_log_stream(&cluster).await;
        if following.stderr().contains("interrupted") {
            break;
        }
        cluster.kill_server(id);
        cluster.start_server(id);
        cluster.wait_for_server(id).await;
    }
    std::fs::write(&start_flag, "").expect("the file is writable");
    let output = following.wait().await;
    assert_eq!((output.code, output.stdout.as_str()), (0, "at last\n"), "{output:?}");
    assert!(output.stderr.contains("interrupted"), "{output:?}");
}

/// Waits until a server has opened a log stream since it started, and returns its ID.
async fn wait_for_log_stream(cluster: &Cluster) -> u64 {
    const OPENED: &str = r#"boss_server_calls_total{method="/boss.v1.Pods/Logs",code="Ok"}"#;
    let find = async || {
        for id in cluster.server_ids() {
            let response = http::get(&cluster.addresses(id).http, "/metrics").await;
            if response.is_ok_and(|(_, metrics)| metrics.contains(OPENED)) {
                return Ok(id);
            }
        }
        Err("no server has opened one")
    };
    cluster.wait("a log stream is open", find).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bossctl_watch_resumes_after_its_server_dies() {
    let mut cluster = Cluster::start(Spec { servers: 3, nodes: 0, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let watching = bossctl.start(&["get", "serviceaccounts", "-w"], None);
    // Kill the servers in turn to hit the one in use.
    for id in cluster.server_ids() {
        cluster.kill_server(id);
        let name = format!("seen-{id}");
        let client = cluster.client(id % 3 + 1);
        let created = client.create(boss_proto::object::Resource::into_object(
            boss_chaos_tests::manifests::record(&name, "x"),
        ));
        created.await.unwrap_or_else(|error| panic!("failed to write {name}: {error}"));
        cluster
            .wait(format!("{name} is shown"), async || {
                wait::holds(watching.stdout().contains(&name), watching.stdout())
            })
            .await;
        cluster.start_server(id);
        cluster.wait_for_server(id).await;
    }
    let shown = watching.stdout();
    for id in cluster.server_ids() {
        assert_eq!(shown.matches(&format!("seen-{id}")).count(), 1, "{shown}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn exit_codes_identify_the_error() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let admin = Bossctl::of(&cluster);
    assert_exit_code(&admin, &["get", "pods", "-o", "xml"], code::BAD_INPUT).await;
    assert_exit_code(&admin, &["get", "zeppelins"], code::BAD_INPUT).await;
    assert_exit_code(&admin, &["get", "pod", "none"], code::NOT_FOUND).await;
    assert_exit_code(&admin, &["auth", "can-i", "create", "pods"], 0).await;
    assert_exit_code(
        &admin,
        &["--server", "127.0.0.1:1", "--timeout", "1s", "get", "pods"],
        code::UNAVAILABLE,
    )
    .await;

    let (mallory, config) = bossctl_for_user(&cluster, &admin, "mallory").await;
    assert_exit_code(&mallory, &["get", "pods"], code::FORBIDDEN).await;
    assert_exit_code(&mallory, &["auth", "can-i", "create", "pods"], code::FAILED).await;
    assert!(mallory.succeed(&["whoami"]).await.contains("mallory"));
    let mode = std::os::unix::fs::PermissionsExt::mode(
        &std::fs::metadata(&config).expect("the file exists").permissions(),
    );
    assert_eq!(mode & 0o777, 0o600, "only the owner can read a context file");
}

/// Returns a bossctl with a token for this user, without groups, and the path of its context file.
pub(crate) async fn bossctl_for_user(
    cluster: &Cluster,
    admin: &Bossctl,
    name: &str,
) -> (Bossctl, std::path::PathBuf) {
    let token = cluster.dir().join(format!("{name}.token")).display().to_string();
    let dir = cluster.layout().directory().display().to_string();
    admin.succeed(&["cluster", "token", "--dir", &dir, "--user", name, "--out", &token]).await;
    let config = cluster.dir().join(format!("{name}.toml"));
    let bossctl = Bossctl::with_config(cluster.dir(), &config);
    let ca = cluster.layout().ca_path().display().to_string();
    let api = cluster.addresses(1).api.clone();
    bossctl
        .succeed(&["context", "set", "prod", "--server", &api, "--ca", &ca, "--token-file", &token])
        .await;
    bossctl.succeed(&["context", "use", "prod"]).await;
    (bossctl, config)
}

#[tokio::test(flavor = "multi_thread")]
async fn permissions_are_listed_and_explained() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let admin = Bossctl::of(&cluster);
    let (alice, _) = bossctl_for_user(&cluster, &admin, "alice").await;
    assert_eq!(
        alice.succeed(&["auth", "can-i", "--list"]).await.lines().count(),
        1,
        "only the headers"
    );
    admin.succeed(&["apply", "-f", &manifests::example("rbac.yaml")]).await;

    let permissions = alice.succeed(&["auth", "can-i", "--list"]).await;
    assert!(
        permissions.contains("get,list,watch")
            && permissions.contains("RoleBinding default/pod-readers"),
        "{permissions}"
    );
    let explanation = alice.succeed(&["auth", "explain", "get", "pods"]).await;
    assert!(
        explanation.starts_with("yes")
            && explanation.contains("Role default/pod-reader")
            && explanation.contains("User alice"),
        "{explanation}"
    );

    // Only users who can read roles are told which role would help. Asking about another user needs
    // a permission.
    let denied = admin
        .run(&["auth", "explain", "delete", "pods", "--user", "alice", "--group", "devs"])
        .await;
    assert_eq!(denied.code, code::FAILED, "{denied:?}");
    assert!(
        denied.stdout.starts_with("no") && denied.stdout.contains("ClusterRole edit"),
        "{denied:?}"
    );
    assert_exit_code(&alice, &["auth", "explain", "get", "pods", "--user", "bob"], code::FORBIDDEN)
        .await;
    let self_check = alice.run(&["auth", "explain", "delete", "pods"]).await;
    assert!(
        self_check.code == code::FAILED && !self_check.stdout.contains("ClusterRole"),
        "{self_check:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_aggregated_role_follows_label_changes() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let admin = Bossctl::of(&cluster);
    let (alice, _) = bossctl_for_user(&cluster, &admin, "alice").await;
    let role = |name: &str, rest: &str| {
        format!(
            "apiVersion: boss.dev/v1\nkind: ClusterRole\nmetadata:\n  name: {name}\n{rest}\n---\n"
        )
    };
    let rules = "rules:\n- verbs: [get, list]\n  resources: [pods]";
    let manifest = role("team", "aggregationRule:\n  clusterRoleSelectors: [\"team=web\"]")
        + &role("reads-pods", &format!("  labels: {{team: web}}\n{rules}"))
        + "apiVersion: boss.dev/v1\nkind: ClusterRoleBinding\nmetadata:\n  name: team\nroleRef:\n  kind: ClusterRole\n  name: team\nsubjects:\n- kind: User\n  name: alice\n";
    let applied = admin.run_with_input(&["apply", "-f", "-"], &manifest).await;
    assert_eq!(applied.code, 0, "{applied:?}");
    let explanation = alice.succeed(&["auth", "explain", "list", "pods"]).await;
    assert!(explanation.contains("ClusterRole team, from ClusterRole reads-pods"), "{explanation}");
    let moved = admin
        .run_with_input(
            &["apply", "-f", "-"],
            &role("reads-pods", &format!("  labels: {{team: db}}\n{rules}")),
        )
        .await;
    assert_eq!(moved.code, 0, "{moved:?}");
    assert_exit_code(&alice, &["auth", "can-i", "list", "pods"], code::FAILED).await;
    let bad = role("all", "aggregationRule:\n  clusterRoleSelectors: [\"\"]");
    let refused = admin.run_with_input(&["apply", "-f", "-"], &bad).await;
    assert!(
        refused.code == code::BAD_INPUT && refused.stderr.contains("clusterRoleSelectors[0]"),
        "{refused:?}"
    );
}

async fn assert_exit_code(bossctl: &Bossctl, args: &[&str], code: i32) {
    let output = bossctl.run(args).await;
    assert_eq!(output.code, code, "bossctl {args:?}: {output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_of_the_control_plane_is_shown() {
    let cluster = Cluster::start(Spec { servers: 3, nodes: 0, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let status = bossctl.succeed(&["cluster", "status"]).await;
    assert!(status.contains("leader") && status.matches("follower").count() == 2, "{status}");
    let members = bossctl.succeed(&["cluster", "members"]).await;
    for id in cluster.server_ids() {
        assert!(members.contains(&cluster.addresses(id).api), "{members}");
    }
    assert!(bossctl.succeed(&["version"]).await.contains(env!("CARGO_PKG_VERSION")));
    assert!(bossctl.succeed(&["completion", "bash"]).await.contains("bossctl"));
}

#[tokio::test(flavor = "multi_thread")]
async fn events_show_the_history_of_a_pod() {
    let cluster = Cluster::start(Spec { servers: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    cluster
        .admin()
        .create(boss_chaos_tests::manifests::shell_pod("story", "exit 0"))
        .await
        .expect("the create succeeds");
    cluster.wait_for_phase("story", "Succeeded").await;
    cluster
        .wait("the events are recorded", async || {
            let events = bossctl.succeed(&["events", "--for", "pod/story"]).await;
            wait::holds(events.contains("Scheduled"), events)
        })
        .await;
    let (events, _) =
        cluster.admin().list::<v1::Event>("default").await.expect("the list succeeds");
    let is_about_pod = |event: &&v1::Event| {
        event.involved_object.as_ref().is_some_and(|object| object.name == "story")
    };
    assert!(events.iter().filter(is_about_pod).count() >= 1, "{events:?}");
}
