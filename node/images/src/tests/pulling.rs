//! Tests of pulls from registries, including failures.

use std::{fs, path::Path, sync::Arc};

use bytes::Bytes;
use futures_util::future::join_all;
use hyper_util::client::proxy::matcher::Matcher;
use serde_json::json;
use tempfile::TempDir;

use super::{
    builder::{Layer, gzip},
    layers, open_with,
    registry_server::{Behaviour, Login, RegistryServer},
};
use crate::*;

pub(super) const NO_LOGINS: &str = "{\"auths\":{}}";

pub(super) struct Node {
    images: Images,
    dir: TempDir,
}

impl Node {
    pub(super) fn new(registries: Registries) -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { images: open_with(dir.path(), registries), dir }
    }

    pub(super) async fn ensure(
        &self,
        name: &str,
        policy: PullPolicy,
        logins: &str,
    ) -> Result<ImageGuard, Error> {
        let credentials = Credentials::parse(logins.as_bytes()).unwrap();
        self.images.ensure(&name.parse()?, policy, &[credentials], &Progress::default()).await
    }

    pub(super) async fn pull(&self, name: &str) -> Result<ImageGuard, Error> {
        self.ensure(name, PullPolicy::IfNotPresent, NO_LOGINS).await
    }

    /// Asserts that nothing is staged, and that exactly this many layers exist.
    fn assert_clean(&self, layers: usize) {
        let count = |subdir: &str| fs::read_dir(self.dir.path().join(subdir)).unwrap().count();
        assert_eq!((count("new"), count("layers")), (0, layers));
    }
}

pub(super) fn login(registry: &str, password: &str) -> String {
    json!({"auths": {registry: {"username": "boss", "password": password}}}).to_string()
}

#[tokio::test]
async fn an_image_is_fetched_once_and_resolved_according_to_the_policy() {
    let server = RegistryServer::start(Behaviour::default()).await;
    let digest = server.push("1", &layers());
    let node = Node::new(server.registries());
    let name = format!("{}/team/app:1", server.name);
    let progress = Progress::default();
    let policy = PullPolicy::IfNotPresent;
    let image = node.images.ensure(&name.parse().unwrap(), policy, &[], &progress).await.unwrap();
    assert_eq!(image.digest, digest);
    assert_eq!(fs::read(image.layers[1].join("etc/motd")).unwrap(), b"changed");
    let current = progress.snapshot();
    assert_eq!((current.layers, current.layers_done, current.bytes), (2, 2, current.bytes_done));
    assert!(progress.duration().is_some());
    assert_eq!(server.blob_requests(), (3, 3));

    node.pull(&name).await.unwrap();
    let pinned = format!("{}/team/app@{digest}", server.name);
    node.ensure(&pinned, PullPolicy::Always, NO_LOGINS).await.unwrap();
    assert_eq!(server.take_requests(), []);
    node.ensure(&name, PullPolicy::Always, NO_LOGINS).await.unwrap();
    assert_eq!(server.take_requests().len(), 1);

    // The tag now points to another image, which shares a layer.
    let [below, _] = layers();
    let next = server.push("1", &[below, Layer::new().file("new", b"x", 0o644)]);
    assert_eq!(node.pull(&name).await.unwrap().digest, digest);
    assert_eq!(node.ensure(&name, PullPolicy::Always, NO_LOGINS).await.unwrap().digest, next);
    assert_eq!(server.blob_requests(), (2, 2));
    node.assert_clean(3);
}

#[tokio::test]
async fn many_pods_at_once_fetch_each_blob_once() {
    let server = RegistryServer::start(Behaviour::default()).await;
    server.push("1", &layers());
    let node = Node::new(server.registries());
    let name = format!("{}/app:1", server.name);
    let guards = join_all((0..20).map(|_| node.pull(&name))).await;
    assert!(guards.iter().all(Result::is_ok), "{guards:?}");
    let requests = server.take_requests();
    let blob_requests = requests.iter().filter(|request| request.line.contains("/blobs/")).count();
    // The configuration and two layers.
    assert_eq!(blob_requests, 1 + 2);
    node.assert_clean(2);
}

