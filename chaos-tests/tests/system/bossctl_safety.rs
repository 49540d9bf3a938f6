//! Tests that `bossctl` changes and deletes exactly what the user asked for: all of it, and nothing
//! else.

use boss_chaos_tests::{
    bossctl_run::{Bossctl, Output},
    cluster::{Cluster, Spec},
};
use serde_json::Value;

const BAD_INPUT: i32 = 2;
const NOT_FOUND: i32 = 3;

const MAP: &str = "apiVersion: boss.dev/v1\nkind: ConfigMap\nmetadata: {name: kept, labels: {l: x}}\ndata: {a: b}\n";

async fn start_cluster() -> (Cluster, Bossctl) {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    (cluster, bossctl)
}

async fn apply(bossctl: &Bossctl, manifest: &str) -> Output {
    bossctl.run_with_input(&["apply", "-f", "-"], manifest).await
}

async fn apply_ok(bossctl: &Bossctl, manifest: &str) -> String {
    let output = apply(bossctl, manifest).await;
    assert_eq!(output.code, 0, "{output:?}");
    output.stdout
}

async fn get_json(bossctl: &Bossctl, object: &str) -> Value {
    let text = bossctl.succeed(&["get", object, "-o", "json"]).await;
    serde_json::from_str(&text).expect("the text is valid JSON")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blank_flag_value_is_ignored_by_reads_and_rejected_by_writes() {
    let (_cluster, bossctl) = start_cluster().await;
    apply_ok(&bossctl, MAP).await;
    for args in [
        &["delete", "configmaps", "--all", "-n", ""][..],
        &["delete", "configmaps", "-l", ""],
        &["delete", "configmaps", "--field-selector", " "],
        &["delete", "configmap", "kept", "-n", ""],
        &["patch", "configmap", "kept", "-p", "{}", "-n", ""],
        &["delete", "namespaces", "--all", "-n", "default"],
        &["delete", "namespace", "x", "-n", "default"],
        &["delete", "nodes", "-l", "x=y", "-n", "default"],
    ] {
        let refused = bossctl.run(args).await;
        assert_eq!(refused.code, BAD_INPUT, "{args:?}: {refused:?}");
        let reasons = ["blank", "are not namespaced"].iter();
        assert!(reasons.clone().any(|reason| refused.stderr.contains(reason)), "{refused:?}");
    }
    let all = bossctl.succeed(&["get", "configmaps", "-n", "", "-l", "", "-o", "name"]).await;
    assert_eq!(all.replace("configmaps/kube-root-ca.crt\n", ""), "configmaps/kept\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manifest_with_an_error_writes_none_of_its_documents() {
    let (_cluster, bossctl) = start_cluster().await;
    apply_ok(&bossctl, MAP).await;
    let before = get_json(&bossctl, "configmap/kept").await;
    let emptied = MAP.replace("data: {a: b}\n", "");
    // The indented lines alone form a valid object that lacks its data.
    let indented: String = emptied.lines().map(|line| format!("  {line}\n")).collect();
    for bad in [
        format!("{indented}data: {{a: b}}\n"),
        format!("{emptied}---\nkind: Pot\n"),
        format!("{emptied}---\na: [b\n"),
        format!("{emptied}dat: {{a: b}}\n"),
    ] {
        let refused = apply(&bossctl, &bad).await;
        assert_eq!((refused.code, &*refused.stdout), (BAD_INPUT, ""), "{bad}: {refused:?}");
        for command in ["replace", "delete"] {
            let refused = bossctl.run_with_input(&[command, "-f", "-"], &bad).await;
            assert_eq!((refused.code, &*refused.stdout), (BAD_INPUT, ""), "{command}: {refused:?}");
        }
    }
    assert_eq!(get_json(&bossctl, "configmap/kept").await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn applying_an_empty_list_clears_the_field() {
    let (_cluster, bossctl) = start_cluster().await;
    let binding = |subjects: &str| {
        format!(
            "apiVersion: boss.dev/v1\nkind: RoleBinding\nmetadata: {{name: b}}\n\
             roleRef: {{kind: ClusterRole, name: view}}\nsubjects: {subjects}\n"
        )
    };
    let created = bossctl
        .run_with_input(&["create", "-f", "-"], &binding("[{kind: User, name: rita}]"))
        .await;
    assert_eq!(created.code, 0, "{created:?}");
    assert_eq!(apply_ok(&bossctl, &binding("[]")).await, "rolebindings/b configured\n");
    assert_eq!(get_json(&bossctl, "rolebinding/b").await["subjects"], Value::Null);

    let role = |rules: &str| {
        format!("apiVersion: boss.dev/v1\nkind: Role\nmetadata: {{name: r}}\nrules: {rules}\n")
    };
    apply_ok(&bossctl, &role("[{verbs: [get], resources: [pods]}]")).await;
    let patch = r#"{"rules":[{"verbs":["get"],"resources":["secrets"]}]}"#;
    bossctl.succeed(&["patch", "role", "r", "-p", patch]).await;
    // Another field manager now owns the rules, so apply reports a conflict.
    let refused = apply(&bossctl, &role("[]")).await;
    assert!(refused.code == 6 && refused.stderr.contains("rules"), "{refused:?}");
    let forced =
        bossctl.run_with_input(&["apply", "--force-conflicts", "-f", "-"], &role("[]")).await;
    assert_eq!(forced.stdout, "roles/r configured\n", "{forced:?}");
    assert_eq!(get_json(&bossctl, "role/r").await["rules"], Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn list_output_can_be_reapplied_and_diff_hides_secret_values() {
    let (_cluster, bossctl) = start_cluster().await;
    apply_ok(&bossctl, MAP).await;
    apply_ok(&bossctl, &MAP.replace("kept", "other")).await;
    let exported = bossctl.succeed(&["get", "configmaps", "-l", "l=x", "-o", "json"]).await;
    bossctl.succeed(&["delete", "configmaps", "-l", "l=x"]).await;
    assert_eq!(apply_ok(&bossctl, &exported).await.lines().count(), 2);
    assert_eq!(get_json(&bossctl, "configmap/kept").await["data"]["a"], "b");

    let secret = "apiVersion: boss.dev/v1\nkind: Secret\nmetadata: {name: s}\nstringData: {a: b}\n";
    let diff = async |manifest: &str| bossctl.run_with_input(&["diff", "-f", "-"], manifest).await;
    let new = diff(secret).await;
    assert!(new.code == 1 && new.stdout.contains("a: (hidden)"), "{new:?}");
    apply_ok(&bossctl, secret).await;
    let same = diff(secret).await;
    assert_eq!((same.code, &*same.stdout), (0, ""), "{same:?}");
    let changed = diff(&secret.replace("a: b", "a: c")).await;
    assert!(changed.code == 1 && changed.stdout.contains("(hidden, changed)"), "{changed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn dry_run_and_diff_accept_objects_in_a_namespace_that_the_manifest_creates() {
    let (_cluster, bossctl) = start_cluster().await;
    let new = format!(
        "apiVersion: boss.dev/v1\nkind: Namespace\nmetadata: {{name: new}}\n---\n{}",
        MAP.replace("name: kept", "name: kept, namespace: new")
    );
    let dry = bossctl.run_with_input(&["apply", "--dry-run", "-f", "-"], &new).await;
    assert_eq!((dry.code, dry.stdout.matches("created (dry run)").count()), (0, 2), "{dry:?}");
    let diff = bossctl.run_with_input(&["diff", "-f", "-"], &new).await;
    assert_eq!((diff.code, diff.stdout.matches("--- /dev/null").count()), (1, 2), "{diff:?}");
    let missing_namespace = new.replace("namespace: new", "namespace: old");
    let refused = bossctl.run_with_input(&["diff", "-f", "-"], &missing_namespace).await;
    assert!(refused.code == NOT_FOUND && refused.stderr.contains("old"), "{refused:?}");
    assert_eq!(bossctl.run(&["get", "namespace", "new"]).await.code, NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn many_objects_are_applied_and_deleted_together_and_each_is_reported() {
    let (_cluster, bossctl) = start_cluster().await;
    let mut manifests: Vec<String> =
        (0..300).map(|number| MAP.replace("kept", &format!("m-{number}"))).collect();
    // An invalid name rejects the whole file, like any other client-side error.
    let broken = format!("{}---\n{}", manifests.join("---\n"), MAP.replace("kept", "Bad"));
    let refused = apply(&bossctl, &broken).await;
    assert_eq!((refused.code, &*refused.stdout), (BAD_INPUT, ""));
    assert!(refused.stderr.contains("metadata.name"), "{}", refused.stderr);
    // An error that only the server detects does not block the other objects.
    manifests.push(MAP.replace("kept", "bad").replace("a: b", "a b: c"));
    let manifests = manifests.join("---\n");
    let created = apply(&bossctl, &manifests).await;
    assert_eq!((created.code, created.stdout.matches(" created\n").count()), (BAD_INPUT, 300));
    assert!(created.stderr.contains("configmaps/bad"), "{}", created.stderr);
    assert_eq!(apply(&bossctl, &manifests).await.stdout.matches(" unchanged\n").count(), 300);
    let deleted = bossctl.run_with_input(&["delete", "-f", "-"], &manifests).await;
    assert_eq!(deleted.stdout.matches(" deleted\n").count(), 300, "{}", deleted.stderr);
    assert_eq!(bossctl.succeed(&["get", "configmaps", "-o", "name"]).await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn revoking_an_unknown_credential_fails() {
    let (_cluster, bossctl) = start_cluster().await;
    let token = bossctl.succeed(&["token", "create", "--node", "--name", "n"]).await;
    assert!(!token.is_empty());
    let list = bossctl.succeed(&["token", "list"]).await;
    let id = list.lines().nth(1).and_then(|row| row.split_whitespace().next());
    let id = id.expect("the token is listed");
    for unknown in ["zzz", "0b0b7d8e", &format!("{id}0")] {
        let refused = bossctl.run(&["token", "revoke", unknown]).await;
        assert_eq!((refused.code, &*refused.stdout), (NOT_FOUND, ""), "{refused:?}");
    }
    let refused = bossctl.run(&["certs", "revoke", "--serial", "4f0a"]).await;
    assert_eq!((refused.code, &*refused.stdout), (NOT_FOUND, ""), "{refused:?}");
    bossctl.succeed(&["token", "revoke", &id[..8]]).await;
    let list = bossctl.succeed(&["token", "list"]).await;
    assert!(list.contains("revoked"), "{list}");
}
