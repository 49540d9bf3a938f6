//! Tests checkpoints of a Python program whose files and sockets have lost their paths.

use boss_chaos_tests::{binaries, bossctl_run::Bossctl, cluster::Cluster};

use crate::{checkpoints::on_cluster, hibernation::assert_fails};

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