#[tokio::test]
async fn a_login_is_sent_only_to_the_registry() {
    let storage = RegistryServer::start(Behaviour::default()).await;
    storage.push("1", &layers());
    for kind in [Login::Basic, Login::Token] {
        let storage_host = Some(storage.name.clone());
        let behaviour = Behaviour { login: kind, storage: storage_host, ..Behaviour::default() };
        let server = RegistryServer::start(behaviour).await;
        server.push("1", &layers());
        let node = Node::new(server.registries());
        let name = format!("{}/app:1", server.name);
        let pull = |logins: String| {
            let node = &node;
            let name = &name;
            async move { node.ensure(name, PullPolicy::IfNotPresent, &logins).await }
        };
        let error = pull(login(&server.name, "wrong")).await.unwrap_err();
        assert!(matches!(error, Error::Denied { .. }), "{error}");
        assert!(!error.to_string().contains("wrong\""), "{error}");
        assert!(pull(NO_LOGINS.to_owned()).await.is_err());
        pull(login(&server.name, "secret")).await.unwrap();
        let requests = storage.take_requests();
        assert!(
            requests.len() >= 3 && requests.iter().all(|request| !request.has_login),
            "{requests:?}"
        );

        // The image is present now, but only for callers with the login.
        assert!(pull(NO_LOGINS.to_owned()).await.is_err());
        let never = node.ensure(&name, PullPolicy::Never, NO_LOGINS).await.unwrap_err();
        assert_eq!(never.reason(), "ErrImageNeverPull");
        server.take_requests();
        pull(login(&server.name, "secret")).await.unwrap();
        assert_eq!(server.take_requests(), []);

        // One of several secrets is enough.
        let secrets = ["wrong", "secret"]
            .map(|password| Credentials::parse(login(&server.name, password).as_bytes()).unwrap());
        let policy = PullPolicy::Always;
        let progress = Progress::default();
        node.images.ensure(&name.parse().unwrap(), policy, &secrets, &progress).await.unwrap();
    }
}

#[tokio::test]
async fn a_download_resumes_where_the_connection_broke() {
    let behaviour =
        Behaviour { break_after: Some(300), is_busy: true.into(), ..Behaviour::default() };
    let server = RegistryServer::start(behaviour).await;
    // The content must be incompressible.
    let noise: Vec<u8> = (0..2_000_u32)
        .flat_map(|number| digest::compute(&number.to_le_bytes()).hex().as_bytes()[..1].to_vec())
        .collect();
    server.push("1", &[Layer::new().file("noise", &noise, 0o644)]);
    let node = Node::new(server.registries());
    let image = node.pull(&format!("{}/app:1", server.name)).await.unwrap();
    assert_eq!(fs::read(image.layers[0].join("noise")).unwrap(), noise);
    let requests = server.take_requests();
    let ranges: Vec<_> = requests.iter().filter_map(|request| request.range.as_deref()).collect();
    assert_eq!(ranges[..2], ["bytes=300-", "bytes=600-"]);
}

