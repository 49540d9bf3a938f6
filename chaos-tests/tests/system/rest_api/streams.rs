//! Tests log, exec, attach and portforward with the real kubectl and Python client, on one cluster.

use std::{fmt::Write, fs};

use boss_chaos_tests::{
    bossctl_run::Output,
    cluster::{Cluster, Spec},
    kubernetes_clients::Clients,
    manifests::{role_for, shell_pod, with_restart_policy},
    wait,
};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use crate::{containers, exec::wait_for_exit};

#[tokio::test(flavor = "multi_thread")]
async fn kubectl_and_python_read_logs_run_commands_and_forward_ports() {
    if !Clients::are_installed() {
        return;
    }
    let cluster = containers::cluster(Spec { servers: 1, nodes: 1, ..Spec::default() }).await;
    let clients = Clients::for_cluster(&cluster).await;
    let admin = cluster.admin();
    admin.create(shell_pod("host", "exec sleep 600")).await.unwrap();
    let (role, binding) =
        role_for("reader", &["get"], &["pods", "pods/log", "pods/exec", "pods/attach"]);
    admin.create(role).await.unwrap();
    admin.create(binding).await.unwrap();
    cluster.wait_for_phase("host", "Running").await;

    // A host-network pod shares its node's ports, so this listener stands in for the pod's process.
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let run_cases = async {
        logs_support_their_parameters(&cluster, &clients).await;
        commands_keep_their_output_and_exit_code(&cluster, &clients).await;
        terminals_work(&cluster, &clients).await;
        rejections_have_clear_messages(&clients).await;
        many_connections_are_forwarded(&cluster, &clients, port).await;
        let script = super::script("streams.py");
        let reader = cluster.token("reader", &[]);
        clients.python.succeed(&[script, port.to_string(), reader]).await;
    };
    tokio::select! {
        () = Box::pin(run_cases) => {}
        () = echo(&listener) => {}
    }
}

async fn echo(listener: &TcpListener) {
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            Ok((mut stream, _)) = listener.accept() => connections.push(async move {
                let (mut from, mut to) = stream.split();
                let _ = tokio::io::copy(&mut from, &mut to).await;
            }),
            Some(()) = connections.next() => {}
        }
    }
}

fn numbers(count: u32) -> String {
    (1..=count).fold(String::new(), |mut text, number| {
        let _ = writeln!(text, "{number}");
        text
    })
}

async fn shell(clients: &Clients, script: &str) -> Output {
    clients.kubectl.run(&["exec", "host", "--", "sh", "-c", script]).await
}

async fn logs_support_their_parameters(cluster: &Cluster, clients: &Clients) {
    let marker = cluster.dir().join("mark").display().to_string();
    let script = format!("seq 20000; until [ -e {marker} ]; do sleep 0.1; done; echo last");
    cluster.admin().create(shell_pod("talks", &script)).await.expect("the create succeeds");
    cluster.wait_for_phase("talks", "Running").await;
    let follower = clients.kubectl.start(&["logs", "-f", "talks"], None);
    let has_all = async || wait::holds(follower.stdout() == numbers(20_000), follower.stderr());
    cluster.wait("the log is shown while it grows", has_all).await;
    fs::write(&marker, "").expect("the file is writable");
    let followed = follower.wait().await;
    assert!(followed.code == 0 && followed.stdout == numbers(20_000) + "last\n");

    assert_eq!(clients.kubectl("logs talks --tail 2").await, "20000\nlast\n");
    assert_eq!(clients.kubectl("logs talks --since 1h --limit-bytes 5").await, "1\n2\n3");
    assert_eq!(clients.kubectl("logs talks --since-time 2999-01-01T00:00:00Z").await, "");
    let timestamped = clients.kubectl("logs talks --tail 1 --timestamps").await;
    assert_eq!(
        timestamped.find("Z last\n"),
        Some("2026-01-02T15:04:05.123456789".len()),
        "{timestamped}"
    );
    let no_previous = clients.kubectl.run(&["logs", "talks", "--previous"]).await;
    assert!(
        no_previous.stderr.contains("previous terminated container \"main\""),
        "{no_previous:?}"
    );

    let script =
        format!("if rm {marker}; then echo a; echo b; exit 1; fi 2>&-; echo c; exec sleep 600");
    let pod = with_restart_policy(shell_pod("again", &script), "Always");
    cluster.admin().create(pod).await.expect("the create succeeds");
    let has_restarted = async || {
        let output = clients.kubectl.run(&["logs", "again"]).await;
        wait::holds(output.stdout == "c\n", format!("{output:?}"))
    };
    cluster.wait("the container has restarted", has_restarted).await;
    assert_eq!(clients.kubectl("logs again --previous").await, "a\nb\n");
    assert_eq!(clients.kubectl("logs again --previous --tail 1").await, "b\n");
}

