//! Tests the records that sandboxes leave, through `bossctl history`, `bossctl logs` and the SDK.
#![expect(clippy::unwrap_used, reason = "its helpers are part of the tests")]

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    wait,
};
use boss_proto::{
    annotations,
    v1::{self, SandboxRecord},
};
use bossctl_bootstrap::dev::shell_image;

use crate::{secrets::files_with, snapshots::apply};

const NAMESPACE: &str = "kind: Namespace\nmetadata: {name: team}";
const IDLE: &str = "trap exit TERM; echo ready; sleep 600 & wait";

async fn start(nodes: usize) -> Cluster {
    let cluster = Cluster::prepare(Spec { servers: 1, nodes, ..Spec::default() });
    shell_image::preload(cluster.layout()).unwrap();
    cluster.bring_up().await
}

async fn bossctl(cluster: &Cluster, line: &str) -> String {
    Bossctl::of(cluster).succeed(&line.split(' ').collect::<Vec<_>>()).await
}

/// Runs `bossctl LINE sh -c SCRIPT`, and checks its exit code.
async fn shell(cluster: &Cluster, line: &str, script: &str, code: i32) {
    let args: Vec<_> = line.split(' ').chain(["sh", "-c", script]).collect();
    let output = Bossctl::of(cluster).run(&args).await;
    assert_eq!(output.code, code, "{output:?}");
}

async fn run(cluster: &Cluster, options: &str, script: &str, code: i32) {
    shell(cluster, &format!("run --network none {options} localhost/shell"), script, code).await;
}

async fn deleted_record(cluster: &Cluster, namespace: &str, name: &str) -> SandboxRecord {
    cluster.wait_until_deleted::<v1::Pod>(namespace, name).await;
    cluster.client(1).sandbox_record(namespace, name).await.unwrap()
}

fn exit_codes(record: &SandboxRecord) -> Vec<i32> {
    record.commands.iter().map(|entry| entry.command.as_ref().unwrap().exit_code.unwrap()).collect()
}