#[tokio::test]
async fn every_failure_has_a_reason_and_leaves_no_partial_data() {
    let server = RegistryServer::start(Behaviour::default()).await;
    server.push("1", &layers());
    server.push("tampered", &[Layer::new().file("etc/passwd", b"root", 0o644)]);
    server.replace_layers(&gzip(&Layer::new().file("etc/passwd", b"evil", 0o644).tar()).into());
    let other = json!({"digest": digest::compute(b""), "size": 0, "platform": {"os": "plan9", "architecture": "mips"}});
    server.push_manifest("foreign", json!({"manifests": [other]}).to_string().into());
    server.push_manifest("damaged", Bytes::from_static(b"<html>"));
    let node = Node::new(server.registries());
    for (tag, expected) in [
        ("none", "no image"),
        ("tampered", "should be sha256:"),
        ("foreign", "only for plan9/mips"),
        ("damaged", "is damaged"),
    ] {
        let error = node.pull(&format!("{}/app:{tag}", server.name)).await.unwrap_err();
        assert_eq!(error.reason(), "ErrImagePull");
        assert!(error.to_string().contains(expected), "{tag}: {error}");
        node.assert_clean(0);
    }
    assert_eq!(node.pull("Not/A/Name").await.unwrap_err().reason(), "InvalidImageName");
    assert_eq!(node.images.list(), []);

    // Plain HTTP is only allowed for a registry that the configuration names.
    let strict = Node::new(Registries::default());
    let error = strict.pull(&format!("{}/app:1", server.name)).await.unwrap_err();
    assert!(error.to_string().contains("plain_http"), "{error}");
}

#[tokio::test]
async fn a_layer_with_a_wrong_checksum_is_reported_as_damaged() {
    let server = RegistryServer::start(Behaviour::default()).await;
    let layer = || Layer::new().file("file", b"content", 0o644);
    server.push("1", &[layer()]);
    let mut packed = gzip(&layer().tar());
    let checksum = packed.len() - 8;
    packed[checksum] ^= 1;
    server.replace_layers(&packed.into());
    let node = Node::new(server.registries());
    let error = node.pull(&format!("{}/app:1", server.name)).await.unwrap_err().to_string();
    assert!(
        error.starts_with("the compressed layer sha256:") && error.contains("corrupted"),
        "{error}"
    );
    node.assert_clean(0);
}

#[tokio::test]
async fn a_repeated_layer_is_stacked_once_at_its_highest_position() {
    let server = RegistryServer::start(Behaviour::default()).await;
    let layer_with = |word: &[u8]| Layer::new().file("word", word, 0o644);
    server.push("1", &[layer_with(b"twice"), layer_with(b"once"), layer_with(b"twice")]);
    let node = Node::new(server.registries());
    let image = node.pull(&format!("{}/app:1", server.name)).await.unwrap();
    let word = |layer: &std::path::PathBuf| fs::read_to_string(layer.join("word")).unwrap();
    assert_eq!(image.layers.iter().map(word).collect::<Vec<_>>(), ["once", "twice"]);
}

#[tokio::test]
async fn a_mirror_is_tried_first_and_then_the_registry() {
    let mirror = RegistryServer::start(Behaviour::default()).await;
    let upstream = RegistryServer::start(Behaviour::default()).await;
    mirror.push("near", &layers());
    upstream.push("far", &layers()[..1]);
    let mut registries = upstream.registries();
    registries.by_name.extend(mirror.registries().by_name);
    registries.by_name.get_mut(&upstream.name).unwrap().mirrors = vec![mirror.name.clone()];
    let node = Node::new(registries);
    node.pull(&format!("{}/app:near", upstream.name)).await.unwrap();
    assert_eq!(upstream.take_requests(), []);
    node.pull(&format!("{}/app:far", upstream.name)).await.unwrap();
    assert!(!mirror.take_requests().is_empty() && !upstream.take_requests().is_empty());
}

/// Accepts TLS connections with a certificate from a private CA.
pub(super) struct TlsListener {
    pub(super) tcp: tokio::net::TcpListener,
    pub(super) acceptor: tokio_rustls::TlsAcceptor,
}

