//! Tests connections to pods that share a tunnel: many can be open, through any server, and none
//! blocks another.

use std::{io::ErrorKind, time::Duration};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    echo_server::EchoServer,
    manifests::{role_for, shell_pod},
    wait,
};
use boss_client::{Client, Error, PortInput, PortOutput};
use boss_proto::{limits::POD_CONNECTIONS_PER_CALLER_MAX, v1};
use futures_util::{StreamExt, stream};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::timeout,
};

const POD: &str = "host";
/// A send that blocks this long has hit a full flow-control window.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// More than all buffers on the way to a pod and back can hold.
const FLOOD_BYTES: usize = 64 << 20;

/// How many connections are opened or used concurrently. More would starve a debug build of CPU.
const CONCURRENCY: usize = 16;

type Connection = (PortInput, PortOutput);

async fn cluster(servers: usize) -> (Cluster, EchoServer) {
    let echo = EchoServer::start().expect("loopback has a free port");
    let cluster = Cluster::start(Spec { servers, ..Spec::default() }).await;
    let pod = shell_pod(POD, "echo started; exec sleep 600");
    cluster.admin().create(pod).await.expect("the create succeeds");
    cluster.wait_for_phase(POD, "Running").await;
    (cluster, echo)
}

async fn open(client: &Client, echo: &EchoServer, count: usize) -> Vec<Connection> {
    let open_one = async |_| {
        client.port_forward(echo.port_forward_request(POD)).await.expect("the port forward opens")
    };
    stream::iter(0..count).map(open_one).buffer_unordered(CONCURRENCY).collect().await
}

/// Sends, half-closes, and expects the data to be echoed.
async fn assert_echo((input, mut output): Connection, data: Vec<u8>) {
    let send = async {
        assert!(input.write(data.clone()).await, "the connection has ended");
        input.finish().await;
    };
    let mut echoed = Vec::new();
    let receive = async {
        while let Some(bytes) = output.next().await.expect("the connection stays open") {
            echoed.extend(bytes);
        }
    };
    tokio::join!(send, receive);
    assert!(echoed == data, "{} of {} bytes came back", echoed.len(), data.len());
}

