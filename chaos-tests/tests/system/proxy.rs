//! Tests the sandbox proxy and sandbox tokens end to end, from an external client to containers.

use std::{net::SocketAddr, time::Duration};

use boss_base::{
    pki::{CertificateAuthority, Subject},
    tasks::{OnExit, Tasks},
    tls::{self, ExpectedPeer, Identity, Pem},
};
use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    manifests::{self, NAMESPACE},
    net, requirements, wait,
};
use boss_client::{
    Sandbox,
    proxy::{ERROR_HEADER, PublicPorts, TARGET_HEADER, TOKEN_HEADER},
    sandbox::{Command, Error},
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

const HOUR: Duration = Duration::from_secs(3_600);
const SERVICE: &str = "apiVersion: v1
kind: Service
metadata: {name: site}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
";
/// Settings in addition to the proxy's HTTP listener.
const SETTINGS: &str = "wait_seconds = 20
https = '0.0.0.0:443'
tls_secret = 'default/tls'
[ingress]
http = '0.0.0.0:80'
";
const INGRESS: &str = "apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: thief}
spec: {rules: [{host: '*.default.boss.localhost'}]}
";

struct Fixture {
    cluster: Cluster,
    proxy: SocketAddr,
    admin: String,
}

#[test]
fn the_proxy_routes_to_any_port_of_a_pod_and_only_with_permission() {
    if !requirements::are_met(&[]) {
        return;
    }
    let scenario = async || {
        let fixture = Fixture::start().await;
        let sequential_cases = async {
            fixture.a_request_waits_for_its_pod().await;
            fixture.unauthorized_callers_cannot_tell_which_pods_exist().await;
            fixture.a_link_works_in_a_browser_and_no_token_reaches_the_pod().await;
            fixture.bodies_are_streamed_in_both_versions_of_http().await;
            fixture.a_public_port_needs_no_token().await;
            fixture.a_sandbox_token_allows_one_pod_while_its_creator_has_permission().await;
            fixture.tokens_and_links_follow_the_sandbox_id().await;
            fixture.a_request_wakes_an_idle_pod().await;
            fixture.failures_have_distinct_errors().await;
        };
        // Run the last case concurrently, because it lasts the proxy's whole `wait_seconds`.
        tokio::join!(sequential_cases, Box::pin(fixture.a_pod_that_does_not_start_is_not_ready()));
    };
    net::in_new_namespaces(scenario).expect("root can create a network namespace");
}

fn pod(name: &str, script: &str) -> v1::Pod {
    let mut pod = manifests::shell_pod(name, script);
    pod.metadata.get_or_insert_default().labels.insert("app".into(), name.into());
    let spec = pod.spec.get_or_insert_default();
    spec.sandbox_class = "container".into();
    spec.network.get_or_insert_default().mode = "nat".into();
    spec.containers[0].image = "localhost/shell".into();
    spec.containers[0].image_pull_policy = "Never".into();
    pod
}

/// Builds a GET request that selects its target by host name.
fn get(port: &str, path: &str) -> Builder {
    Request::get(path).header("host", format!("{port}.default.boss.localhost"))
}

/// Returns the proxy's status and error code if the proxy failed the request, or else the pod's
/// body.
async fn body_or_error(response: Response<Incoming>) -> String {
    if let Some(error) = response.headers().get(ERROR_HEADER) {
        return format!(
            "{} {}",
            response.status().as_u16(),
            error.to_str().expect("the header is ASCII")
        );
    }
    let body = response.into_body().collect().await.expect("the body is complete").to_bytes();
    String::from_utf8_lossy(&body).into_owned()
}

impl Fixture {
    async fn start() -> Self {
        let spec = Spec { placement: Placement::Isolated(Isolation::default()), ..Spec::default() };
        let mut cluster = Cluster::prepare(spec);
        shell_image::preload(cluster.layout()).expect("this machine has a shell");
        let proxy = cluster.enable_proxy(SETTINGS)[0];
        cluster.isolate_machines(spec.placement).await;
        let cluster = cluster.bring_up().await;
        let web = pod("web", include_str!("ingress/pod.sh"));
        cluster.admin().create(web).await.expect("the create succeeds");
        let admin = cluster.token("admin", &["system:admins"]);
        let fixture = Self { cluster, proxy, admin };
        let responds = async || {
            let text = fixture.fetch(get("8080-web", "/"), &fixture.admin).await;
            wait::holds(text == "web\n", text.clone())
        };
        fixture.cluster.wait("the pod responds", responds).await;
        fixture
    }

    fn sandbox(&self, name: &str) -> Sandbox {
        Sandbox::named(&self.cluster.client(1), NAMESPACE, name)
    }

    /// Sends a request over HTTP/1.1 on a new connection.
    async fn send(&self, request: Builder, body: Vec<u8>) -> Response<Incoming> {
        let stream = TokioIo::new(
            TcpStream::connect(self.proxy).await.expect("the port accepts connections"),
        );
        let (mut sender, connection) =
            conn::http1::handshake(stream).await.expect("the HTTP handshake succeeds");
        Tasks::new().spawn("client", OnExit::Log, async { drop(connection.with_upgrades().await) });
        let request = request.body(Full::new(Bytes::from(body))).expect("the request is valid");
        sender.send_request(request).await.expect("the request gets a response")
    }

    async fn fetch(&self, request: Builder, token: &str) -> String {
        let request = if token.is_empty() { request } else { request.header(TOKEN_HEADER, token) };
        body_or_error(self.send(request, Vec::new()).await).await
    }

    async fn a_request_waits_for_its_pod(&self) {
        let script =
            "echo late > /index.html; busybox sleep 1; exec busybox httpd -f -p 127.0.0.1:80 -h /";
        self.cluster.admin().create(pod("late", script)).await.expect("the create succeeds");
        assert_eq!(self.fetch(get("80-late", "/"), &self.admin).await, "late\n");
    }

    async fn unauthorized_callers_cannot_tell_which_pods_exist(&self) {
        let eve = self.cluster.token("eve", &[]);
        for port in ["8080-web", "8080-absent", "svc-80-absent"] {
            assert_eq!(self.fetch(get(port, "/"), "").await, "401 unauthenticated");
            assert_eq!(self.fetch(get(port, "/"), "a.b.c").await, "401 unauthenticated");
            assert_eq!(self.fetch(get(port, "/"), &eve).await, "403 forbidden");
        }
        let refused =
            Bossctl::of(&self.cluster).run_with_input(&["apply", "-f", "-"], INGRESS).await;
        assert!(refused.stderr.contains("domain of the sandbox proxy"), "{}", refused.stderr);
    }

    async fn a_link_works_in_a_browser_and_no_token_reaches_the_pod(&self) {
        let bossctl = Bossctl::of(&self.cluster);
        let url = bossctl.succeed(&["url", "web", "8083"]).await;
        let (origin, token) =
            url.trim().split_once("/?boss_token=").expect("the text contains the separator");
        assert_eq!(origin, format!("http://8083-web.default.boss.localhost:{}", self.proxy.port()));
        let path = format!("/cgi-bin/env?a=1&boss_token={token}");
        let opened =
            self.send(get("8083-web", &path).header("accept", "text/html"), Vec::new()).await;
        assert_eq!(
            opened.headers()["location"],
            "//8083-web.default.boss.localhost/cgi-bin/env?a=1"
        );
        let cookie =
            opened.headers()["set-cookie"].to_str().expect("the header is ASCII").to_owned();
        let cookie = format!("own=1; {}", cookie.split(';').next().unwrap_or_default());
        let bearer = format!("Bearer {}", self.admin);
        for request in [
            get("8083-web", "/cgi-bin/env?a=1").header("cookie", &cookie),
            get("8083-web", &path),
            get("8083-web", "/cgi-bin/env?a=1").header("authorization", &bearer),
            get("8083-web", "/cgi-bin/env?a=1").header(TOKEN_HEADER, token),
        ] {
            let env = self.fetch(request, "").await;
            assert!(env.lines().any(|line| line == "QUERY_STRING=a=1"), "{env}");
            // Every JWT starts with this prefix.
            assert!(!env.contains("eyJ"), "{env}");
        }
        assert_eq!(self.fetch(get("8080-web", "/"), token).await, "403 forbidden");
        assert_eq!(self.fetch(get("8083-late", "/"), token).await, "403 forbidden");
        let in_url = get("8083-web", &format!("/?boss_token={}", self.admin));
        assert_eq!(self.fetch(in_url, "").await, "401 unauthenticated");
        let token_client =
            self.cluster.client(1).with_token(token).expect("the token is well-formed");
        let result =
            Sandbox::named(&token_client, NAMESPACE, "web").run(Command::new(["true"]), 0).await;
        assert!(matches!(result, Err(Error::PermissionDenied(_))), "{:?}", result.err());

        bossctl.run_with_input(&["apply", "-f", "-"], SERVICE).await;
        let url = bossctl.succeed(&["url", "service/site", "80"]).await;
        let query = &url.trim()[url.find("/?").expect("the URL has a query")..];
        assert_eq!(self.fetch(get("svc-80-site", query), "").await, "web\n");
        assert_eq!(self.fetch(get("svc-81-site", "/"), &self.admin).await, "502 port-closed");
    }

    async fn tokens_and_links_follow_the_sandbox_id(&self) {
        let mut pod = pod("kept", "echo kept > /index.html; exec busybox httpd -f -p 80 -h /");
        pod.spec.get_or_insert_default().termination_grace_period_seconds = Some(0);
        self.cluster.admin().create(pod).await.expect("the create succeeds");
        let first = self.cluster.wait_for_phase("kept", "Running").await;
        let id = first.metadata.unwrap_or_default().uid;
        let bossctl = Bossctl::of(&self.cluster);
        let has_id = async |name: &str| {
            let page = bossctl.succeed(&["describe", "pod", name]).await;
            let line = page.lines().find(|line| line.starts_with("Sandbox ID:"));
            line.expect("the page shows the id").ends_with(&id)
        };
        let url = bossctl.succeed(&["url", "kept", "80"]).await;
        let link = &url.trim()[url.find("/?").expect("the URL has a query")..];
        bossctl.succeed(&["snapshot", "create", "kept", "saved"]).await;
        let mut tokens = Vec::new();
        // The second token is issued for a pod that was already restored.
        for _ in 0..2 {
            let issued = self.sandbox("kept").with_uid(id.as_str().into()).token(HOUR).await;
            tokens.push(issued.expect("the token is issued").token.unwrap_or_default().token);
            bossctl.succeed(&["snapshot", "restore", "kept", "saved"]).await;
        }
        assert!(has_id("kept").await);
        assert_eq!(self.fetch(get("80-kept", link), "").await, "kept\n");
        let run = async |token: &str| {
            let client =
                self.cluster.client(1).with_token(token).expect("the token is well-formed");
            let sandbox = Sandbox::named(&client, NAMESPACE, "kept");
            sandbox.run(Command::new(["true"]), 0).await.map(drop)
        };
        for token in &tokens {
            run(token).await.expect("the token is still valid");
        }
        let forks = self.sandbox("kept").fork(1).await.expect("the fork succeeds");
        assert!(!has_id(&forks[0].key().name).await);

        bossctl.succeed(&["reset", "kept"]).await;
        assert!(!has_id("kept").await);
        assert_eq!(self.fetch(get("80-kept", link), "").await, "404 not-found");
        for token in &tokens {
            let result = run(token).await;
            assert!(matches!(result, Err(Error::PermissionDenied(_))), "{result:?}");
        }
    }

    async fn bodies_are_streamed_in_both_versions_of_http(&self) {
        let post =
            get("8083-web", "/cgi-bin/count").method("POST").header(TOKEN_HEADER, &self.admin);
        assert_eq!(body_or_error(self.send(post, vec![1; 8_000_000]).await).await, "8000000\n");

        let stream = self.connect_with_tls().await;
        let handshake = Box::pin(conn::http2::handshake(TokioExecutor::new(), stream));
        let (mut sender, connection) = handshake.await.expect("the HTTP/2 handshake succeeds");
        Tasks::new().spawn("client", OnExit::Log, async { drop(connection.await) });
        let request = Request::get("https://boss.localhost/cgi-bin/zeros")
            .header(TARGET_HEADER, "8083-web.default")
            .header(TOKEN_HEADER, &self.admin);
        let request = request.body(Full::new(Bytes::new())).expect("the request is valid");
        let response = sender.send_request(request).await.expect("the request gets a response");
        assert_eq!(body_or_error(response).await.len(), 8_000_000);
    }

    async fn connect_with_tls(
        &self,
    ) -> impl hyper::rt::Read + hyper::rt::Write + Send + Unpin + use<> {
        let ca = CertificateAuthority::generate("proxy").expect("a CA can be generated");
        let dns_names = vec!["boss.localhost".into()];
        let subject =
            Subject { dns_names, server_auth: true, lifetime: HOUR, ..Subject::default() };
        let issued = ca.issue(&subject).expect("a certificate can be issued");
        let secret = serde_json::json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "tls"}, "type": "kubernetes.io/tls",
            "stringData": {"tls.crt": issued.cert_pem, "tls.key": issued.key_pem},
        });
        Bossctl::of(&self.cluster).run_with_input(&["apply", "-f", "-"], &secret.to_string()).await;
        let identity = Identity::from_pem(Pem { own: None, ca: ca.cert_pem().into() });
        let name = ExpectedPeer::name("boss.localhost").expect("the DNS name is valid");
        let address = format!("https://{}:443", self.proxy.ip()).parse().expect("the value parses");
        let connector = tls::connector(identity.expect("the CA is valid PEM"), name);
        connector.connect(&address).await.expect("the proxy's certificate is trusted")
    }

    async fn a_public_port_needs_no_token(&self) {
        let (role, binding) = manifests::role_for("pat", &["get", "patch"], &["pods"]);
        self.cluster.admin().create(role).await.expect("the create succeeds");
        self.cluster.admin().create(binding).await.expect("the create succeeds");
        let ports = PublicPorts::Listed(vec![8083]);
        let as_pat = Sandbox::named(&self.cluster.user_client("pat", 1), NAMESPACE, "web");
        let refused = as_pat.set_public_ports(&ports).await;
        assert!(matches!(refused, Err(Error::PermissionDenied(_))), "{refused:?}");

        let web = self.sandbox("web");
        web.set_public_ports(&ports).await.expect("the public ports can be set");
        assert_eq!(self.fetch(get("8083-web", "/"), "").await, "web\n");
        assert_eq!(self.fetch(get("8080-web", "/"), "").await, "401 unauthenticated");
        let mut events = self.send(get("8083-web", "/cgi-bin/events"), Vec::new()).await;
        let first =
            events.frame().await.expect("the stream has a frame").expect("the frame is readable");
        assert_eq!(first.into_data().expect("the frame is a data frame"), "data: one\n");
        web.set_public_ports(&PublicPorts::Listed(Vec::new()))
            .await
            .expect("the public ports can be set");
        assert!(events.frame().await.expect("the stream ends with an error").is_err());
    }

    async fn a_sandbox_token_allows_one_pod_while_its_creator_has_permission(&self) {
        let (role, binding) =
            manifests::role_for("ann", &["create", "get"], &["pods", "pods/exec"]);
        self.cluster.admin().create(role).await.expect("the create succeeds");
        self.cluster.admin().create(binding).await.expect("the create succeeds");
        let ann = self.cluster.user_client("ann", 1);
        let signed = Sandbox::named(&ann, NAMESPACE, "web")
            .token(HOUR)
            .await
            .expect("ann can create a token");
        let token = signed.token.expect("the response has a token").token;
        let token_client = ann.with_token(&token).expect("the token is well-formed");
        let allowed_sandbox = Sandbox::named(&token_client, NAMESPACE, "web");
        let other = Sandbox::named(&token_client, NAMESPACE, "late");
        allowed_sandbox.write_file("/www/note", b"mine").await.expect("the file is written");
        let output = allowed_sandbox.run(Command::new(["busybox", "cat", "/www/note"]), 64).await;
        assert_eq!(output.expect("the token allows commands").stdout, b"mine");
        allowed_sandbox.dial(8083).await.expect("the dial succeeds");
        assert_eq!(self.fetch(get("8083-web", "/note"), &token).await, "mine");
        for refused in [
            other.run(Command::new(["true"]), 0).await.err(),
            other.dial(80).await.err(),
            allowed_sandbox.pod().await.err(),
            allowed_sandbox.token(HOUR).await.err(),
            allowed_sandbox.command("@main").get().await.err(),
        ] {
            assert!(matches!(refused, Some(Error::PermissionDenied(_))), "{refused:?}");
        }

        let upgrade = get("8081-web", "/").header(TOKEN_HEADER, &token);
        let upgrade = upgrade.header("connection", "upgrade").header("upgrade", "websocket");
        let upgraded = hyper::upgrade::on(self.send(upgrade, Vec::new()).await).await;
        let mut socket = TokioIo::new(upgraded.expect("the connection is upgraded"));
        socket.write_all(b"x").await.expect("the write succeeds");
        assert_eq!(socket.read_u8().await.expect("the byte is echoed"), b'x');
        let bossctl = Bossctl::of(&self.cluster);
        bossctl.succeed(&["delete", "rolebinding", "ann"]).await;
        assert!(socket.read_u8().await.is_err(), "revoking the permission closes the WebSocket");
        assert_eq!(self.fetch(get("8083-web", "/"), &token).await, "403 forbidden");

        // Revoking a token also revokes the links that were created with it.
        let leaked =
            bossctl.run(&["token", "create", "--user", "bob", "--group", "system:admins"]).await;
        let bob = ann.with_token(leaked.stdout.trim()).expect("the token is well-formed");
        let link = Sandbox::named(&bob, NAMESPACE, "web")
            .url(8083, 2 * HOUR)
            .await
            .expect("a URL is issued");
        assert_eq!(self.fetch(get("8083-web", "/"), &link.token.token).await, "web\n");
        let id = leaked.stderr.split([' ', ',']).nth(1).expect("stderr shows the token's ID");
        bossctl.succeed(&["token", "revoke", id]).await;
        assert_eq!(
            self.fetch(get("8083-web", "/"), &link.token.token).await,
            "401 unauthenticated"
        );
    }

    async fn a_pod_that_does_not_start_is_not_ready(&self) {
        let pending = manifests::unschedulable_pod("parked");
        self.cluster.admin().create(pending).await.expect("the create succeeds");
        assert_eq!(self.fetch(get("80-parked", "/"), &self.admin).await, "503 not-ready");
    }

    async fn a_request_wakes_an_idle_pod(&self) {
        let mut idle = pod("idle", "echo awake > /index.html; exec busybox httpd -f -p 80 -h /");
        idle.spec.get_or_insert_default().idle =
            Some(v1::IdlePolicy { after_seconds: 1, ..Default::default() });
        self.cluster.admin().create(idle).await.expect("the create succeeds");
        let sandbox = self.sandbox("idle");
        let token = sandbox.url(80, HOUR).await.expect("a URL is issued").token.token;
        let is_suspended = async || {
            let status = sandbox.pod().await.expect("the pod exists").status.unwrap_or_default();
            wait::holds(status.sandbox_state == "Suspended", status.sandbox_state.clone())
        };
        self.cluster.wait("the pod is suspended", is_suspended).await;
        assert_eq!(self.fetch(get("80-idle", "/"), &token).await, "awake\n");
    }

    async fn failures_have_distinct_errors(&self) {
        let on_pod_ip = self.fetch(get("8084-web", "/"), &self.admin).await;
        assert_eq!(on_pod_ip, "web\n", "a port that is closed only on loopback");
        assert_eq!(self.fetch(get("9-web", "/"), &self.admin).await, "502 port-closed");
        assert_eq!(self.fetch(get("80-absent", "/"), &self.admin).await, "404 not-found");

        let late = self.sandbox("late");
        let token = late.url(80, HOUR).await.expect("a URL is issued").token.token;
        late.stop(Some(0)).await.expect("the sandbox stops");
        assert_eq!(self.fetch(get("80-late", "/"), &token).await, "503 not-running");
        late.start(Default::default()).await.expect("the sandbox starts");
        assert_eq!(self.fetch(get("80-late", "/"), &token).await, "late\n");
        late.remove(Some(0)).await.expect("the sandbox is removed");
        self.cluster
            .admin()
            .create(manifests::unschedulable_pod("late"))
            .await
            .expect("the name is free");
        assert_eq!(self.fetch(get("80-late", "/"), &token).await, "404 not-found");
    }
}
