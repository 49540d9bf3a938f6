//! Tests checkpoints of Python programs with unusual process trees, and with files and sockets that
//! have lost their paths.

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, WAIT_TIMEOUT},
};
use boss_client::Sandbox;

use crate::{checkpoints::on_cluster, hibernation::assert_fails, snapshots::apply};

const REQUEST: &str = "import socket, time
while True:
    try: print(socket.create_connection(('127.0.0.1', 8080)).recv(9999).decode()); break
    except ConnectionRefusedError: time.sleep(0.05)";
const TWO_LINKS: &str = "import os, socket, time
server = socket.create_server('/first', family=socket.AF_UNIX); os.link('/first', '/second')
time.sleep(600)";

#[test]
fn files_and_sockets_outlive_their_paths_in_every_network_mode() {
    on_cluster(
        2,
        |_| (),
        async |cluster: Cluster| {
            let bossctl = Bossctl::of(&cluster);
            let run = async |line: &str, rest: &[&str]| {
                bossctl.succeed(&line.split(' ').chain(rest.to_vec()).collect::<Vec<_>>()).await
            };
            let image = binaries::find_tool("tools/python.tar").display().to_string();
            run("--timeout 5m image import", &[&image]).await;
            run("label --overwrite namespace default boss.dev/enforce=privileged", &[]).await;
            let assert_intact = async |pod: &str| {
                let response = run(&format!("exec {pod} -- python3 -c"), &[REQUEST]).await;
                assert_eq!(response, "intact\n", "{pod}");
            };
            for mode in ["nat", "none", "host"] {
                let start = format!(
                    "run -d --name {mode} --network {mode} --stop-timeout 0 --tmpfs /memory \
                     -v {mode}:/claim localhost/python python3 -c"
                );
                let program = include_str!("stale_paths.py");
                run(&start, &[program, "/work", "/memory", "/dev/shm", "/claim"]).await;
                assert_intact(mode).await;
                run("suspend --hibernate", &[mode]).await;
                assert_intact(mode).await;
            }
            run("move nat", &[]).await;
            assert_intact("nat").await;

            run("command run -d nat -- python3 -c", &[TWO_LINKS]).await;
            run("exec nat -- sh -c", &["until test -e /second; do sleep 0.02; done"]).await;
            let refusal = "process \"python3\" has the Unix socket \"/first\"";
            assert_fails(&bossctl, "suspend --hibernate nat", refusal).await;
            assert_intact("nat").await;
        },
    );
}

#[test]
fn a_process_tree_is_restored_or_refused_while_it_still_runs() {
    /// Prints the PID, parent, group and session of the program's live processes.
    const LIST: &str = "until test -e /built; do sleep 0.02; done
        cat /proc/[0-9]*/stat | grep '(python3) [^Z]' | cut -d ' ' -f 1,4-6";
    on_cluster(
        1,
        |_| (),
        async |cluster: Cluster| {
            let bossctl = Bossctl::of(&cluster);
            let image = binaries::find_tool("tools/python.tar").display().to_string();
            bossctl.succeed(&["--timeout", "5m", "image", "import", &image]).await;
            for (name, steps, refusal) in [
                ("unreaped-command", "(s(z)z)", None),
                ("unreaped-jobs", "(s(gz)(g(z)z)()z)", None),
                ("daemon", "(s()z)w", None),
                ("late-setsid", "(s(()s))", None),
                ("zombie-of-subreaper", "(sr(s(z)z)w)", None),
                ("daemon-of-subreaper", "(sr(s()z)w)", Some("subreaper")),
                ("abandoned-group", "(g()j)", Some("its leader has left")),
            ] {
                let container = serde_json::json!({
                    "name": "main", "image": "localhost/python", "imagePullPolicy": "Never", "init": false,
                    "command": ["python3", "-c", include_str!("process_tree.py"), steps],
                });
                let spec =
                    format!("{{terminationGracePeriodSeconds: 0, containers: [{container}]}}");
                apply(
                    &bossctl,
                    &[&format!("kind: Pod\nmetadata: {{name: {name}}}\nspec: {spec}\n")],
                )
                .await;
                let sandbox = Sandbox::named(&cluster.client(1), "default", name);
                sandbox.wait_ready(WAIT_TIMEOUT).await.unwrap();
                let list = async || bossctl.succeed(&["exec", name, "--", "sh", "-c", LIST]).await;
                let before = list().await;
                assert!(before.starts_with("1 0 1 1\n"), "{name}: {before}");
                match refusal {
                    Some(cause) => {
                        assert_fails(&bossctl, &format!("suspend --hibernate {name}"), cause).await
                    }
                    None => drop(sandbox.hibernate(None).await.unwrap()),
                }
                assert_eq!(list().await, before, "{name}");
            }
        },
    );
}
