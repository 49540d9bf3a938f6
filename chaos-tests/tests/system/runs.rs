//! `bossctl run` and what goes with it, as people know it from docker: output and exit codes to the byte, a terminal that one
//! leaves and comes back to, and pods by their names.

mod shortcuts;
mod signals;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    needs,
    typing::Typing,
    wait,
};
use boss_proto::v1;
use nix::sys::signal::Signal;

use crate::containers;

const IMAGE: &str = "localhost/shell";

async fn cluster() -> Cluster {
    containers::cluster(Spec { servers: 1, ..Spec::default() }).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_is_run_with_all_of_its_input_output_and_its_exit_code() {
    let cluster = cluster().await;
    let bossctl = Bossctl::of(&cluster);
    let run = async |args: &[&str], input: &str| {
        let args = [&["run", "--rm"], args].concat();
        let told = bossctl.run_with_input(&args, input).await;
        (told.code, told.stdout, told.stderr)
    };
    let script = "echo out; echo err >&2; printf end; exit 7";
    let (code, stdout, stderr) = run(&[IMAGE, "sh", "-c", script], "").await;
    assert_eq!((code, &*stdout, &*stderr), (7, "out\nend", "err\n"));

    // More than is kept for anybody: the program waits for its reader.
    let count = "i=0; while [ $i -lt 40000 ]; do i=$((i+1)); echo line $i of them; done";
    let (code, stdout, _) = run(&[IMAGE, "sh", "-c", count], "").await;
    assert_eq!((code, stdout.lines().count()), (0, 40_000));
    assert!(stdout.ends_with("line 40000 of them\n"));

    let (code, stdout, _) = run(&["-i", IMAGE, "cat"], "one\ntwo").await;
    assert_eq!((code, &*stdout), (0, "one\ntwo"));
    let (code, stdout, _) =
        run(&["-e", "A=$(B)", "-w", "/etc", IMAGE, "sh", "-c", "echo $A $PWD"], "").await;
    assert_eq!((code, &*stdout), (0, "$(B) /etc\n"));

    for (args, code, why) in [
        (&[IMAGE, "no-such-program"][..], 127, "no-such-program"),
        (&[IMAGE, "/etc/passwd"], 126, "/etc/passwd"),
        (&["--pull", "never", "localhost/none"], 125, "bossctl image import"),
        (&["--cpus", "10000", IMAGE], 125, "cpu"),
        (&["--colour", IMAGE], 125, "--colour"),
    ] {
        let (found, _, stderr) = run(args, "").await;
        assert_eq!(found, code, "{args:?}: {stderr}");
        assert!(stderr.contains(why), "{args:?}: {stderr}");
    }
    cluster
        .wait("nothing is left of them", async || {
            let left = bossctl.succeed(&["ps", "-aq"]).await;
            wait::holds(left.is_empty(), left)
        })
        .await;

    let script = "trap 'echo bye; exit 3' INT; echo up; while :; do sleep 0.1; done";
    let running = bossctl.start(&["run", "--name", "loop", IMAGE, "sh", "-c", script], None);
    cluster
        .wait("it is up", async || wait::holds(running.stdout() == "up\n", running.stderr()))
        .await;
    running.process().signal(Signal::SIGINT);
    let told = running.end().await;
    assert_eq!((told.code, &*told.stdout), (3, "up\nbye\n"), "{}", told.stderr);
    let shown = bossctl.succeed(&["get", "pod", "loop"]).await;
    assert!(shown.contains("   3      "), "{shown}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_are_listed_stopped_started_killed_and_removed_by_their_names() {
    let cluster = cluster().await;
    let bossctl = Bossctl::of(&cluster);
    let args = ["run", "-d", "--name", "web", "-l", "app=web", IMAGE, "sleep", "300"];
    assert_eq!(bossctl.succeed(&args).await, "web\n");
    let status = async |wanted: &str| {
        cluster
            .wait(&format!("web is {wanted}"), async || {
                let shown = bossctl.succeed(&["ps", "-a", "-f", "label=app=web"]).await;
                wait::holds(shown.contains(wanted), shown)
            })
            .await;
    };
    status("Up ").await;
    assert_eq!(bossctl.run(&["rm", "web"]).await.code, 6, "it runs");
    assert_eq!(bossctl.succeed(&["stop", "-t", "1", "web"]).await, "web\n");
    assert_eq!(bossctl.succeed(&["ps", "-q"]).await, "");
    status("Stopped").await;
    bossctl.succeed(&["start", "web"]).await;
    assert_eq!(bossctl.succeed(&["ps", "-q"]).await, "web\n", "start has waited");
    let used = bossctl.succeed(&["top", "pods"]).await;
    assert!(used.contains("web") && used.contains("Mi"), "{used}");
    bossctl.succeed(&["kill", "-s", "TERM", "pods/web"]).await;
    status("Exited (143)").await;
    assert!(bossctl.succeed(&["inspect", "web"]).await.contains("\"exitCode\": 143"));
    bossctl.succeed(&["start", "web"]).await;
    status("Up ").await;
    assert_eq!(bossctl.succeed(&["rm", "-f", "web"]).await, "web\n");
    assert_eq!(bossctl.run(&["inspect", "web"]).await.code, 3);

    let script = "[ -e /ran ] && { echo again; exit 4; }; echo > /ran; exec sleep 300";
    bossctl.succeed(&["run", "-d", "--name", "twice", IMAGE, "sh", "-c", script]).await;
    until_file(&cluster, "twice", "/ran").await;
    bossctl.succeed(&["stop", "twice"]).await;
    let told = bossctl.run(&["start", "-a", "twice"]).await;
    assert_eq!((told.code, &*told.stdout), (4, "again\n"), "{}", told.stderr);

    bossctl.succeed(&["run", "-d", "--name", "killed", IMAGE, "sleep", "300"]).await;
    bossctl.succeed(&["kill", "killed"]).await;
    bossctl.succeed(&["rm", "killed"]).await;

    // With --rm a pod goes, however its program ends.
    bossctl.succeed(&["run", "--rm", "--name", "brief", IMAGE, "echo"]).await;
    bossctl.succeed(&["run", "-d", "--rm", "--name", "brief", IMAGE, "sleep", "300"]).await;
    bossctl.succeed(&["restart", "brief"]).await;
    bossctl.succeed(&["stop", "brief"]).await;
    bossctl.succeed(&["run", "-d", "--rm", "--name", "brief", IMAGE, "echo"]).await;
    cluster.wait_until_gone::<v1::Pod>("default", "brief").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_that_has_exited_is_started_again_with_its_files_and_volumes() {
    let mut cluster = cluster().await;
    let manifest = format!(
        "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: count}}\nspec:\n  \
         restartPolicy: Never\n  volumes: [{{name: data, emptyDir: {{}}}}]\n  containers:\n  \
         - {{image: {IMAGE}, imagePullPolicy: Never, volumeMounts: [{{name: data, mountPath: /data}}], \
         command: [sh, -c, 'echo a >> /root-file; echo b >> /data/file; cat /root-file /data/file; exit 3']}}\n"
    );
    assert_eq!(
        Bossctl::of(&cluster).run_with_input(&["apply", "-f", "-"], &manifest).await.code,
        0
    );
    for expected in ["a\na\nb\nb\n", "a\na\na\nb\nb\nb\n"] {
        cluster.wait_for_phase("count", "Failed").await;
        let told = Bossctl::of(&cluster).run(&["start", "-a", "count"]).await;
        assert_eq!((told.code, &*told.stdout), (3, expected), "{}", told.stderr);
        cluster.kill_node(0);
        cluster.start_node(0);
        cluster.wait_for_node(0).await;
        cluster
            .wait("the agent has its session", async || {
                let told = Bossctl::of(&cluster).run(&["logs", "count"]).await;
                wait::holds(told.stdout == expected, told.stderr)
            })
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_takes_long_arguments_and_what_timed_out_does_not_run_later() {
    let cluster = cluster().await;
    let bossctl = Bossctl::of(&cluster);
    bossctl.succeed(&["run", "-d", "--name", "web", IMAGE, "sleep", "300"]).await;
    let long = "x".repeat(120_000);
    let args = ["exec", "web", "sh", "-c", "echo ${#0} ${#3}", &long, &long, &long, &long];
    assert_eq!(bossctl.succeed(&args).await, "120000 120000\n");
    let refused = bossctl.run(&[&args[..], &[&long]].concat()).await;
    assert!(refused.stderr.contains("the limit is 524288"), "{}", refused.stderr);

    let agent = cluster.node(0).expect("it runs");
    agent.signal(Signal::SIGSTOP);
    let waiting = bossctl.start(&["--timeout", "60s", "exec", "web", "echo", "ran"], None);
    let late = bossctl.run(&["--timeout", "4s", "exec", "web", "sh", "-c", "echo > /late"]).await;
    agent.signal(Signal::SIGCONT);
    assert_eq!(late.code, 5, "{late:?}");
    let told = waiting.end().await;
    assert_eq!(told.stdout, "ran\n", "{told:?}");
    assert_eq!(bossctl.run(&["exec", "web", "cat", "/late"]).await.code, 1);
}

async fn until_file(cluster: &Cluster, pod: &str, path: &str) {
    let bossctl = Bossctl::of(cluster);
    cluster
        .wait(&format!("{path} is there"), async || {
            let told = bossctl.run(&["exec", pod, "cat", path]).await;
            wait::holds(told.code == 0, told.stderr)
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_takes_variables_a_folder_and_a_user_that_the_pod_allows() {
    let cluster = cluster().await;
    let bossctl = Bossctl::of(&cluster);
    bossctl.succeed(&["run", "-d", "--name", "web", "-e", "A=pod", IMAGE, "sleep", "300"]).await;
    let exec = async |options: &[&str], script: &str| {
        bossctl.run(&[&["exec"], options, &["sh", "-c", script]].concat()).await
    };
    let told = exec(&["-e", "A=$(B) c", "-w", "/etc", "web"], "echo $A $PWD").await;
    assert_eq!(told.stdout, "$(B) c /etc\n", "{told:?}");
    assert_eq!(exec(&["web"], "echo $A $PWD").await.stdout, "pod /\n");
    assert_eq!(exec(&["-t", "web"], "test -t 1").await.code, 0);
    for (options, why) in [(["-w", "/none", "web"], "/none"), (["-u", "none", "web"], "no user")] {
        let told = exec(&options, "echo ran").await;
        assert!(told.code != 0 && told.stdout.is_empty() && told.stderr.contains(why), "{told:?}");
    }
    assert_eq!(exec(&["-d", "web"], "echo unread; echo > /went; exec sleep 300").await.code, 0);
    until_file(&cluster, "web", "/went").await;
    assert_eq!(bossctl.run(&["exec", "-d", "web", "no-such-program"]).await.code, 127);

    // Containers of a normal user's agent may have no user but root.
    if !needs::is_root() {
        return;
    }
    exec(&["web"], "echo new:x:7:8::/home/new:/bin/sh >> /etc/passwd").await;
    let told = exec(&["-u", "new", "web"], "echo $(id -u) $(id -g) $HOME > /dev/stdout").await;
    assert_eq!(told.stdout, "7 8 /home/new\n", "{told:?}");
    let manifest = format!(
        "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: strict}}\nspec:\n  \
         securityContext: {{runAsNonRoot: true, runAsUser: 5}}\n  \
         containers: [{{image: {IMAGE}, imagePullPolicy: Never, command: [sleep, '300']}}]\n"
    );
    assert_eq!(bossctl.run_with_input(&["apply", "-f", "-"], &manifest).await.code, 0);
    cluster.wait_for_phase("strict", "Running").await;
    assert_eq!(exec(&["-u", "6", "strict"], "id -u").await.stdout, "6\n");
    let told = exec(&["-u", "root", "strict"], "id -u").await;
    assert!(told.stdout.is_empty() && told.stderr.contains("runAsNonRoot"), "{told:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_is_left_and_come_back_to_also_after_its_agent_died() {
    let mut cluster = cluster().await;
    let mut typing = Typing::begin(&cluster, &["run", "-it", "--name", "shell", IMAGE, "sh"]);
    typing.until_shown("# ").await;
    typing.type_in("test -t 0 && echo $((40+2)) $TERM\n");
    typing.until_shown("42 xterm").await;
    typing.type_in("\u{10}\u{11}");
    assert_eq!(typing.end().await, 0);

    cluster.kill_node(0);
    cluster.start_node(0);
    cluster.wait_for_node(0).await;
    cluster.wait_for_phase("shell", "Running").await;
    let mut typing = Typing::begin(&cluster, &["attach", "shell"]);
    // What the screen had before.
    typing.until_shown("42 xterm").await;

    // The connection goes, and comes back by itself.
    cluster.kill_node(0);
    typing.until_shown("trying again").await;
    cluster.start_node(0);
    cluster.wait_for_node(0).await;
    cluster
        .wait("the shell answers again", async || {
            typing.type_in("echo $((50+3))\n");
            let screen = typing.screen();
            wait::holds(screen.contains("53"), screen)
        })
        .await;
    typing.type_in("exit 5\n");
    assert_eq!(typing.end().await, 5);

    // A program that somebody runs beside it can be left, too.
    let bossctl = Bossctl::of(&cluster);
    bossctl.succeed(&["run", "-d", "--name", "host", IMAGE, "sleep", "300"]).await;
    let mut typing = Typing::begin(&cluster, &["exec", "-it", "host", "--", "sh"]);
    typing.until_shown("# ").await;
    typing.type_in("sleep 2; echo on > /went\n");
    typing.until_shown("> /went").await;
    typing.type_in("\u{10}\u{11}");
    assert_eq!(typing.end().await, 0);
    cluster
        .wait("it has gone on", async || {
            let told = bossctl.run(&["exec", "host", "--", "cat", "/went"]).await;
            wait::holds(told.stdout == "on\n", told.stderr)
        })
        .await;
}
