//! Tests of handshakes over loopback: trust, reloading and limits.

use std::{
    collections::BTreeSet,
    fs, io,
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::StreamExt;
use hyper_util::rt::TokioIo;
use rustls_pki_types::{CertificateDer, pem::PemObject};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use super::*;
use crate::{
    pki::{CertificateAuthority, Subject},
    tasks::{OnExit, Tasks},
};

const NAME: &str = "service.example";
const TIMEOUT: Duration = Duration::from_secs(10);

fn subject(id: &str) -> Subject {
    Subject {
        common_name: id.to_owned(),
        uris: vec![format!("example://x/{id}")],
        dns_names: vec![NAME.to_owned()],
        server_auth: true,
        client_auth: true,
        lifetime: Duration::from_secs(3_600),
        ..Subject::default()
    }
}

fn pem(ca: &CertificateAuthority, subject: &Subject) -> Pem {
    let issued = ca.issue(subject).unwrap();
    let own = (issued.cert_pem.into_bytes(), issued.key_pem.into_bytes());
    Pem { own: Some(own), ca: ca.cert_pem().as_bytes().to_vec() }
}

fn identity(ca: &CertificateAuthority, id: &str) -> Identity {
    Identity::from_pem(pem(ca, &subject(id))).unwrap()
}

fn write(directory: &Path, pem: &Pem) -> Files {
    let files = Files {
        certificate: directory.join("cert"),
        key: directory.join("key"),
        ca: directory.join("ca"),
    };
    let (certificate, key) = pem.own.as_ref().unwrap();
    for (path, bytes) in
        [(&files.certificate, certificate), (&files.key, key), (&files.ca, &pem.ca)]
    {
        fs::write(path, bytes).unwrap();
    }
    files
}

/// A test server that sends the client's common name and a newline, then echoes its input.
struct Service {
    tasks: Tasks,
    address: SocketAddr,
}

async fn serve(identity: Identity, client_auth: ClientAuth, limits: Limits) -> Service {
    serve_with(server_acceptor(identity, client_auth), limits).await
}

async fn serve_with(acceptor: Acceptor, limits: Limits) -> Service {
    let tasks = Tasks::new();
    let listener =
        Listener::bind(SocketAddr::from(([127, 0, 0, 1], 0)), acceptor, limits).await.unwrap();
    let address = listener.local_address();
    let mut incoming = listener.accept(&tasks);
    let connections = tasks.clone();
    tasks.spawn("service", OnExit::Log, async move {
        while let Some(Ok(stream)) = incoming.next().await {
            connections.spawn("connection", OnExit::Log, async move {
                let _ = greet_and_echo(stream).await;
            });
        }
    });
    Service { tasks, address }
}

async fn greet_and_echo(mut stream: TlsStream) -> io::Result<()> {
    let name = stream
        .peer()
        .certificate
        .as_ref()
        .map_or("nobody", |certificate| &certificate.common_name)
        .to_owned();
    stream.write_all(format!("{name}\n").as_bytes()).await?;
    stream.flush().await?;
    let mut buffer = [0; 256];
    loop {
        let count = stream.read(&mut buffer).await?;
        if count == 0 {
            return Ok(());
        }
        stream.write_all(&buffer[..count]).await?;
        stream.flush().await?;
    }
}

fn limits() -> Limits {
    Limits { connections_max: 64, connections_per_source_max: 64, handshake_timeout: TIMEOUT }
}

fn expected() -> ExpectedPeer {
    ExpectedPeer::name(NAME).unwrap()
}

type TestStream = OutgoingStream;

async fn dial(
    service: &Service,
    identity: &Identity,
    expected: ExpectedPeer,
) -> Result<TestStream, ConnectError> {
    let uri = format!("http://{}", service.address).parse().unwrap();
    connector(identity.clone(), expected).connect(&uri).await.map(TokioIo::into_inner)
}

/// Reads the name that the service greets the client with. With TLS 1.3, a rejected certificate
/// shows only on this first read.
async fn greeting(stream: &mut TestStream) -> io::Result<String> {
    let mut line = String::new();
    loop {
        match stream.read_u8().await? {
            b'\n' => return Ok(line),
            byte => line.push(char::from(byte)),
        }
    }
}

async fn connect_and_greet(service: &Service, identity: &Identity) -> io::Result<String> {
    let connect = async {
        let mut stream = dial(service, identity, expected()).await.map_err(io::Error::other)?;
        greeting(&mut stream).await
    };
    tokio::time::timeout(TIMEOUT, connect).await.unwrap()
}

async fn echo(stream: &mut TestStream) -> io::Result<()> {
    stream.write_all(b"ping").await?;
    stream.flush().await?;
    let mut response = [0; 4];
    stream.read_exact(&mut response).await?;
    assert_eq!(&response, b"ping");
    Ok(())
}

#[tokio::test]
async fn peers_with_the_same_ca_authenticate_each_other() {
    let ca = CertificateAuthority::generate("x").unwrap();
    let service = serve(identity(&ca, "service"), ClientAuth::Required, limits()).await;
    assert_eq!(connect_and_greet(&service, &identity(&ca, "anna")).await.unwrap(), "anna");
    service.tasks.stop(TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn shutdown_flushes_buffered_writes() {
    let ca = CertificateAuthority::generate("x").unwrap();
    let service = serve(identity(&ca, "service"), ClientAuth::Required, limits()).await;
    let mut stream = dial(&service, &identity(&ca, "anna"), expected()).await.unwrap();
    greeting(&mut stream).await.unwrap();
    stream.write_all(b"bye").await.unwrap();
    stream.shutdown().await.unwrap();
    let mut response = [0; 3];
    tokio::time::timeout(TIMEOUT, stream.read_exact(&mut response)).await.unwrap().unwrap();
    assert_eq!(&response, b"bye");
}

#[tokio::test]
async fn a_foreign_ca_is_rejected_by_both_sides() {
    let ours = CertificateAuthority::generate("x").unwrap();
    let theirs = CertificateAuthority::generate("x").unwrap();
    let service = serve(identity(&ours, "service"), ClientAuth::Optional, limits()).await;
    let refused = dial(&service, &identity(&theirs, "anna"), expected()).await.unwrap_err();
    assert!(matches!(refused, ConnectError::Tls { .. }), "{refused}");

    let mut trusting = pem(&theirs, &subject("anna"));
    trusting.ca = ours.cert_pem().as_bytes().to_vec();
    assert!(connect_and_greet(&service, &Identity::from_pem(trusting).unwrap()).await.is_err());
}

#[tokio::test]
async fn a_client_without_a_certificate_is_accepted_only_if_client_auth_is_optional() {
    let ca = CertificateAuthority::generate("x").unwrap();
    let anonymous = Pem { own: None, ca: ca.cert_pem().as_bytes().to_vec() };
    let anonymous = Identity::from_pem(anonymous).unwrap();
    let optional = serve(identity(&ca, "service"), ClientAuth::Optional, limits()).await;
    assert_eq!(connect_and_greet(&optional, &anonymous).await.unwrap(), "nobody");
    let required = serve(identity(&ca, "service"), ClientAuth::Required, limits()).await;
    let error = connect_and_greet(&required, &anonymous).await.unwrap_err();
    assert!(refusal(&error).unwrap().contains("CertificateRequired"), "{error}");
}

#[tokio::test]
async fn expired_certificates_and_those_for_another_use_are_refused() {
    let ca = CertificateAuthority::generate("x").unwrap();
    let service = serve(identity(&ca, "service"), ClientAuth::Optional, limits()).await;
    let expired = ca.issue_at(&subject("anna"), 1_600_000_000).unwrap();
    let expired = Pem {
        own: Some((expired.cert_pem.into_bytes(), expired.key_pem.into_bytes())),
        ca: ca.cert_pem().as_bytes().to_vec(),
    };
    let refused =
        connect_and_greet(&service, &Identity::from_pem(expired).unwrap()).await.unwrap_err();
    assert!(refusal(&refused).unwrap().contains("the peer's clock"), "{refused}");
    let no_client = pem(&ca, &Subject { client_auth: false, ..subject("anna") });
    assert!(connect_and_greet(&service, &Identity::from_pem(no_client).unwrap()).await.is_err());

    let expired_server = ca.issue_at(&subject("service"), 1_600_000_000).unwrap();
    let own = Some((expired_server.cert_pem.into_bytes(), expired_server.key_pem.into_bytes()));
    let expired_server =
        Identity::from_pem(Pem { own, ca: ca.cert_pem().as_bytes().to_vec() }).unwrap();
    let service = serve(expired_server, ClientAuth::Optional, limits()).await;
    let Err(ConnectError::Tls { source, .. }) =
        dial(&service, &identity(&ca, "anna"), expected()).await
    else {
        panic!("the expired certificate was accepted");
    };
    assert!(is_validity_period_error(&source), "{source}");

    let no_server = pem(&ca, &Subject { server_auth: false, ..subject("service") });
    let service =
        serve(Identity::from_pem(no_server).unwrap(), ClientAuth::Optional, limits()).await;
    assert!(connect_and_greet(&service, &identity(&ca, "anna")).await.is_err());
}

#[tokio::test]
async fn a_peer_with_another_name_or_uri_is_rejected() {
    let ca = CertificateAuthority::generate("x").unwrap();
    let service = serve(identity(&ca, "one"), ClientAuth::Required, limits()).await;
    let anna = identity(&ca, "anna");
    dial(&service, &anna, expected().with_uri("example://x/one")).await.unwrap();
    let wrong = dial(&service, &anna, expected().with_uri("example://x/two")).await.unwrap_err();
    assert!(
        matches!(&wrong, ConnectError::WrongPeer { problem, .. } if problem.contains("example://x/one")),
        "{wrong}"
    );
    let both = expected().with_uri("example://x/one").with_check(|_| Err("no".to_owned()));
    assert!(matches!(dial(&service, &anna, both).await, Err(ConnectError::WrongPeer { .. })));
    let other = ExpectedPeer::name("other.example").unwrap();
    assert!(matches!(dial(&service, &anna, other).await, Err(ConnectError::Tls { .. })));
}

#[tokio::test]
async fn a_tcp_error_is_distinguished_from_an_invalid_address() {
    let ca = CertificateAuthority::generate("x").unwrap();
    let unused = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let connector = connector(identity(&ca, "anna"), expected());
    let refused =
        connector.connect(&format!("http://{unused}").parse().unwrap()).await.unwrap_err();
    assert!(matches!(refused, ConnectError::Tcp { .. }));
    let without_port = connector.connect(&"http://localhost".parse().unwrap()).await.unwrap_err();
    assert!(matches!(without_port, ConnectError::Address(_)));
}

#[tokio::test]
async fn open_connections_are_closed_at_both_ends_once_a_certificate_is_revoked() {
    let ca = CertificateAuthority::generate("x").unwrap();
    let anna = identity(&ca, "anna");
    let revoked = Arc::new(Mutex::new(BTreeSet::new()));
    let with_validator = || {
        let open = OpenConnections::default();
        let revoked = revoked.clone();
        open.set_validator(move |certificate| {
            if revoked.lock().unwrap().contains(&certificate.common_name) {
                Err("it was revoked".to_owned())
            } else {
                Ok(())
            }
        });
        open
    };
    let accepted = with_validator();
    let dialled = with_validator();
    let acceptor = server_acceptor(identity(&ca, "service"), ClientAuth::Required)
        .tracked_by(accepted.clone());
    let service = serve_with(acceptor, limits()).await;
    let uri: http::Uri = format!("http://{}", service.address).parse().unwrap();
    let connector = connector(anna.clone(), expected()).tracked_by(dialled.clone());
    let mut streams = Vec::new();
    for _ in 0..2 {
        let mut stream = connector.connect(&uri).await.unwrap().into_inner();
        greeting(&mut stream).await.unwrap();
        streams.push(stream);
    }
    assert_eq!((accepted.close_refused(), dialled.close_refused()), (0, 0));
    for stream in &mut streams {
        echo(stream).await.unwrap();
    }

    // The server closes existing connections but accepts new ones, so that it can report why
    // requests fail.
    revoked.lock().unwrap().insert("anna".to_owned());
    assert_eq!(accepted.close_refused(), 2);
    let mut byte = [0];
    let ended = tokio::time::timeout(TIMEOUT, streams[0].read(&mut byte)).await.unwrap();
    assert!(matches!(ended, Ok(0) | Err(_)), "{ended:?}");
    let mut another = connector.connect(&uri).await.unwrap().into_inner();
    assert_eq!(greeting(&mut another).await.unwrap(), "anna");

    // The client closes existing connections, wakes their readers, and rejects new connections.
    revoked.lock().unwrap().insert("service".to_owned());
    let waiting = tokio::time::timeout(TIMEOUT, another.read(&mut byte));
    let (ended, closed) = tokio::join!(waiting, async { dialled.close_refused() });
    let error = ended.unwrap().unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted, "{error}");
    assert_eq!(closed, 3, "connections that the peer has closed are still registered here");
    let refused = connector.connect(&uri).await.err().unwrap();
    assert!(
        matches!(&refused, ConnectError::WrongPeer { problem, .. } if problem == "it was revoked"),
        "{refused}"
    );
    drop((streams, another));
    assert_eq!(dialled.close_all(), 0, "dropping a connection unregisters it");
    service.tasks.stop(TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn malformed_and_idle_connections_do_not_stop_the_accept_loop() {
    let ca = CertificateAuthority::generate("x").unwrap();
    let limits = Limits { handshake_timeout: Duration::from_millis(200), ..limits() };
    let service = serve(identity(&ca, "service"), ClientAuth::Required, limits).await;
    let silent = TcpStream::connect(service.address).await.unwrap();
    for junk in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0; 600], &[0x16, 3, 1, 0xff, 0xff, 1], b""] {
        let mut stream = TcpStream::connect(service.address).await.unwrap();
        stream.write_all(junk).await.unwrap();
        let _ = stream.shutdown().await;
    }
    assert_eq!(connect_and_greet(&service, &identity(&ca, "anna")).await.unwrap(), "anna");
    // The silent connection is closed after the handshake timeout.
    let mut silent = silent;
    let end = tokio::time::timeout(TIMEOUT, silent.read(&mut [0; 1])).await.unwrap();
    assert!(matches!(end, Ok(0) | Err(_)));
}

#[tokio::test]
async fn connections_over_the_limit_are_closed_and_a_free_slot_is_used_again() {
    let ca = CertificateAuthority::generate("x").unwrap();
    let limits = Limits { connections_max: 1, ..limits() };
    let service = serve(identity(&ca, "service"), ClientAuth::Required, limits).await;
    let anna = identity(&ca, "anna");
    let mut first = dial(&service, &anna, expected()).await.unwrap();
    greeting(&mut first).await.unwrap();
    assert!(connect_and_greet(&service, &anna).await.is_err());
    echo(&mut first).await.unwrap();
    first.shutdown().await.unwrap();
    let reconnect = async {
        while connect_and_greet(&service, &anna).await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, reconnect).await.unwrap();
}

#[tokio::test]
async fn a_reload_applies_to_new_connections_only() {
    let directory = tempfile::tempdir().unwrap();
    let old = CertificateAuthority::generate("x").unwrap();
    let new = CertificateAuthority::generate("x").unwrap();
    let files = write(directory.path(), &pem(&old, &subject("service")));
    let server = Identity::load(&files).unwrap();
    let service = serve(server.clone(), ClientAuth::Required, limits()).await;
    let mut open = dial(&service, &identity(&old, "anna"), expected()).await.unwrap();
    greeting(&mut open).await.unwrap();
    assert_eq!(server.reload().unwrap(), Reloaded::Unchanged);

    write(directory.path(), &pem(&new, &subject("service")));
    assert_eq!(server.reload().unwrap(), Reloaded::Changed);
    assert_eq!(connect_and_greet(&service, &identity(&new, "anna")).await.unwrap(), "anna");
    assert!(connect_and_greet(&service, &identity(&old, "anna")).await.is_err());
    echo(&mut open).await.unwrap();
}

#[tokio::test]
async fn invalid_files_keep_the_old_identity_and_later_valid_ones_are_loaded() {
    let directory = tempfile::tempdir().unwrap();
    let old = CertificateAuthority::generate("x").unwrap();
    let new = CertificateAuthority::generate("x").unwrap();
    let files = write(directory.path(), &pem(&old, &subject("old")));
    let identity = Identity::load(&files).unwrap();
    let tasks = Tasks::new();
    identity.reload_on_change(&tasks, Duration::from_millis(5));
    fs::write(&files.key, "junk").unwrap();
    assert!(identity.reload().is_err());
    assert_eq!(identity.certificate().unwrap().common_name, "old");

    write(directory.path(), &pem(&new, &subject("new")));
    let changed = async {
        while identity.certificate().unwrap().common_name != "new" {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, changed).await.unwrap();
    tasks.stop(TIMEOUT).await.unwrap();
}

#[test]
fn an_invalid_identity_is_rejected_and_the_error_names_the_file() {
    let ca = CertificateAuthority::generate("x").unwrap();
    let directory = tempfile::tempdir().unwrap();
    let good = pem(&ca, &subject("one"));
    let files = write(directory.path(), &good);
    let check = |path: &Path, bytes: &[u8], expected: &str| {
        let before = fs::read(path).unwrap();
        fs::write(path, bytes).unwrap();
        let Err(error) = Identity::load(&files) else { panic!("expected {expected}") };
        assert!(error.to_string().contains(expected), "{error}");
        fs::write(path, before).unwrap();
    };
    let (_, foreign_key) = pem(&ca, &subject("two")).own.unwrap();
    check(&files.key, &foreign_key, "key");
    check(&files.key, b"", "key");
    check(&files.certificate, b"", "no PEM certificate found");
    check(&files.ca, b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n", "ca");
    fs::remove_file(&files.ca).unwrap();
    assert!(matches!(Identity::load(&files), Err(Error::Read { path, .. }) if path == files.ca));
}

#[tokio::test]
async fn the_listener_ends_with_its_tasks_and_frees_the_port() {
    let ca = CertificateAuthority::generate("x").unwrap();
    let service = serve(identity(&ca, "service"), ClientAuth::Required, limits()).await;
    service.tasks.stop(TIMEOUT).await.unwrap();
    tokio::net::TcpListener::bind(service.address).await.unwrap();
}

#[test]
fn a_client_chain_is_verified_as_in_a_handshake() {
    let ours = CertificateAuthority::generate("x").unwrap();
    let theirs = CertificateAuthority::generate("x").unwrap();
    let verifier = identity(&ours, "service");
    let now = 1_700_000_000;
    let der = |ca: &CertificateAuthority, subject: &Subject| {
        let issued = ca.issue_at(subject, now).unwrap();
        CertificateDer::from_pem_slice(issued.cert_pem.as_bytes()).unwrap().to_vec()
    };
    let good = der(&ours, &subject("anna"));
    assert_eq!(verifier.verify_client(&[&good], now).unwrap().common_name, "anna");
    // Clock-dependent errors are distinguished from the others.
    assert_eq!(verifier.verify_client(&[&good], now + 3_601), Err(BadCertificate::Expired));
    assert_eq!(verifier.verify_client(&[&good], now - 301), Err(BadCertificate::NotYetValid));
    for bad in [
        der(&theirs, &subject("anna")),
        der(&ours, &Subject { client_auth: false, ..subject("anna") }),
        b"junk".to_vec(),
    ] {
        let result = verifier.verify_client(&[bad], now);
        assert!(matches!(result, Err(BadCertificate::Untrusted(_))), "{result:?}");
    }
    verifier.verify_client::<&[u8]>(&[], now).unwrap_err();
}

#[tokio::test]
async fn a_moved_peer_is_found_at_its_alternate_address_which_is_then_tried_first() {
    let ca = CertificateAuthority::generate("x").unwrap();
    let service = serve(identity(&ca, "service"), ClientAuth::Required, limits()).await;
    let uri = |address: &str| format!("http://{address}").parse::<http::Uri>().unwrap();
    // Nothing listens on the discard port.
    let old_address = uri("127.0.0.1:9");
    let connector = connector(identity(&ca, "anna"), expected())
        .with_alternate_address(uri(&service.address.to_string()));
    assert!(matches!(connector.connect(&old_address).await, Err(ConnectError::Tcp { .. })));
    for _ in 0..3 {
        assert!(connector.connect(&old_address).await.is_ok());
    }
}

#[tokio::test]
async fn a_server_uses_the_first_key_exchange_group_of_a_client_without_a_second_hello() {
    use rustls::NamedGroup::{X25519, secp256r1, secp384r1};
    let ca = CertificateAuthority::generate("x").unwrap();
    let service = serve(identity(&ca, "service"), ClientAuth::Optional, limits()).await;
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.cert_pem().as_bytes()).unwrap()).unwrap();
    let supported = provider().kx_groups.clone();
    assert_eq!(supported[0].name(), X25519);
    for names in
        [&[X25519, secp384r1][..], &[secp256r1, secp384r1], &[secp384r1, X25519], &[secp384r1]]
    {
        let group = |name: &_| *supported.iter().find(|group| group.name() == *name).unwrap();
        let kx_groups = names.iter().map(group).collect();
        let provider = CryptoProvider { kx_groups, ..Arc::unwrap_or_clone(provider()) };
        let config = rustls::ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots.clone())
            .with_no_client_auth();
        let socket = TcpStream::connect(service.address).await.unwrap();
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        let stream = connector.connect(NAME.try_into().unwrap(), socket).await.unwrap();
        let session = stream.get_ref().1;
        assert_eq!(session.negotiated_key_exchange_group().unwrap().name(), names[0]);
        assert_eq!(session.handshake_kind(), Some(rustls::HandshakeKind::Full), "{names:?}");
    }
}