/// Waits until the node's records contain the text, or no longer do.
async fn wait_for_disk(cluster: &Cluster, node: usize, text: &str, is_expected: bool) {
    let dir = cluster.node_state_dir(node).join("history");
    let holds = async || {
        let files = files_with(&dir, text);
        let is_spooled = files.iter().any(|file| file.contains("/spool/"));
        wait::holds(!is_spooled && files.is_empty() != is_expected, format!("{files:?}"))
    };
    cluster.wait(format!("node {node} stores {text}: {is_expected}"), holds).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_sandbox_is_found_with_its_cause_usage_commands_and_output() {
    let cluster = start(1).await;
    let greedy =
        r"printf 'last \033[2Jwords\n'; exec busybox dd if=/dev/zero of=/dev/null bs=200M count=1";
    run(&cluster, "--rm --name greedy --memory 32Mi --label job=7", greedy, 137).await;
    let record = deleted_record(&cluster, "default", "greedy").await;
    assert_eq!((&*record.reason, record.exit_code), ("OutOfMemory", Some(137)), "{record:?}");
    assert!((24..40).contains(&(record.containers[0].peak_memory_bytes >> 20)), "{record:?}");
    assert!(record.creator.contains("admin"), "{record:?}");
    let text = bossctl(&cluster, "history greedy").await;
    assert!(text.contains(r"last \u{1b}[2Jwords") && !text.contains('\x1b'), "{text}");
    for target in [record.id.as_str(), "--history greedy", "--history -l job=7"] {
        assert_eq!(bossctl(&cluster, &format!("logs {target}")).await, "last \x1b[2Jwords\n");
    }
    let by_name = Bossctl::of(&cluster).run(&["logs", "greedy"]).await;
    assert_eq!(by_name.code, 3, "not found");
    assert!(by_name.stdout.is_empty() && by_name.stderr.contains("--history"), "{by_name:?}");

    run(&cluster, "--detach --name brief --env KEY=hunter2", IDLE, 0).await;
    shell(&cluster, "exec --env OTHER=hunter2 brief --", "echo $KEY; exit 3", 3).await;
    shell(&cluster, "command run --env OTHER=hunter2 brief --", "echo failing; exit 4", 4).await;
    let live = cluster.client(1).sandbox_record("default", "brief").await.unwrap();
    assert_eq!((&*live.state, exit_codes(&live)), ("Running", vec![3, 4]));
    bossctl(&cluster, "extend --exact brief 1s").await;
    let record = deleted_record(&cluster, "default", "brief").await;
    assert_eq!((&*record.reason, exit_codes(&record)), ("Expired", vec![3, 4]), "{record:?}");
    assert_eq!(record.commands[1].output, "failing\n");
    wait_for_disk(&cluster, 0, "failing", true).await;
    wait_for_disk(&cluster, 0, "hunter2", false).await;
    assert!(bossctl(&cluster, "df").await.contains("Records"));
    for (options, expected) in
        [("--limit 9", "brief greedy"), ("--limit 1", "brief"), ("-l job=7", "greedy")]
    {
        let table = bossctl(&cluster, &format!("history {options}")).await;
        let names: Vec<_> = table.lines().skip(1).filter_map(|row| row.split(' ').next()).collect();
        assert_eq!(names.join(" "), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_and_output_need_exec_can_be_disabled_and_end_with_their_namespace() {
    let mut cluster = start(1).await;
    let manifests = [
        NAMESPACE,
        "kind: Role\nmetadata: {name: exec, namespace: team}\n\
         rules: [{verbs: [list, create], resources: [pods, pods/exec]}]",
        "kind: RoleBinding\nmetadata: {name: eve, namespace: team}\n\
         roleRef: {kind: ClusterRole, name: view}\nsubjects: [{kind: User, name: eve}]",
        "kind: RoleBinding\nmetadata: {name: max, namespace: team}\n\
         roleRef: {kind: Role, name: exec}\nsubjects: [{kind: User, name: max}]",
        "kind: Secret\nmetadata: {name: key, namespace: team}\nstringData: {KEY: value}",
        "kind: Pod\nmetadata: {name: keyed, namespace: team}\n\
         spec: {sandboxClass: container, network: {mode: none}, restartPolicy: Never, containers: [{name: main, \
         image: localhost/shell, imagePullPolicy: Never, command: [echo, private], envFrom: [{secretRef: {name: key}}]}]}",
    ];
    apply(&Bossctl::of(&cluster), &manifests).await;
    run(&cluster, "--rm -n team --name plain", "echo private", 0).await;
    bossctl(&cluster, "wait -n team --timeout 30s keyed").await;
    bossctl(&cluster, "rm -n team keyed").await;
    for (user, name, withheld) in
        [("eve", "plain", "Forbidden"), ("max", "plain", ""), ("max", "keyed", "Forbidden")]
    {
        assert_eq!(
            deleted_record(&cluster, "team", name).await.containers[0].log[0].content,
            "private"
        );
        let record = cluster.user_client(user, 1).sandbox_record("team", name).await.unwrap();
        assert_eq!((&*record.withheld, &*record.reason), (withheld, "Completed"), "{record:?}");
        assert_eq!(format!("{record:?}").contains("private"), withheld.is_empty(), "{record:?}");
    }
    let stranger = cluster.user_client("sam", 1);
    assert!(stranger.history("team", "", 1).await.is_err());
    assert!(stranger.sandbox_record("team", "plain").await.is_err());
    wait_for_disk(&cluster, 0, "private", true).await;

    bossctl(&cluster, "annotate namespace team boss.dev/record-commands=false").await;
    run(&cluster, "--rm -n team --name quiet", "echo unrecorded", 0).await;
    let record = deleted_record(&cluster, "team", "quiet").await;
    assert!(record.withheld == "Disabled" && record.containers[0].log.is_empty(), "{record:?}");
    wait_for_disk(&cluster, 0, &record.id, true).await;
    wait_for_disk(&cluster, 0, "unrecorded", false).await;

    bossctl(&cluster, "delete namespace team").await;
    cluster.wait_until_deleted::<v1::Namespace>("", "team").await;
    apply(&Bossctl::of(&cluster), &[NAMESPACE]).await;
    assert_eq!(cluster.client(1).history("team", "", 9).await.unwrap(), []);
    let by_id = cluster.client(1).sandbox_record("team", &record.id).await;
    assert!(matches!(by_id, Err(boss_client::Error::NotFound(_))), "{by_id:?}");
    // An agent prunes when it starts.
    cluster.kill_node(0);
    cluster.start_node(0);
    wait_for_disk(&cluster, 0, "private", false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_is_stored_once_and_outlives_all_nodes_that_had_it_if_they_are_drained() {
    let mut cluster = start(3).await;
    cluster.kill_node(2);
    bossctl(&cluster, "delete node node-3").await;
    run(&cluster, "--rm --name episode", "echo cause-$((6 * 7))", 0).await;
    for node in [0, 1] {
        wait_for_disk(&cluster, node, "cause-42", true).await;
    }
    bossctl(&cluster, "drain node-1").await;
    assert_eq!(files_with(&cluster.node_state_dir(1).join("history"), "cause-42").len(), 1);
    let plan = Bossctl::of(&cluster).run(&["drain", "node-2", "--dry-run"]).await;
    assert!(plan.stderr.contains("the records of sandboxes stay on node-2"), "{plan:?}");

    cluster.start_node(2);
    let is_drained = async || {
        let output = Bossctl::of(&cluster).run(&["drain", "node-2"]).await;
        wait::holds(output.code == 0 && !output.stderr.contains("records"), format!("{output:?}"))
    };
    cluster.wait("the new node takes the records", is_drained).await;
    for node in [0, 1] {
        cluster.kill_node(node);
    }
    bossctl(&cluster, "delete node node-1 node-2").await;
    assert_eq!(bossctl(&cluster, "logs --history episode").await, "cause-42\n");
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn records_survive_a_killed_agent_and_the_loss_of_their_node() {
        let mut cluster = start(2).await;
        bossctl(&cluster, &format!("cordon {}", cluster.node_name(1))).await;
        run(&cluster, "--detach --name work", IDLE, 0).await;
        shell(&cluster, "exec work --", "exit 3", 3).await;
        run(&cluster, "--rm --name early", "echo spooled", 0).await;
        cluster.wait_until_deleted::<v1::Pod>("default", "early").await;
        cluster.kill_node(0);
        cluster.start_node(0);
        bossctl(&cluster, "rm -f work").await;
        run(&cluster, "--name kept", "echo undeleted; exit 5", 5).await;
        for text in ["spooled", "exit 3", "undeleted"] {
            wait_for_disk(&cluster, 1, text, true).await;
        }
        cluster.kill_node(0);
        assert_eq!(bossctl(&cluster, "logs --history kept").await, "undeleted\n");
        bossctl(&cluster, &format!("delete node {}", cluster.node_name(0))).await;
        assert_eq!(bossctl(&cluster, "logs --history early").await, "spooled\n");
        assert_eq!(exit_codes(&deleted_record(&cluster, "default", "work").await), [3]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_removal_after_a_run_never_loses_its_exit_code() {
        let cluster = start(1).await;
        for index in 0..25 {
            run(&cluster, &format!("--rm --name run-{index}"), "exit 2", 2).await;
        }
        let records = cluster.client(1).history("default", "", 100).await.unwrap();
        let ends: Vec<_> =
            records.iter().map(|record| (&*record.reason, record.exit_code)).collect();
        assert_eq!(ends, [("Error", Some(2)); 25]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_moved_sandbox_has_one_record_and_its_fork_another() {
        let cluster = start(2).await;
        run(&cluster, "--detach --name work", IDLE, 0).await;
        shell(&cluster, "exec work --", "exit 3", 3).await;
        for line in ["stop work", "move work", "start work"] {
            bossctl(&cluster, line).await;
        }
        shell(&cluster, "exec work --", "exit 4", 4).await;
        let fork = bossctl(&cluster, "fork work").await.trim().to_owned();
        shell(&cluster, &format!("exec {fork} --"), "exit 5", 5).await;
        bossctl(&cluster, &format!("rm -f work {fork}")).await;
        let record = deleted_record(&cluster, "default", "work").await;
        assert_eq!((&*record.reason, exit_codes(&record)), ("Deleted", vec![3, 4]), "{record:?}");
        assert!(record.events.iter().any(|event| event.r#type == "Moved"), "{record:?}");
        assert_eq!(exit_codes(&deleted_record(&cluster, "default", &fork).await), [5]);
        assert_eq!(cluster.client(1).history("default", "", 9).await.unwrap().len(), 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_has_the_e2b_metadata_and_names_a_timeout_in_the_queue() {
    let cluster = start(1).await;
    bossctl(&cluster, "cordon node-1").await;
    let pod = r#"kind: Pod
metadata: {name: late, annotations: {E2B: '{"templateId": "base", "metadata": {"task": "4711"}}'}}
spec: {queue: {timeoutSeconds: 1}, containers: [{name: main, image: localhost/shell}]}"#;
    apply(&Bossctl::of(&cluster), &[&pod.replace("E2B", annotations::E2B_SANDBOX)]).await;
    assert_eq!(deleted_record(&cluster, "default", "late").await.reason, "QueueTimeout");
    let text = bossctl(&cluster, "history late").await;
    assert!(text.contains("task=4711"), "{text}");
}
