//! Tests of the proxy between a real client and a pod that is scripted byte by byte.

use std::{
    convert::Infallible,
    net::{Ipv4Addr, SocketAddr},
};

use boss_base::tasks::OnExit;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, client::conn::http2, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream},
    net::{TcpListener, TcpStream},
    sync::mpsc,
};

use super::*;

/// A cluster with two endpoints. Port 1 is closed, so the first connection attempt of every request
/// is refused.
struct TwoEndpoints(mpsc::UnboundedSender<DuplexStream>);

impl Cluster for TwoEndpoints {
    fn route<'a>(
        &'a self,
        target: &'a Target,
        _: &'a mut Parts,
        _: IpAddr,
    ) -> BoxFuture<'a, Result<Route, Failure>> {
        let endpoint = |port| Endpoint {
            caller: "c".into(),
            pod_name: "p".into(),
            generation: 1,
            namespace: "n".into(),
            node: "n1".into(),
            pod_uid: "u".into(),
            address: None,
            port,
            protocol: if target.host == "h2" { Protocol::Http2 } else { Protocol::Http1 },
        };
        let endpoints = vec![endpoint(1), endpoint(2)];
        Box::pin(std::future::ready(Ok(Route::Forward { endpoints, revoked: None })))
    }

    fn certificate(&self, _: &str) -> Option<Certificate> {
        None
    }

    fn dial<'a>(
        &'a self,
        endpoint: &'a Endpoint,
    ) -> BoxFuture<'a, Result<Box<dyn Socket>, Failure>> {
        Box::pin(async move {
            if endpoint.port == 1 {
                return Err(Failure::PortClosed);
            }
            let (proxy, pod) = tokio::io::duplex(4096);
            self.0.send(pod).unwrap();
            Ok(Box::new(proxy) as Box<dyn Socket>)
        })
    }
}

/// Starts a proxy. Returns its address and the connections that reach the pod.
async fn start(limits: Limits) -> (SocketAddr, mpsc::UnboundedReceiver<DuplexStream>) {
    let (sender, pod) = mpsc::unbounded_channel();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let proxy = Proxy::new(Arc::new(TwoEndpoints(sender)), limits, Tasks::new());
    proxy.listen(listener.into(), Scheme::Http);
    (address, pod)
}

async fn send(socket: &mut impl Socket, text: &str) {
    socket.write_all(text.as_bytes()).await.unwrap();
}

async fn read_until(socket: &mut impl Socket, end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        text.push(socket.read_u8().await.unwrap_or_else(|_| panic!("ended after {text:?}")).into());
    }
    text
}

async fn head(socket: &mut impl Socket) -> String {
    read_until(socket, "\r\n\r\n").await
}

const GET: &str = "GET /a?b HTTP/1.1\r\nhost: h\r\n\r\n";
const POST: &str = "POST / HTTP/1.1\r\nhost: h\r\ncontent-length: 0\r\n\r\n";
const NO_CONTENT: &str = "HTTP/1.1 204 No Content\r\n\r\n";

#[tokio::test]
async fn a_connection_is_reused_and_only_an_idempotent_request_is_retried() {
    let (address, mut pods) = start(Limits::default()).await;
    let mut client = TcpStream::connect(address).await.unwrap();
    send(&mut client, GET).await;
    let mut pod = pods.recv().await.unwrap();
    for (next, is_retried) in [(GET, true), (POST, false)] {
        assert!(head(&mut pod).await.starts_with("GET /a?b HTTP/1.1\r\n"));
        send(&mut pod, NO_CONTENT).await;
        assert!(head(&mut client).await.starts_with("HTTP/1.1 204"));
        send(&mut client, next).await;
        head(&mut pod).await;
        pod.shutdown().await.unwrap();
        if is_retried {
            pod = pods.recv().await.unwrap();
        }
    }
    assert!(head(&mut client).await.starts_with("HTTP/1.1 502"));
    assert!(pods.is_empty());
}

#[tokio::test]
async fn bodies_are_streamed_and_a_truncated_body_does_not_look_complete() {
    let (address, mut pods) = start(Limits::default()).await;
    let mut client = TcpStream::connect(address).await.unwrap();
    let chunked = "transfer-encoding: chunked\r\n\r\n";
    send(&mut client, &format!("PUT / HTTP/1.1\r\nhost: h\r\n{chunked}2\r\nup\r\n")).await;
    let mut pod = pods.recv().await.unwrap();
    read_until(&mut pod, "\r\nup\r\n").await;
    send(&mut pod, &format!("HTTP/1.1 200 OK\r\n{chunked}4\r\ndown\r\n")).await;
    read_until(&mut client, "\r\ndown\r\n").await;
    drop(pod);
    let mut rest = String::new();
    let _ = client.read_to_string(&mut rest).await;
    assert_eq!(rest, "");
}

#[tokio::test]
async fn a_connection_is_upgraded_to_any_protocol_but_http() {
    let (address, mut pods) = start(Limits::default()).await;
    for (protocol, status) in [("websocket", "101"), ("SPDY/3.1", "101"), ("h2c", "502")] {
        let mut client = TcpStream::connect(address).await.unwrap();
        let upgrade = format!("connection: Upgrade\r\nupgrade: {protocol}\r\n\r\n");
        send(&mut client, &format!("GET / HTTP/1.1\r\nhost: h\r\n{upgrade}")).await;
        let mut pod = pods.recv().await.unwrap();
        assert_eq!(head(&mut pod).await.contains(protocol), status == "101");
        send(&mut pod, &format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}first")).await;
        assert_eq!(&head(&mut client).await[9..12], status);
        if status == "101" {
            read_until(&mut client, "first").await;
            send(&mut client, "second").await;
            read_until(&mut pod, "second").await;
        }
    }
}

