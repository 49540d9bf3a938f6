//! Connections to ports in a sandbox.

use std::{net::TcpListener, time::Duration};

use boss_node_runtime::{
    Runtime,
    guest::{Connection, DialError, Guest},
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{
    Fixture, GRACE,
    caller::{output_of, run_in_background, shell, start_idle_sandbox},
};

/// Picks a port that is free on the host, because a sandbox may use the host network.
fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}

async fn dial_when_open(guest: &dyn Guest, port: u16) -> Connection {
    for _ in 0..3_000 {
        match guest.dial_port(port).await {
            Ok(connection) => return connection,
            Err(DialError::PortClosed) => tokio::time::sleep(Duration::from_millis(10)).await,
            Err(error) => panic!("{error}"),
        }
    }
    panic!("port {port} stays closed");
}

pub(super) async fn a_loopback_port_answers_in_full_after_the_caller_has_half_closed(
    node: &Fixture,
) {
    let (id, guest) = start_idle_sandbox(node, "ports").await;
    let dir = node.root().join("www").display().to_string();
    let port = free_port();
    output_of(&*guest, &format!("mkdir -p {dir}; busybox seq 100000 >{dir}/numbers")).await;
    let server = shell(&format!("exec busybox httpd -f -p 127.0.0.1:{port} -h {dir}"));
    run_in_background(&*guest, server).await;
    let mut connection = dial_when_open(&*guest, port).await;
    connection.write_all(b"GET /numbers HTTP/1.0\r\n\r\n").await.unwrap();
    connection.shutdown().await.unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).await.unwrap();
    let (_, body) = response.split_once("\r\n\r\n").unwrap();
    assert!(body.lines().map(|line| line.parse::<u32>().unwrap()).eq(1..=100_000));

    // `connection` is still open, and must not make the stopped sandbox look alive.
    drop(guest.dial_port(port).await.unwrap());
    node.stop(&id, GRACE).await.unwrap();
    assert!(matches!(guest.dial_port(port).await.err(), Some(DialError::NotRunning)));
}

pub(super) async fn a_closed_port_is_distinguished_from_a_stopped_sandbox(node: &Fixture) {
    let spec = node.spec("ports-closed", "sleep", &["600"]);
    let guest = node.guest(&spec.id);
    let port = free_port();
    let dial = async || guest.dial_port(port).await.err();
    assert!(matches!(dial().await, Some(DialError::NotRunning)));
    node.run(&spec).await;
    assert!(matches!(dial().await, Some(DialError::PortClosed)));
    node.stop(&spec.id, GRACE).await.unwrap();
    assert!(matches!(dial().await, Some(DialError::NotRunning)));
}

pub(super) async fn a_listener_gets_the_connections_of_the_sandbox(node: &Fixture) {
    let (id, guest) = start_idle_sandbox(node, "ports-reverse").await;
    let port = free_port();
    let mut listener = guest.listen(port).await.unwrap();
    assert!(matches!(guest.listen(port).await.err(), Some(DialError::Failed(_))));
    let script = format!("printf ping | busybox nc 127.0.0.1 {port}");
    let respond = async {
        let mut connection = listener.next().await.unwrap();
        let mut request = String::new();
        connection.read_to_string(&mut request).await.unwrap();
        connection.write_all(request.to_uppercase().as_bytes()).await.unwrap();
        connection.shutdown().await.unwrap();
    };
    assert_eq!(tokio::join!(Box::pin(output_of(&*guest, &script)), respond).0, "PING");
    node.stop(&id, GRACE).await.unwrap();
    assert!(matches!(guest.listen(port).await.err(), Some(DialError::NotRunning)));
}
