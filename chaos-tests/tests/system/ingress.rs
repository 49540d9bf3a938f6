//! Tests Ingresses end to end: from an external client, through a server's listener and a tunnel,
//! to containers.

use std::{error::Error, fs, time::Duration};

use boss_base::{
    pki::{CertificateAuthority, Subject},
    tasks::{OnExit, Tasks},
    tls::{self, ExpectedPeer, Identity, Pem},
};
use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    manifests,
    net::{self, Host},
    requirements, wait,
};
use boss_proto::v1;
use bossctl_bootstrap::dev::shell_image;
use bytes::Bytes;
use http::{Request, Response, request::Builder};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, client::conn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

const SHOP: &str = "shop.example";
const LISTENERS: &str =
    "\n[ingress]\nhttp = '0.0.0.0:80'\nhttps = '0.0.0.0:443'\nresponse_timeout_seconds = 5\n";
/// A second tenant that tries every way to claim the shop's host.
const RIVAL: &str = "apiVersion: v1
kind: Namespace
metadata: {name: rival}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop, namespace: rival}
spec:
  defaultBackend: {service: {name: web, port: {number: 80}}}
  tls: [{hosts: [shop.example], secretName: tls}]
  rules:
  - {host: shop.example, http: {paths: [{path: /a, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}
  - {host: '*.example', http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}
";

type TestResult<T> = Result<T, Box<dyn Error + Send + Sync>>;

#[test]
fn an_ingress_routes_http_and_https_to_the_pods_of_its_namespace() {
    if !requirements::are_met(&[]) {
        return;
    }
    let scenario = async || {
        let cluster = start().await;
        failures_have_distinct_status_codes().await;
        bodies_and_websockets_are_streamed().await;
        certificate_problems_are_reported_as_conditions_and_events(&cluster).await;
        the_certificate_follows_its_secret(&cluster).await;
        another_namespace_gets_only_other_hosts(&cluster).await;
    };
    net::in_new_namespaces(scenario).expect("root can create a network namespace");
}

async fn start() -> Cluster {
    let spec = Spec {
        servers: 1,
        placement: Placement::Isolated(Isolation::default()),
        ..Spec::default()
    };
    let mut cluster = Cluster::prepare(spec);
    let layout = cluster.layout();
    shell_image::preload(layout).expect("this machine has a shell");
    let config = layout.server_directory(&layout.plan().servers[0]).join("server.toml");
    let text = fs::read_to_string(&config).expect("the file is readable");
    fs::write(&config, text + LISTENERS).expect("the file is writable");
    cluster.isolate_machines(spec.placement).await;
    let cluster = cluster.bring_up().await;

    let mut pod = manifests::shell_pod("web", include_str!("ingress/pod.sh"));
    pod.metadata.get_or_insert_default().labels.insert("app".into(), "web".into());
    let spec = pod.spec.get_or_insert_default();
    spec.sandbox_class = "container".into();
    spec.network.get_or_insert_default().mode = "nat".into();
    spec.containers[0].image = "localhost/shell".into();
    spec.containers[0].image_pull_policy = "Never".into();
    cluster.admin().create(pod).await.expect("the create succeeds");
    let warnings = apply(&cluster, include_str!("ingress/objects.yaml")).await;
    assert!(!warnings.contains("Ingress is stored"), "{warnings}");
    for (host, name) in [(SHOP, "web\n"), ("a.node.example", "node\n")] {
        let responds = async || {
            let (status, text) = get(host, "/").await;
            wait::holds(text == name, format!("{status} {text}"))
        };
        cluster.wait(format!("{host} responds"), responds).await;
    }
    cluster
}

async fn failures_have_distinct_status_codes() {
    for (host, path, expected) in [
        ("other.example", "/", 404),
        (SHOP, "/cgi-binary", 404),
        (SHOP, "/cgi-bin/../index.html", 400),
        (SHOP, "/loopback", 502),
        (SHOP, "/absent", 503),
        (SHOP, "/external", 503),
        ("a.node.example", "/index.html", 503),
        (SHOP, "/silent", 504),
    ] {
        let (status, text) = get(host, path).await;
        assert_eq!(status, expected, "{host}{path}: {text}");
    }
}

async fn bodies_and_websockets_are_streamed() {
    let counted = send(Request::post("/cgi-bin/count").header("host", SHOP), vec![1; 8_000_000]);
    assert_eq!(read(counted.await).await, (200, "8000000\n".to_owned()));
    assert_eq!(get(SHOP, "/cgi-bin/zeros").await.1.len(), 8_000_000);

    let mut events = send(Request::get("/cgi-bin/events").header("host", SHOP), Vec::new()).await;
    let first =
        events.frame().await.expect("the stream has a frame").expect("the frame is readable");
    assert_eq!(first.into_data().expect("the frame is a data frame"), "data: one\n");

    let upgrade = Request::get("/socket").header("host", SHOP);
    let upgrade = upgrade.header("connection", "upgrade").header("upgrade", "websocket");
    let upgraded = hyper::upgrade::on(send(upgrade, Vec::new()).await).await;
    let mut socket = TokioIo::new(upgraded.expect("the connection is upgraded"));
    socket.write_all(b"ping").await.expect("the write succeeds");
    socket.shutdown().await.expect("the shutdown succeeds");
    let mut echo = String::new();
    socket.read_to_string(&mut echo).await.expect("the connection closes cleanly");
    assert_eq!(echo, "ping");
}

async fn certificate_problems_are_reported_as_conditions_and_events(cluster: &Cluster) {
    let bossctl = Bossctl::of(cluster);
    let expect = async |reason: &str| {
        let is_reported = async || {
            let ingress = cluster.admin().get::<v1::Ingress>("default", "shop").await;
            let conditions =
                ingress.expect("the Ingress exists").status.unwrap_or_default().conditions;
            let events = bossctl.succeed(&["get", "events"]).await;
            let has_condition = conditions.iter().any(|condition| condition.reason == reason);
            let has_event = reason == "Valid" || events.contains(reason);
            wait::holds(has_condition && has_event, format!("{conditions:?} {events}"))
        };
        cluster.wait(format!("the Ingress reports {reason}"), is_reported).await;
    };
    expect("SecretNotFound").await;
    let authority =
        CertificateAuthority::generate("any").expect("the certificate can be generated");
    let issue = |host: &str, seconds| {
        let lifetime = Duration::from_secs(seconds);
        let subject = Subject { dns_names: vec![host.into()], lifetime, ..Subject::default() };
        authority.issue(&subject).expect("the certificate can be generated")
    };
    let [wildcard, other] = ["*.example", "other.example"].map(|host| issue(host, 3_600));
    let store = async |certificate: &str, key: &str| {
        let secret = serde_json::json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "tls"},
            "stringData": {"tls.crt": certificate, "tls.key": key},
        });
        apply(cluster, &secret.to_string()).await;
    };
    for (certificate, key, reason) in [
        (&"nonsense".to_owned(), &wildcard.key_pem, "InvalidCertificate"),
        (&wildcard.cert_pem, &other.key_pem, "KeyMismatch"),
        (&other.cert_pem, &other.key_pem, "HostMismatch"),
        (&wildcard.cert_pem, &wildcard.key_pem, "Valid"),
    ] {
        store(certificate, key).await;
        expect(reason).await;
    }
    let short_lived = issue(SHOP, 2);
    store(&short_lived.cert_pem, &short_lived.key_pem).await;
    expect("CertificateExpired").await;
    bossctl.succeed(&["delete", "secret", "tls"]).await;
}