impl axum::serve::Listener for TlsListener {
    type Io = tokio_rustls::server::TlsStream<tokio::net::TcpStream>;
    type Addr = std::net::SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        loop {
            let (stream, peer) = self.tcp.accept().await.unwrap();
            if let Ok(stream) = self.acceptor.accept(stream).await {
                return (stream, peer);
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<Self::Addr> {
        self.tcp.local_addr()
    }
}

pub(super) async fn listen() -> (tokio::net::TcpListener, String) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

/// Starts a proxy that connects every tunnel to `target`, and records the requested hosts.
#[expect(clippy::disallowed_methods, reason = "the task ends with the test's runtime")]
async fn start_proxy(target: String) -> (String, Arc<std::sync::Mutex<Vec<String>>>) {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy_bidirectional};
    let (listener, address) = listen().await;
    let requests = Arc::new(std::sync::Mutex::new(Vec::new()));
    let recorded = requests.clone();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let mut client = BufReader::new(client);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") && client.read_line(&mut head).await.unwrap() > 0 {}
            recorded.lock().unwrap().push(head.lines().next().unwrap().to_owned());
            let mut server = tokio::net::TcpStream::connect(&target).await.unwrap();
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
        }
    });
    (address, requests)
}

fn tls_acceptor(dir: &Path, name: &str) -> tokio_rustls::TlsAcceptor {
    let certified = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    fs::write(dir.join("ca.pem"), certified.cert.pem()).unwrap();
    let key = rustls_pki_types::PrivateKeyDer::Pkcs8(certified.signing_key.serialize_der().into());
    let provider = boss_base::tls::provider();
    let config = rustls::ServerConfig::builder_with_provider(provider);
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = config.with_single_cert(vec![certified.cert.der().clone()], key).unwrap();
    Arc::new(config).into()
}

#[tokio::test]
async fn a_registry_with_a_private_ca_is_reached_through_a_proxy() {
    let dir = tempfile::tempdir().unwrap();
    let acceptor = tls_acceptor(dir.path(), "registry.test");
    let (tcp, address) = listen().await;
    let name = "registry.test:5000".to_owned();
    let server = RegistryServer::serve(TlsListener { tcp, acceptor }, name, Behaviour::default());
    server.push("1", &layers());
    let (proxy, requests) = start_proxy(address).await;

    let open = |registry: Registry, dir: &Path| {
        let by_name = [("registry.test:5000".to_owned(), registry)].into();
        let settings = super::settings(dir, Registries { by_name, credentials: None });
        Images::open_with_proxies(
            settings,
            Matcher::builder().https(format!("http://{proxy}")).build_strict().unwrap(),
        )
    };
    let name: Reference = "registry.test:5000/app:1".parse().unwrap();
    let policy = PullPolicy::IfNotPresent;
    let ca = Some(dir.path().join("ca.pem"));
    let images = open(Registry { ca, ..Registry::default() }, &dir.path().join("a")).unwrap();
    images.ensure(&name, policy, &[], &Progress::default()).await.unwrap();
    assert_eq!(requests.lock().unwrap()[0], "CONNECT registry.test:5000 HTTP/1.1");

    let images = open(Registry::default(), &dir.path().join("b")).unwrap();
    let error = images.ensure(&name, policy, &[], &Progress::default()).await.unwrap_err();
    assert!(error.to_string().contains("not trusted"), "{error}");
}

#[tokio::test]
async fn a_webassembly_artifact_is_an_image_of_one_file_that_has_its_digest() {
    let server = RegistryServer::start(Behaviour::default()).await;
    let module = b"\0asm\x01\0\0\0";
    let digest = snapshot_digest(module);
    let manifest = json!({
        "config": {"mediaType": "application/vnd.wasm.config.v0+json", "digest": snapshot_digest(b"{}"), "size": 2},
        "layers": [{"mediaType": "application/wasm", "digest": digest, "size": module.len()}],
    });
    server.push_manifest("1", manifest.to_string().into());
    let node = Node::new(server.registries());
    let name = format!("{}/team/app:1", server.name);
    server.push_blob(&digest, Bytes::from_static(b"\0asm\x02\0\0\0"));
    assert!(matches!(node.pull(&name).await, Err(Error::DigestMismatch { .. })));
    server.push_blob(&digest, Bytes::from_static(module));
    let image = node.pull(&name).await.unwrap();
    assert_eq!(image.config.entrypoint, ["/module.wasm"]);
    assert_eq!(fs::read(image.layers[0].join("module.wasm")).unwrap(), module);
    node.assert_clean(1);
}