/// Writes without reading until the connection stalls.
async fn stall((input, _): &Connection) {
    for _ in 0..FLOOD_BYTES >> 16 {
        match timeout(STALL_TIMEOUT, input.write(vec![0; 1 << 16])).await {
            Ok(accepted) => assert!(accepted, "the connection has ended"),
            Err(_stalled) => return,
        }
    }
    panic!("{FLOOD_BYTES} unread bytes are buffered without backpressure");
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_connections_block_no_others_on_any_server() {
    let (cluster, echo) = cluster(3).await;
    let data: Vec<u8> = (0..2_000_000_u32).map(|index| (index % 251) as u8).collect();
    for id in cluster.server_ids() {
        let client = cluster.client(id);
        let stalled = open(&client, &echo, 2).await;
        tokio::join!(stall(&stalled[0]), stall(&stalled[1]));
        for connection in open(&client, &echo, 2).await {
            assert_echo(connection, data.clone()).await;
        }
        let is_direct = async || {
            let log = cluster.log_of(&format!("server-{id}"));
            let messages = ["node connected", "direct tunnel open"];
            wait::holds(
                messages.iter().any(|message| log.contains(message)),
                "the connection is still relayed",
            )
        };
        cluster.wait("the node has dialled this server", is_direct).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_above_the_per_caller_limit_are_rejected_immediately() {
    let (cluster, echo) = cluster(1).await;
    let client = cluster.client(1);
    let namespace = "default".to_owned();
    let name = POD.to_owned();
    let follow = v1::LogsRequest { namespace, name, follow: true, ..Default::default() };
    let mut log = client.logs(follow).await.expect("the logs are readable");
    log.message().await.expect("the log is readable");

    // The pod's first connection is not counted.
    let connections = open(&client, &echo, POD_CONNECTIONS_PER_CALLER_MAX + 1).await;
    let refused =
        timeout(STALL_TIMEOUT * 10, client.port_forward(echo.port_forward_request(POD))).await;
    let refused = refused.expect("the rejection is immediate").err().expect("the limit is reached");
    assert!(matches!(refused, Error::Overloaded(_)), "{refused:?}");
    assert_eq!(refused.detail().reason, "TOO_MANY_CONNECTIONS");

    let numbered = stream::iter(connections.into_iter().enumerate());
    numbered
        .for_each_concurrent(CONCURRENCY, |(n, connection)| {
            assert_echo(connection, n.to_string().into_bytes())
        })
        .await;
    cluster
        .wait("new connections are accepted again", async || {
            client.port_forward(echo.port_forward_request(POD)).await
        })
        .await;
    assert!(timeout(Duration::ZERO, log.message()).await.is_err(), "the log stream was closed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_survives_a_half_close_but_not_a_revocation_or_agent_loss() {
    let (mut cluster, echo) = cluster(1).await;
    let admin = cluster.admin();
    let client = cluster.client(1);

    // The pod half-closes first.
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has a free port");
    let port = listener.local_addr().expect("the socket is bound").port().into();
    let start = v1::PortForwardStart { port, ..echo.port_forward_request(POD) };
    let (input, mut output) =
        client.port_forward(start.clone()).await.expect("the port forward opens");
    let (mut pod, _) = listener.accept().await.expect("a connection is accepted");
    pod.shutdown().await.expect("the shutdown succeeds");
    assert_eq!(output.next().await, Ok(None));
    drop(output);
    let upload = async move {
        assert!(input.write(vec![1; 1 << 20]).await);
        input.finish().await;
    };
    let mut received = Vec::new();
    let ((), read) = tokio::join!(upload, pod.read_to_end(&mut received));
    assert_eq!(read.expect("the connection closes cleanly"), 1 << 20);

    drop(listener);
    let refused = client.port_forward(start).await.err().expect("the port is closed");
    assert_eq!(refused.detail().reason, "PORT_CLOSED", "{refused}");

    let (role, binding) = role_for("ann", &["create"], &["pods/exec"]);
    admin.create(role).await.expect("the create succeeds");
    admin.create(binding).await.expect("the create succeeds");
    let mut ann_connection = open(&cluster.user_client("ann", 1), &echo, 1).await.remove(0);
    let mut admin_connection = open(&client, &echo, 1).await.remove(0);
    admin.delete::<v1::RoleBinding>("default", "ann").await.expect("the delete succeeds");
    let result = ann_connection.1.next().await;
    assert!(matches!(result, Err(Error::Forbidden(_))), "{result:?}");
    assert!(admin_connection.0.write("x").await);
    assert_eq!(admin_connection.1.next().await, Ok(Some("x".into())));

    let bossctl = Bossctl::of(&cluster);
    let forwarding = bossctl.start(&["port-forward", POD, &format!(":{}", echo.port)], None);
    let address = cluster.wait("the local address is printed", async || {
        let printed = forwarding.stdout();
        printed.split_once(" leads to").map(|(address, _)| address.to_owned()).ok_or("not yet")
    });
    let address = address.await;
    let mut local = TcpStream::connect(&address).await.expect("the port accepts connections");
    local.write_u8(7).await.expect("the write succeeds");
    assert_eq!(local.read_u8().await.expect("the byte is echoed"), 7);

    cluster.kill_node(0);
    let reset = local.read_u8().await.expect_err("nothing more was sent");
    assert_eq!(
        reset.kind(),
        ErrorKind::ConnectionReset,
        "a lost agent must not look like a clean close"
    );
    let result = admin_connection.1.next().await;
    assert!(
        matches!(result, Err(Error::Unavailable(_))),
        "a lost agent must not look like a clean close: {result:?}"
    );
    cluster.start_node(0);
    let reconnect = async || client.port_forward(echo.port_forward_request(POD)).await;
    assert_echo(cluster.wait("a new tunnel is open", reconnect).await, b"again".to_vec()).await;
}