async fn the_certificate_follows_its_secret(cluster: &Cluster) {
    let cas = ["old", "new"]
        .map(|name| CertificateAuthority::generate(name).expect("a CA can be generated"));
    assert!(get_over_tls(&cas[0], "/").await.is_err(), "there is no Secret yet");
    for ca in &cas {
        let lifetime = Duration::from_secs(3_600);
        let subject = Subject {
            dns_names: vec![SHOP.into()],
            server_auth: true,
            lifetime,
            ..Subject::default()
        };
        let issued = ca.issue(&subject).expect("a certificate can be issued");
        let secret = serde_json::json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "tls"}, "type": "kubernetes.io/tls",
            "stringData": {"tls.crt": issued.cert_pem, "tls.key": issued.key_pem},
        });
        apply(cluster, &secret.to_string()).await;
        let (_, env) = get_over_tls(ca, "/cgi-bin/env").await.expect("the certificate is trusted");
        for line in ["HTTP_X_FORWARDED_PROTO=https", "HTTP_HOST=shop.example"] {
            assert!(env.lines().any(|actual| actual == line), "{line} is not in {env}");
        }
    }
    assert!(get_over_tls(&cas[0], "/").await.is_err(), "the old certificate is no longer served");
}

async fn another_namespace_gets_only_other_hosts(cluster: &Cluster) {
    let warnings = apply(cluster, RIVAL).await;
    assert!(warnings.contains("shop.example belongs to another namespace"), "{warnings}");
    let status = async |namespace| {
        let ingress = cluster.admin().get::<v1::Ingress>(namespace, "shop").await;
        ingress.expect("the Ingress exists").status.ok_or("no status yet")
    };
    let rival_status =
        cluster.wait("the rival's Ingress has a status", async || status("rival").await).await;
    assert_eq!(rival_status.hosts, ["*", "*.example"]);
    assert_eq!(rival_status.conditions[0].reason, "HostTaken");
    let address = status("default")
        .await
        .expect("the older Ingress has a status")
        .load_balancer
        .unwrap_or_default();
    assert_eq!(address.ingress[0].ip, Host::server(1).address().to_string());

    // The rival's Service of that name does not exist.
    assert_eq!(get("other.example", "/").await.0, 503);
    assert_eq!(get(SHOP, "/").await.0, 200);
    assert_eq!(get(SHOP, "/a").await.0, 404);
}

