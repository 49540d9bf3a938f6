//! Tests `bossctl run` and the other Docker-style commands: exact output and exit codes, detaching
//! and reattaching, and addressing pods by name.

mod shortcuts;
mod signals;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    requirements,
    terminal::TerminalSession,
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
        let output = bossctl.run_with_input(&args, input).await;
        (output.code, output.stdout, output.stderr)
    };
    let script = "echo out; echo err >&2; printf end; exit 7";
    let (code, stdout, stderr) = run(&[IMAGE, "sh", "-c", script], "").await;
    assert_eq!((code, &*stdout, &*stderr), (7, "out\nend", "err\n"));

    // More output than the node buffers, so the program must block on its reader.
    let count = "i=0; while [ $i -lt 40000 ]; do i=$((i+1)); echo line $i of them; done";
    let (code, stdout, _) = run(&[IMAGE, "sh", "-c", count], "").await;
    assert_eq!((code, stdout.lines().count()), (0, 40_000));
    assert!(stdout.ends_with("line 40000 of them\n"));

    let (code, stdout, _) = run(&["-i", IMAGE, "cat"], "one\ntwo").await;
    assert_eq!((code, &*stdout), (0, "one\ntwo"));
    let (code, stdout, _) =
        run(&["-e", "A=$(B)", "-w", "/etc", IMAGE, "sh", "-c", "echo $A $PWD"], "").await;
    assert_eq!((code, &*stdout), (0, "$(B) /etc\n"));

    for (args, code, message) in [
        (&[IMAGE, "no-such-program"][..], 127, "no-such-program"),
        (&[IMAGE, "/etc/passwd"], 126, "/etc/passwd"),
        (&["--pull", "never", "localhost/none"], 125, "bossctl image import"),
        (&["--cpus", "10000", IMAGE], 125, "cpu"),
        (&["--colour", IMAGE], 125, "--colour"),
    ] {
        let (found, _, stderr) = run(args, "").await;
        assert_eq!(found, code, "{args:?}: {stderr}");
        assert!(stderr.contains(message), "{args:?}: {stderr}");
    }
    cluster
        .wait("the pods are removed", async || {
            let remaining = bossctl.succeed(&["ps", "-aq"]).await;
            wait::holds(remaining.is_empty(), remaining)
        })
        .await;

    let script = "trap 'echo bye; exit 3' INT; echo up; while :; do sleep 0.1; done";
    let running = bossctl.start(&["run", "--name", "loop", IMAGE, "sh", "-c", script], None);
    cluster
        .wait("the program has started", async || {
            wait::holds(running.stdout() == "up\n", running.stderr())
        })
        .await;
    running.process().signal(Signal::SIGINT);
    let output = running.wait().await;
    assert_eq!((output.code, &*output.stdout), (3, "up\nbye\n"), "{}", output.stderr);
    let table = bossctl.succeed(&["get", "pod", "loop"]).await;
    assert!(table.contains("   3      "), "{table}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_are_listed_stopped_started_killed_and_removed_by_their_names() {
    let cluster = cluster().await;
    let bossctl = Bossctl::of(&cluster);
    let args = ["run", "-d", "--name", "web", "-l", "app=web", IMAGE, "sleep", "300"];
    assert_eq!(bossctl.succeed(&args).await, "web\n");
    let wait_for_status = async |expected: &str| {
        cluster
            .wait(&format!("web is {expected}"), async || {
                let table = bossctl.succeed(&["ps", "-a", "-f", "label=app=web"]).await;
                wait::holds(table.contains(expected), table)
            })
            .await;
    };
    wait_for_status("Up ").await;
    assert_eq!(bossctl.run(&["rm", "web"]).await.code, 6, "a running pod is not removed");
    assert_eq!(bossctl.succeed(&["stop", "-t", "1", "web"]).await, "web\n");
    assert_eq!(bossctl.succeed(&["ps", "-q"]).await, "");
    wait_for_status("Stopped").await;
    bossctl.succeed(&["start", "web"]).await;
    assert_eq!(bossctl.succeed(&["ps", "-q"]).await, "web\n", "start waits until the pod runs");
    let usage = bossctl.succeed(&["top", "pods"]).await;
    assert!(usage.contains("web") && usage.contains("Mi"), "{usage}");
    bossctl.succeed(&["kill", "-s", "TERM", "pods/web"]).await;
    wait_for_status("Exited (143)").await;
    assert!(bossctl.succeed(&["inspect", "web"]).await.contains("\"exitCode\": 143"));
    bossctl.succeed(&["start", "web"]).await;
    wait_for_status("Up ").await;
    assert_eq!(bossctl.succeed(&["rm", "-f", "web"]).await, "web\n");
    assert_eq!(bossctl.run(&["inspect", "web"]).await.code, 3);

    let script = "[ -e /ran ] && { echo again; exit 4; }; echo > /ran; exec sleep 300";
    bossctl.succeed(&["run", "-d", "--name", "twice", IMAGE, "sh", "-c", script]).await;
    wait_for_file(&cluster, "twice", "/ran").await;
    bossctl.succeed(&["stop", "twice"]).await;
    let output = bossctl.run(&["start", "-a", "twice"]).await;
    assert_eq!((output.code, &*output.stdout), (4, "again\n"), "{}", output.stderr);

    bossctl.succeed(&["run", "-d", "--name", "killed", IMAGE, "sleep", "300"]).await;
    bossctl.succeed(&["kill", "killed"]).await;
    bossctl.succeed(&["rm", "killed"]).await;

    // With --rm, the pod is deleted however its program exits.
    bossctl.succeed(&["run", "--rm", "--name", "brief", IMAGE, "echo"]).await;
    bossctl.succeed(&["run", "-d", "--rm", "--name", "brief", IMAGE, "sleep", "300"]).await;
    bossctl.succeed(&["restart", "brief"]).await;
    bossctl.succeed(&["stop", "brief"]).await;
    bossctl.succeed(&["run", "-d", "--rm", "--name", "brief", IMAGE, "echo"]).await;
    cluster.wait_until_deleted::<v1::Pod>("default", "brief").await;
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
        let output = Bossctl::of(&cluster).run(&["start", "-a", "count"]).await;
        assert_eq!((output.code, &*output.stdout), (3, expected), "{}", output.stderr);
        cluster.kill_node(0);
        cluster.start_node(0);
        cluster.wait_for_node(0).await;
        cluster
            .wait("the agent has reconnected", async || {
                let output = Bossctl::of(&cluster).run(&["logs", "count"]).await;
                wait::holds(output.stdout == expected, output.stderr)
            })
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_accepts_long_arguments_and_a_timed_out_exec_never_runs() {
    let cluster = cluster().await;
    let bossctl = Bossctl::of(&cluster);
    bossctl.succeed(&["run", "-d", "--name", "web", IMAGE, "sleep", "300"]).await;
    let long = "x".repeat(120_000);
    let args =
        [&["exec", "web", "sh", "-c", "echo ${#0} ${#9}"][..], &[long.as_str(); 10]].concat();
    assert_eq!(bossctl.succeed(&args).await, "120000 120000\n");
    let refused = bossctl.run(&[&args[..], &[&long]].concat()).await;
    assert!(refused.stderr.contains("the limit is 1310720"), "{}", refused.stderr);

    let agent = cluster.node(0).expect("the agent was started");
    agent.signal(Signal::SIGSTOP);
    let waiting = bossctl.start(&["--timeout", "60s", "exec", "web", "echo", "ran"], None);
    let timed_out =
        bossctl.run(&["--timeout", "4s", "exec", "web", "sh", "-c", "echo > /late"]).await;
    agent.signal(Signal::SIGCONT);
    assert_eq!(timed_out.code, 5, "{timed_out:?}");
    let output = waiting.wait().await;
    assert_eq!(output.stdout, "ran\n", "{output:?}");
    assert_eq!(bossctl.run(&["exec", "web", "cat", "/late"]).await.code, 1);
}

async fn wait_for_file(cluster: &Cluster, pod: &str, path: &str) {
    let bossctl = Bossctl::of(cluster);
    cluster
        .wait(&format!("{path} exists"), async || {
            let output = bossctl.run(&["exec", pod, "cat", path]).await;
            wait::holds(output.code == 0, output.stderr)
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_accepts_variables_a_directory_and_a_user_that_the_pod_allows() {
    let cluster = cluster().await;
    let bossctl = Bossctl::of(&cluster);
    bossctl.succeed(&["run", "-d", "--name", "web", "-e", "A=pod", IMAGE, "sleep", "300"]).await;
    let exec = async |options: &[&str], script: &str| {
        bossctl.run(&[&["exec"], options, &["sh", "-c", script]].concat()).await
    };
    let output = exec(&["-e", "A=$(B) c", "-w", "/etc", "web"], "echo $A $PWD").await;
    assert_eq!(output.stdout, "$(B) c /etc\n", "{output:?}");
    assert_eq!(exec(&["web"], "echo $A $PWD").await.stdout, "pod /\n");
    assert_eq!(exec(&["-t", "web"], "test -t 1").await.code, 0);
    for (options, message) in
        [(["-w", "/none", "web"], "/none"), (["-u", "none", "web"], "no user")]
    {
        let output = exec(&options, "echo ran").await;
        assert!(
            output.code != 0 && output.stdout.is_empty() && output.stderr.contains(message),
            "{output:?}"
        );
    }
    assert_eq!(exec(&["-d", "web"], "echo unread; echo > /went; exec sleep 300").await.code, 0);
    wait_for_file(&cluster, "web", "/went").await;
    assert_eq!(bossctl.run(&["exec", "-d", "web", "no-such-program"]).await.code, 127);

    // A rootless agent may be unable to map any user but root.
    if !requirements::is_root() {
        return;
    }
    exec(&["web"], "echo new:x:7:8::/home/new:/bin/sh >> /etc/passwd").await;
    let output = exec(&["-u", "new", "web"], "echo $(id -u) $(id -g) $HOME > /dev/stdout").await;
    assert_eq!(output.stdout, "7 8 /home/new\n", "{output:?}");
    let manifest = format!(
        "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: strict}}\nspec:\n  \
         securityContext: {{runAsNonRoot: true, runAsUser: 5}}\n  \
         containers: [{{image: {IMAGE}, imagePullPolicy: Never, command: [sleep, '300']}}]\n"
    );
    assert_eq!(bossctl.run_with_input(&["apply", "-f", "-"], &manifest).await.code, 0);
    cluster.wait_for_phase("strict", "Running").await;
    assert_eq!(exec(&["-u", "6", "strict"], "id -u").await.stdout, "6\n");
    let output = exec(&["-u", "root", "strict"], "id -u").await;
    assert!(output.stdout.is_empty() && output.stderr.contains("runAsNonRoot"), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn piped_input_arrives_once_although_the_server_and_the_agent_are_killed() {
    let mut cluster = cluster().await;
    let bossctl = Bossctl::of(&cluster);
    // More than all buffers hold, so that some input is in flight at each kill.
    let lines: Vec<_> = (0..2_000_000).map(|number: u32| number.to_string()).collect();
    let input = lines.join("\n");
    let script = "for n in 1 2; do busybox dd bs=1M count=1 iflag=fullblock 2>/dev/null; echo full $n >&2; \
        until test -e /$n; do sleep 0.05; done; done; cat";
    let run =
        bossctl.start(&["run", "-i", "--name", "cat", IMAGE, "sh", "-c", script], Some(&input));
    for number in 1..=2 {
        let is_full =
            async || wait::holds(run.stderr().contains(&format!("full {number}")), run.stderr());
        cluster.wait("the program stops reading", is_full).await;
        if number == 1 {
            cluster.kill_server(1);
            cluster.start_server(1);
        } else {
            cluster.kill_node(0);
            cluster.start_node(0);
        }
        let release = ["exec", "cat", "--", "sh", "-c", &format!("echo > /{number}")];
        let is_released = async || wait::holds(bossctl.run(&release).await.code == 0, "exec fails");
        cluster.wait("the program reads again", is_released).await;
    }
    let output = run.wait().await;
    assert!(
        output.code == 0 && output.stdout == input,
        "{} {}",
        output.stdout.len(),
        output.stderr
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_is_detached_and_reattached_even_after_an_agent_restart() {
    let mut cluster = cluster().await;
    let mut terminal =
        TerminalSession::start(&cluster, &["run", "-it", "--name", "shell", IMAGE, "sh"]);
    terminal.wait_for_text("# ").await;
    terminal.type_in("test -t 0 && echo $((40+2)) $TERM\n");
    terminal.wait_for_text("42 xterm").await;
    terminal.type_in("\u{10}\u{11}");
    assert_eq!(terminal.wait().await, 0);

    cluster.kill_node(0);
    cluster.start_node(0);
    cluster.wait_for_node(0).await;
    cluster.wait_for_phase("shell", "Running").await;
    let mut terminal = TerminalSession::start(&cluster, &["attach", "shell"]);
    // Attach replays the earlier output.
    terminal.wait_for_text("42 xterm").await;

    // After the connection drops, attach reconnects automatically.
    cluster.kill_node(0);
    terminal.wait_for_text("trying again").await;
    cluster.start_node(0);
    cluster.wait_for_node(0).await;
    cluster
        .wait("the shell responds again", async || {
            terminal.type_in("echo $((50+3))\n");
            let screen = terminal.screen();
            wait::holds(screen.contains("53"), screen)
        })
        .await;
    terminal.type_in("exit 5\n");
    assert_eq!(terminal.wait().await, 5);

    // An exec session can be detached too, and keeps running.
    let bossctl = Bossctl::of(&cluster);
    bossctl.succeed(&["run", "-d", "--name", "host", IMAGE, "sleep", "300"]).await;
    let mut terminal = TerminalSession::start(&cluster, &["exec", "-it", "host", "--", "sh"]);
    terminal.wait_for_text("# ").await;
    terminal.type_in("sleep 2; echo on > /went\n");
    terminal.wait_for_text("> /went").await;
    terminal.type_in("\u{10}\u{11}");
    assert_eq!(terminal.wait().await, 0);
    cluster
        .wait("the detached command has finished", async || {
            let output = bossctl.run(&["exec", "host", "--", "cat", "/went"]).await;
            wait::holds(output.stdout == "on\n", output.stderr)
        })
        .await;
}