#[tokio::test]
async fn an_unresponsive_pod_causes_a_504_and_a_connection_above_the_limit_is_closed() {
    let limits = Limits {
        connections_per_address: 1,
        response_timeout: Duration::from_millis(50),
        ..Limits::default()
    };
    let (address, mut pods) = start(limits).await;
    let mut client = TcpStream::connect(address).await.unwrap();
    send(&mut client, GET).await;
    assert!(head(&mut client).await.starts_with("HTTP/1.1 504"));
    pods.recv().await.unwrap().read_to_end(&mut Vec::new()).await.unwrap();
    let mut second = TcpStream::connect(address).await.unwrap();
    assert_eq!(second.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test]
async fn trailers_pass_between_a_client_and_a_pod_that_speak_http2() {
    let (address, mut pods) = start(Limits::default()).await;
    let tasks = Tasks::new();
    let executor = listener::Executor(tasks.clone());
    let socket = TokioIo::new(TcpStream::connect(address).await.unwrap());
    let (mut client, connection) = http2::handshake(executor.clone(), socket).await.unwrap();
    tasks.spawn("client", OnExit::Log, async { drop(connection.await) });
    tasks.spawn("pod", OnExit::Log, async move {
        let echo_headers = service_fn(|request: Request<Incoming>| async move {
            let trailers = std::future::ready(Some(Ok(request.headers().clone())));
            let body = Full::new(Bytes::from(request.uri().to_string()));
            Ok::<_, Infallible>(Response::new(body.with_trailers(trailers)))
        });
        let socket = TokioIo::new(pods.recv().await.unwrap());
        let server = hyper::server::conn::http2::Builder::new(executor);
        drop(server.serve_connection(socket, echo_headers).await);
    });
    let request = Request::post("http://h2/a").header("te", "trailers");
    let response = client.send_request(request.body(Full::<Bytes>::default()).unwrap()).await;
    let body = response.unwrap().into_body().collect().await.unwrap();
    assert_eq!(body.trailers().unwrap()["te"], "trailers");
    assert_eq!(body.to_bytes(), "http://h2/a");
}

#[tokio::test]
async fn unusual_targets_and_headers_pass_as_they_do_through_nginx() {
    let (address, mut pods) = start(Limits::default()).await;
    let mut client = TcpStream::connect(address).await.unwrap();
    let headers = "SOAPAction: a\r\n".repeat(200);
    send(
        &mut client,
        &format!("GET /a/../?up{{job=\"a\"}}>1 HTTP/1.1\r\nhost: h\r\n{headers}\r\n"),
    )
    .await;
    let mut pod = pods.recv().await.unwrap();
    let request = head(&mut pod).await;
    assert!(request.starts_with("GET /a/../?up{job=%22a%22}%3E1 HTTP/1.1\r\n"), "{request}");
    assert!(request.contains(&headers), "{request}");
    send(&mut pod, &format!("HTTP/1.1 204 No Content\r\nno colon\r\n{headers}\r\n")).await;
    assert!(head(&mut client).await.contains(&headers));
}

async fn connect_with_http2(address: SocketAddr, tasks: &Tasks) -> http2::SendRequest<Full<Bytes>> {
    let socket = TokioIo::new(TcpStream::connect(address).await.unwrap());
    let executor = listener::Executor(tasks.clone());
    let (client, connection) = http2::handshake(executor, socket).await.unwrap();
    tasks.spawn("client", OnExit::Log, async { drop(connection.await) });
    client
}

#[tokio::test]
async fn compressed_headers_arrive_unchanged_while_the_table_evicts_them() {
    let (address, mut pods) = start(Limits::default()).await;
    let tasks = Tasks::new();
    let mut client = connect_with_http2(address, &tasks).await;
    let visible: String = ('!'..='~').collect();
    for round in 0..30 {
        // The last value needs CONTINUATION frames.
        let values = [1, 1 + round % 7, if round == 9 { 400 } else { 2 }];
        let values = values.map(|times| format!("{}{}é", round % 11, visible.repeat(times)));
        let request = Request::get("http://h/");
        let request =
            values.iter().fold(request, |request, value| request.header("x-a", value.as_bytes()));
        let response = client.send_request(request.body(Full::default()).unwrap());
        let mut pod = pods.recv().await.unwrap();
        let received = head(&mut pod).await;
        // `head` reads each byte as a character.
        let expected = values.map(|value| format!("x-a: {value}\r\n")).concat();
        assert!(received.contains(&expected.bytes().map(char::from).collect::<String>()));
        send(&mut pod, "HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").await;
        assert_eq!(response.await.unwrap().status(), 204);
    }
}

#[tokio::test]
async fn stalled_uploads_do_not_block_other_streams_of_the_connection() {
    const BODY_BYTES: usize = 2 << 20;
    let (address, mut pods) = start(Limits::default()).await;
    let tasks = Tasks::new();
    let mut client = connect_with_http2(address, &tasks).await;
    let mut uploads = Vec::new();
    for _ in 0..9 {
        let request = Request::post("http://h/").body(Full::from(vec![0; BODY_BYTES])).unwrap();
        uploads.push((client.send_request(request), pods.recv().await.unwrap()));
    }
    let (_response, mut pod) = uploads.pop().unwrap();
    head(&mut pod).await;
    let mut body = vec![0; BODY_BYTES];
    let read = tokio::time::timeout(Duration::from_secs(20), pod.read_exact(&mut body)).await;
    read.expect("stalled uploads must not exhaust the connection window").unwrap();
}