async fn commands_keep_their_output_and_exit_code(cluster: &Cluster, clients: &Clients) {
    let output = shell(clients, "echo 'a b&c'; echo err >&2; exit 3").await;
    assert!(
        output.code == 3 && output.stdout == "a b&c\n" && output.stderr.starts_with("err\n"),
        "{output:?}"
    );
    assert_eq!(shell(clients, "kill -9 $$").await.code, 137);
    assert_eq!(shell(clients, "cat").await.code, 0, "without -i the input is empty");
    let large = numbers(2_000_000);
    let output = clients.kubectl.run_with_input(&["exec", "-i", "host", "--", "cat"], &large).await;
    assert!(output.code == 0 && output.stdout == large, "{}", output.stderr);
    let output =
        clients.kubectl.run_with_input(&["exec", "-i", "host", "--", "head", "-1"], &large).await;
    assert_eq!((output.code, &*output.stdout), (0, "1\n"), "{}", output.stderr);

    let [source, in_pod, back] = ["here", "there", "back"].map(|name| cluster.dir().join(name));
    fs::create_dir(&source).expect("the directory can be created");
    fs::write(source.join("file"), &large).expect("the file is writable");
    clients.kubectl(&format!("cp {} host:{}", source.display(), in_pod.display())).await;
    clients.kubectl(&format!("cp host:{} {}", in_pod.display(), back.display())).await;
    assert!(fs::read_to_string(back.join("file")).expect("the file is readable") == large);

    let pid = cluster.dir().join("pid");
    let script = format!("echo $$ > {}; echo up; exec sleep 600", pid.display());
    let running = clients.kubectl.start(&["exec", "host", "--", "sh", "-c", &script], None);
    cluster
        .wait("the exec has started", async || {
            wait::holds(running.stdout() == "up\n", running.stderr())
        })
        .await;
    running.process().kill_now();
    wait_for_exit(cluster, &pid).await;
}

async fn terminals_work(cluster: &Cluster, clients: &Clients) {
    let mut terminal =
        clients.in_terminal(cluster, "kubectl", &["exec", "-it", "host", "--", "sh"]);
    // The terminal size arrives after the start, as in Kubernetes.
    terminal.type_in("until [ \"$(stty size)\" != '24 80' ]; do sleep 0.1; done; stty size\n");
    terminal.wait_for_text("33 101").await;
    terminal.type_in("exit 4\n");
    assert_eq!(terminal.wait().await, 4);

    let image = ["--image=localhost/shell", "--image-pull-policy=Never", "--restart=Never"];
    let args = [&["run", "--rm", "-it", "typed"], &image[..], &["--command", "--", "sh"]].concat();
    let mut terminal = clients.in_terminal(cluster, "kubectl", &args);
    terminal.type_in("echo $((6 * 7))\n");
    terminal.wait_for_text("42").await;
    terminal.type_in("exit 5\n");
    assert_eq!(terminal.wait().await, 5);

    let mut pod = shell_pod("reads", "tr a-z A-Z");
    let container = &mut pod.spec.get_or_insert_default().containers[0];
    (container.stdin, container.stdin_once) = (true, true);
    cluster.admin().create(pod).await.expect("the create succeeds");
    cluster.wait_for_phase("reads", "Running").await;
    let output = clients.kubectl.run_with_input(&["attach", "-i", "reads"], "one\ntwo").await;
    assert_eq!((output.code, &*output.stdout), (0, "ONE\nTWO"), "{}", output.stderr);
}

/// kubectl prints the response to its second attempt, which uses SPDY.
async fn rejections_have_clear_messages(clients: &Clients) {
    for command in
        [&["exec", "host", "--", "true"][..], &["attach", "host"], &["port-forward", "host", ":80"]]
    {
        let output = clients.kubectl.run(&[&["--as=reader"], command].concat()).await;
        assert!(output.code == 1 && output.stderr.contains("is forbidden"), "{output:?}");
    }
    let output = clients.kubectl.run(&["exec", "host", "-c", "other", "--", "true"]).await;
    assert!(output.code == 1 && output.stderr.contains("other"), "{output:?}");
}

async fn many_connections_are_forwarded(cluster: &Cluster, clients: &Clients, port: u16) {
    let forwarding = clients
        .kubectl
        .start(&["port-forward", "--address=127.0.0.1", "host", &format!(":{port}"), ":1"], None);
    let address_of = async |port: u16| {
        let found = async || {
            let output = forwarding.stdout();
            let line = output.lines().find_map(|line| line.strip_suffix(&format!(" -> {port}")));
            line.and_then(|line| line.rsplit(' ').next())
                .map(str::to_owned)
                .ok_or(forwarding.stderr())
        };
        cluster.wait("the local address is printed", found).await
    };
    let address = address_of(port).await;
    let streams = join_all((0..100).map(|_| TcpStream::connect(&address))).await;
    let transfers = (0..).zip(streams).map(|(number, stream)| async move {
        let (mut from, mut to) = stream.expect("kubectl listens").into_split();
        let sent = numbers(10_000 + number);
        let mut received = String::new();
        let write = async {
            to.write_all(sent.as_bytes()).await?;
            to.shutdown().await
        };
        tokio::try_join!(write, from.read_to_string(&mut received)).expect("the connection works");
        assert!(received == sent, "connection {number}: {} bytes", received.len());
    });
    join_all(transfers).await;

    let _closed = TcpStream::connect(address_of(1).await).await.expect("kubectl listens");
    let exited = forwarding.wait().await;
    assert!(exited.code == 1 && exited.stderr.contains("error forwarding port 1"), "{exited:?}");
}
