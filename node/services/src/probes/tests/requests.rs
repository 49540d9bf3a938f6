//! HTTP probes and hooks against a server that records requests. The expectations are what a kubelet 1.34 does.

use std::sync::Mutex;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

/// Responds to `/to?LOCATION` with a redirect, to `/loop` with a redirect to itself, to paths
/// containing `fail` with 500, and to all others with 200.
struct Server {
    port: u16,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Server {
    async fn start(address: &str) -> Self {
        let listener = TcpListener::bind((address, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&requests);
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut bytes = [0; 4_096];
                let length = stream.read(&mut bytes).await.unwrap();
                let request = String::from_utf8_lossy(&bytes[..length]).into_owned();
                let response =
                    format!("HTTP/1.1 {}\r\n\r\n", response_for(request_target(&request)));
                recorded.lock().unwrap().push(request);
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        Self { port, requests }
    }

    async fn probe(&self, path: &str) -> Result<(), String> {
        run_probe(&http_probe(self.port, path)).await
    }

    fn last(&self) -> String {
        self.requests.lock().unwrap().last().cloned().unwrap_or_default()
    }
}

fn request_target(request: &str) -> &str {
    request.split(' ').nth(1).unwrap_or_default()
}

fn response_for(target: &str) -> String {
    match target.split_once("/to?") {
        Some((_, location)) => format!("302 Found\r\nLocation: {location}"),
        None if target == "/loop" => "307 Again\r\nLocation: /loop".to_owned(),
        None if target.contains("fail") => "500 Failed".to_owned(),
        None => "200 OK".to_owned(),
    }
}

fn headers(pairs: &[(&str, &str)]) -> Vec<v1::HttpHeader> {
    pairs
        .iter()
        .map(|&(name, value)| v1::HttpHeader { name: name.into(), value: value.into() })
        .collect()
}

#[tokio::test]
async fn a_path_is_converted_to_a_request_target() {
    let server = Server::start("127.0.0.1").await;
    for (path, target) in [
        ("", "/"),
        ("healthz", "/healthz"),
        ("?only", "/?only"),
        ("a b/é?x=1&y=%20#part", "/a%20b/%C3%A9?x=1&y=%20"),
        ("/a%2Fb", "/a%2Fb"),
        ("/100%?a=b", "/100%25%3Fa=b"),
        ("http://unused.invalid/full?x", "/full?x"),
    ] {
        assert_eq!(server.probe(path).await, Ok(()), "{path}");
        assert_eq!(request_target(&server.last()), target, "{path}");
    }
}

#[tokio::test]
async fn a_redirect_on_the_same_host_is_followed() {
    let server = Server::start("127.0.0.1").await;
    assert!(server.probe("/to?/fail").await.unwrap_err().ends_with("500"));
    assert_eq!(server.probe("/d/e/to?../x/./y?q=1").await, Ok(()));
    assert_eq!(request_target(&server.last()), "/d/x/y?q=1");
    let error = server.probe("/loop").await.unwrap_err();
    assert!(error.contains("10 redirects"), "{error}");
    let other_port = Server::start("127.0.0.1").await;
    let redirect = format!("/to?http://127.0.0.1:{}/fail", other_port.port);
    assert!(server.probe(&redirect).await.unwrap_err().ends_with("500"));
}

#[tokio::test]
async fn a_redirect_to_another_host_passes_and_is_not_followed() {
    let server = Server::start("127.0.0.1").await;
    let other = Server::start("127.0.0.2").await;
    for start in ["http://", "//", "HTTP://127.0.0.1@"] {
        let redirect = format!("/to?{start}127.0.0.2:{}/fail", other.port);
        assert_eq!(server.probe(&redirect).await, Ok(()), "{redirect}");
    }
    assert_eq!(other.last(), "");
}

#[tokio::test]
async fn headers_of_the_probe_replace_the_defaults() {
    let server = Server::start("127.0.0.1").await;
    server.probe("/").await.unwrap();
    assert!(server.last().contains("\r\nUser-Agent: kube-probe/"), "{}", server.last());
    let mut probe = http_probe(server.port, "/to?/next");
    probe.http_get.as_mut().unwrap().http_headers = headers(&[
        ("Accept", ""),
        ("user-agent", "me"),
        ("Host", "virtual"),
        ("X", "1"),
        ("X", "é"),
    ]);
    run_probe(&probe).await.unwrap();
    let request = server.last();
    let mut lines: Vec<&str> = request.trim_end().lines().skip(1).collect();
    lines.sort_unstable();
    assert_eq!(lines, ["Connection: close", "Host: virtual", "User-Agent: me", "X: 1", "X: é"]);
}

#[tokio::test]
async fn a_hook_accepts_any_status_and_falls_back_to_http_without_its_credentials() {
    let server = Server::start("127.0.0.1").await;
    for scheme in ["HTTP", "HTTPS"] {
        let mut http_get = http_probe(server.port, "/fail").http_get.unwrap();
        http_get.scheme = scheme.to_owned();
        http_get.http_headers = headers(&[("Authorization", "hunter2")]);
        let hook = v1::LifecycleHandler { http_get: Some(http_get), ..Default::default() };
        let action = action::Action::from_hook(&hook, &[]).unwrap();
        let (target, _dir) = local_target();
        prober::run(&action, &target, TIMEOUT).await.unwrap();
        assert_eq!(server.last().contains("hunter2"), scheme == "HTTP");
    }
}
