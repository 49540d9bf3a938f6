//! Tests of which URLs are allowed and which servers are trusted.

use std::{io::Write, sync::Arc};

use boss_base::{
    pki::{CertificateAuthority, Subject},
    tasks::{OnExit, Tasks},
};
use rustls::ServerConfig;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use super::*;

#[test]
fn plain_http_is_allowed_only_to_loopback() {
    for good in [
        "https://id.example",
        "https://id.example:8443/a?b=c",
        "http://127.0.0.1:80/x",
        "http://[::1]:9/",
    ] {
        assert!(check_url(good).is_ok(), "{good}");
    }
    for bad in [
        "http://id.example/",
        "http://127.0.0.1.example/",
        "ftp://id.example",
        "id.example",
        "",
        "/x",
    ] {
        assert!(matches!(check_url(bad), Err(Error::InvalidUrl { .. })), "{bad}");
    }
    assert!(matches!(check_url("https://user@id.example"), Err(Error::InvalidUrl { .. })));
}

#[test]
fn the_host_of_a_url_has_no_port_or_brackets() {
    assert_eq!(check_url("https://id.example/a?b=c").unwrap(), "id.example");
    assert_eq!(check_url("http://[::1]:81").unwrap(), "::1");
}

#[test]
fn form_values_are_percent_encoded() {
    assert_eq!(form_encoded("a b&c=d+é"), "a%20b%26c%3Dd%2B%C3%A9");
    assert_eq!(form_encoded("urn:x"), "urn%3Ax");
}

/// Starts a TLS server for `localhost` that sends this response on every connection. Returns its
/// port.
async fn serve(ca: &CertificateAuthority, response: &'static [u8], tasks: &Tasks) -> u16 {
    let subject = Subject {
        common_name: "localhost".into(),
        dns_names: vec!["localhost".into()],
        server_auth: true,
        lifetime: Duration::from_secs(600),
        ..Subject::default()
    };
    let issued = ca.issue(&subject).unwrap();
    let chain = CertificateDer::pem_slice_iter(issued.cert_pem.as_bytes())
        .collect::<Result<_, _>>()
        .unwrap();
    let key = PrivateKeyDer::from_pem_slice(issued.key_pem.as_bytes()).unwrap();
    let provider = boss_base::tls::provider();
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap();
    let config = config.with_no_client_auth().with_single_cert(chain, key).unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tasks.spawn("provider", OnExit::Log, async move {
        while let Ok((tcp, _)) = listener.accept().await {
            let Ok(mut stream) = acceptor.accept(tcp).await else { continue };
            let mut request = vec![0; 4_096];
            let _ = stream.read(&mut request).await;
            let _ = stream.write_all(response).await;
            let _ = stream.shutdown().await;
        }
    });
    port
}

fn client_trusting(ca: &CertificateAuthority) -> HttpClient {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(ca.cert_pem().as_bytes()).unwrap();
    HttpClient::new(Some(file.path())).unwrap()
}

#[tokio::test]
async fn only_a_provider_signed_by_the_trusted_ca_is_accepted() {
    let tasks = Tasks::new();
    let trusted_ca = CertificateAuthority::generate("own").unwrap();
    let other_ca = CertificateAuthority::generate("other").unwrap();
    let port = serve(&trusted_ca, b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}", &tasks).await;
    let url = format!("https://localhost:{port}/x");
    let response = client_trusting(&trusted_ca).get(&url).await.unwrap();
    assert_eq!((response.status, &*response.body), (200, &b"{}"[..]));
    assert!(matches!(client_trusting(&other_ca).get(&url).await, Err(Error::Untrusted { .. })));
    // The certificate is not valid for this name.
    let by_address = client_trusting(&trusted_ca).get(&format!("https://127.0.0.1:{port}/x")).await;
    assert!(matches!(by_address, Err(Error::Untrusted { .. })));
    tasks.cancel();
}

#[tokio::test]
async fn redirects_are_not_followed_and_a_non_http_reply_is_an_error() {
    let tasks = Tasks::new();
    let ca = CertificateAuthority::generate("own").unwrap();
    let moved =
        b"HTTP/1.1 302 Found\r\nLocation: https://elsewhere.example/\r\nContent-Length: 0\r\n\r\n";
    let port = serve(&ca, moved, &tasks).await;
    assert_eq!(
        client_trusting(&ca).get(&format!("https://localhost:{port}/")).await.unwrap().status,
        302
    );
    let port = serve(&ca, b"220 mail.example ESMTP\r\n", &tasks).await;
    let result =
        client_trusting(&ca).post_form(&format!("https://localhost:{port}/"), &[("a", "b")]).await;
    assert!(matches!(result, Err(Error::Unreachable { .. })));
    let empty = tempfile::NamedTempFile::new().unwrap();
    assert!(matches!(HttpClient::new(Some(empty.path())), Err(Error::CaBundle { .. })));
    tasks.cancel();
}