/// Applies a manifest and returns bossctl's stderr.
async fn apply(cluster: &Cluster, manifest: &str) -> String {
    let output = Bossctl::of(cluster).run_with_input(&["apply", "-f", "-"], manifest).await;
    assert_eq!(output.code, 0, "{}", output.stderr);
    output.stderr
}

/// Sends a request over HTTP/1.1 on a new connection.
async fn send(request: Builder, body: Vec<u8>) -> Response<Incoming> {
    let stream = TcpStream::connect((Host::server(1).address(), 80))
        .await
        .expect("the port accepts connections");
    let (mut sender, connection) =
        conn::http1::handshake(TokioIo::new(stream)).await.expect("the HTTP handshake succeeds");
    Tasks::new().spawn("client", OnExit::Log, async { drop(connection.with_upgrades().await) });
    let request = request.body(Full::new(Bytes::from(body))).expect("the request is valid");
    sender.send_request(request).await.expect("the request gets a response")
}

async fn read(response: Response<Incoming>) -> (u16, String) {
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.expect("the body is complete").to_bytes();
    (status, String::from_utf8_lossy(&body).into_owned())
}

async fn get(host: &str, path: &str) -> (u16, String) {
    read(send(Request::get(path).header("host", host), Vec::new()).await).await
}

/// Gets a path from the shop's host over HTTP/2 with TLS.
async fn get_over_tls(trusted: &CertificateAuthority, path: &str) -> TestResult<(u16, String)> {
    let identity = Identity::from_pem(Pem { own: None, ca: trusted.cert_pem().into() })?;
    let address = format!("https://{}:443", Host::server(1).address()).parse()?;
    let stream = tls::connector(identity, ExpectedPeer::name(SHOP)?).connect(&address).await?;
    let (mut sender, connection) = conn::http2::handshake(TokioExecutor::new(), stream).await?;
    Tasks::new().spawn("client", OnExit::Log, async { drop(connection.await) });
    let request = Request::get(format!("https://{SHOP}{path}")).body(Full::new(Bytes::new()))?;
    Ok(read(sender.send_request(request).await?).await)
}
