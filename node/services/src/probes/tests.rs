//! Tests of probes against real servers, which the tests start on the loopback address.
#![expect(clippy::disallowed_methods, reason = "servers of a test end with its runtime")]

mod requests;

use std::sync::atomic::{AtomicU16, Ordering};

use axum::{http::StatusCode, routing::get};
use boss_base::{
    clock::SystemClock,
    proc_stat::{self, ProcStat},
};
use boss_node_runtime::guest::NamespaceGuest;
use boss_proto::v1;
use boss_sandbox::{
    Fence,
    files::{self, Running},
};
use tempfile::TempDir;
use tokio::net::TcpListener;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns this process as a probe target, like a container without a monitor, and its directory.
fn local_target() -> (ProbeTarget, TempDir) {
    let pid = std::process::id();
    let start_ticks = ProcStat::read(pid).unwrap().unwrap().start_ticks;
    let state = serde_json::json!({
        "format": files::FORMAT,
        "fence": Fence { uid: "u".to_owned(), generation: 1, attempt: 1 },
        "boot_id": proc_stat::boot_id(),
        "running": Running { pid, start_ticks, started_at_us: 1 },
    });
    let dir = tempfile::tempdir().unwrap();
    files::write_without_sync(dir.path(), files::STATE, &state).unwrap();
    let guest = Arc::new(NamespaceGuest::new(dir.path().to_owned(), "boss-node".into()));
    (ProbeTarget { guest, started_at_us: 1, addresses: vec!["127.0.0.1".parse().unwrap()] }, dir)
}

/// Starts a server that responds with the current value of `status`.
async fn server(status: Arc<AtomicU16>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let handler = move || {
        let status = status.load(Ordering::Relaxed);
        async move { StatusCode::from_u16(status).unwrap() }
    };
    let router = axum::Router::new().route("/ready", get(handler));
    tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
    port
}

fn http_probe(port: u16, path: &str) -> v1::Probe {
    let http_get = v1::HttpGetAction {
        path: path.to_owned(),
        port: port.to_string(),
        ..v1::HttpGetAction::default()
    };
    v1::Probe { http_get: Some(http_get), failure_threshold: 2, ..v1::Probe::default() }
}

async fn run_probe(probe: &v1::Probe) -> Result<(), String> {
    let (target, _dir) = local_target();
    let action = action::Action::from_probe(probe, &[]).unwrap();
    prober::run(&action, &target, TIMEOUT).await.map_err(|error| error.to_string())
}

#[tokio::test]
async fn an_http_probe_passes_or_fails_by_the_response_status() {
    let status = Arc::new(AtomicU16::new(204));
    let port = server(status.clone()).await;
    let probe = http_probe(port, "/ready");
    assert_eq!(run_probe(&probe).await, Ok(()));
    status.store(302, Ordering::Relaxed);
    assert_eq!(run_probe(&probe).await, Ok(()));
    status.store(503, Ordering::Relaxed);
    let error = run_probe(&probe).await.unwrap_err();
    assert_eq!(error, format!("GET http://:{port}/ready: responded with status 503"));
}

#[tokio::test]
async fn a_tcp_probe_passes_if_the_port_accepts() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let tcp_socket = v1::TcpSocketAction { port: port.to_string(), host: String::new() };
    let probe = v1::Probe { tcp_socket: Some(tcp_socket), ..v1::Probe::default() };
    assert_eq!(run_probe(&probe).await, Ok(()));
    drop(listener);
    let error = run_probe(&probe).await.unwrap_err();
    assert_eq!(error, format!("connection to :{port}: nothing listens there"));
}

#[tokio::test]
async fn an_https_probe_accepts_a_self_signed_certificate() {
    let certified = rcgen::generate_simple_self_signed(vec!["elsewhere".to_owned()]).unwrap();
    let key =
        rustls_pki_types::PrivateKeyDer::try_from(certified.signing_key.serialize_der()).unwrap();
    let provider = boss_base::tls::provider();
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certified.cert.der().clone()], key)
        .unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = acceptor.accept(stream).await.unwrap();
        let _ = stream.read(&mut [0; 1_024]).await.unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
        stream.shutdown().await.unwrap();
    });
    let mut probe = http_probe(port, "/");
    probe.http_get.as_mut().unwrap().scheme = "HTTPS".to_owned();
    assert_eq!(run_probe(&probe).await, Ok(()));
}

#[tokio::test]
async fn a_grpc_probe_checks_the_health_of_a_service() {
    let (reporter, service) = tonic_health::server::health_reporter();
    reporter.set_service_status("db", tonic_health::ServingStatus::NotServing).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = u32::from(listener.local_addr().unwrap().port());
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    tokio::spawn(async move {
        tonic::transport::Server::builder()
            .add_service(service)
            .serve_with_incoming(incoming)
            .await
            .unwrap();
    });
    let probe = |service: &str| {
        let grpc = Some(v1::GrpcAction { port, service: service.to_owned() });
        v1::Probe { grpc, ..v1::Probe::default() }
    };
    assert_eq!(run_probe(&probe("")).await, Ok(()));
    let error = run_probe(&probe("db")).await.unwrap_err();
    assert_eq!(error, format!("gRPC health check at :{port}: the serving status is NOT_SERVING"));
    assert!(run_probe(&probe("other")).await.unwrap_err().contains("responded with NotFound"));
}

/// Shortens the periods far below what a pod can request, to keep the test fast.
fn with_short_periods(mut checks: Checks) -> Arc<Checks> {
    let probes = [&mut checks.startup, &mut checks.readiness, &mut checks.liveness];
    for probe in probes.into_iter().flatten() {
        probe.period = Duration::from_millis(5);
    }
    Arc::new(checks)
}

#[tokio::test]
async fn a_container_fails_startup_then_starts_then_fails_liveness() {
    let status = Arc::new(AtomicU16::new(500));
    let port = server(status.clone()).await;
    let container = v1::Container {
        startup_probe: Some(v1::Probe { failure_threshold: 10_000, ..http_probe(port, "/ready") }),
        readiness_probe: Some(http_probe(port, "/ready")),
        liveness_probe: Some(v1::Probe {
            termination_grace_period_seconds: Some(3),
            ..http_probe(port, "/other")
        }),
        ..v1::Container::default()
    };
    let checks = with_short_periods(Checks::from_container(&container));
    let mut health = Health::at_start(&checks);
    assert_eq!((health.has_started, health.is_ready), (false, false));
    let (sender, mut events) = mpsc::channel(1);
    let (target, _dir) = local_target();
    let worker = ProbeWorker {
        target,
        checks: checks.clone(),
        initial: health.clone(),
        is_adopted: false,
        freezes: Freezes::default(),
        clock: Arc::new(SystemClock),
    };
    tokio::spawn(worker.run(sender));
    let mut observed = Vec::new();
    while let Some(event) = events.recv().await {
        health.apply_event(&event, &checks);
        let label = match &event {
            ProbeEvent::Started => "started",
            ProbeEvent::Ready => "ready",
            ProbeEvent::Unready(_) => "unready",
            ProbeEvent::Failed(error) if error.starts_with("Startup") => {
                status.store(200, Ordering::Relaxed);
                "startup"
            }
            ProbeEvent::HookSucceeded | ProbeEvent::Failed(_) => continue,
            ProbeEvent::Unhealthy { grace, .. } => {
                assert_eq!(*grace, Some(Duration::from_secs(3)));
                observed.push("unhealthy");
                break;
            }
        };
        observed.push(label);
    }
    // The readiness probe may run once or twice in between.
    observed.retain(|label| !matches!(*label, "ready" | "unready"));
    assert_eq!(observed, ["startup", "started", "unhealthy"]);
    let problem = health.problem.unwrap();
    assert!(problem.starts_with("Liveness probe failed") && problem.ends_with("404"), "{problem}");
}

#[tokio::test]
async fn an_adopted_container_stays_ready_until_the_failure_threshold() {
    let status = Arc::new(AtomicU16::new(500));
    let port = server(status).await;
    let container =
        v1::Container { readiness_probe: Some(http_probe(port, "/ready")), ..Default::default() };
    let (sender, mut events) = mpsc::channel(1);
    let (target, _dir) = local_target();
    let worker = ProbeWorker {
        target,
        checks: with_short_periods(Checks::from_container(&container)),
        initial: Health { is_ready: true, has_started: true, ..Health::default() },
        is_adopted: true,
        freezes: Freezes::default(),
        clock: Arc::new(SystemClock),
    };
    tokio::spawn(worker.run(sender));
    assert!(matches!(events.recv().await, Some(ProbeEvent::Failed(_))));
    assert!(matches!(events.recv().await, Some(ProbeEvent::Unready(_))), "after two failures");
}

#[tokio::test]
async fn a_liveness_probe_that_cannot_be_run_restarts_nothing() {
    // The exec probe cannot run, because the target has no monitor.
    let exec = Some(v1::ExecAction { command: vec!["true".to_owned()] });
    let probe = v1::Probe { exec, failure_threshold: 1, ..Default::default() };
    let container = v1::Container {
        liveness_probe: Some(probe.clone()),
        readiness_probe: Some(v1::Probe { initial_delay_seconds: 1, ..probe }),
        ..Default::default()
    };
    let checks = with_short_periods(Checks::from_container(&container));
    let (mut target, _dir) = local_target();
    target.started_at_us = SystemClock.unix_millis() * 1_000;
    let (sender, mut events) = mpsc::channel(1);
    let worker = ProbeWorker {
        target,
        initial: Health::at_start(&checks),
        checks,
        is_adopted: false,
        freezes: Freezes::default(),
        clock: Arc::new(SystemClock),
    };
    tokio::spawn(worker.run(sender));
    // By the time the readiness probe reports its failure, the liveness probe has been tried many
    // times.
    loop {
        match events.recv().await.unwrap() {
            ProbeEvent::Unready(_) => break,
            event => assert!(matches!(event, ProbeEvent::Failed(_)), "{event:?}"),
        }
    }
}

#[test]
fn variables_are_expanded_in_probes_and_not_in_hooks() {
    const COMMAND: &str = "$(A)|$(B)|$(SECRET)|$(HOSTNAME)|$$|$$(A)";
    let exec = Some(v1::ExecAction { command: vec![COMMAND.to_owned()] });
    let post_start = Some(v1::LifecycleHandler { exec: exec.clone(), ..Default::default() });
    let mut checks = Checks::from_container(&v1::Container {
        readiness_probe: Some(v1::Probe { exec, ..Default::default() }),
        lifecycle: Some(v1::Lifecycle { post_start, ..Default::default() }),
        ..Default::default()
    });
    checks.expand_variables(&[("A", "a"), ("B", "$(A)b"), ("SECRET", "")].map(|(name, value)| {
        v1::EnvVar { name: name.into(), value: value.into(), ..Default::default() }
    }));
    assert_eq!(checks.readiness.unwrap().action.to_string(), "a|$(A)b||$(HOSTNAME)|$|$(A)");
    assert_eq!(checks.post_start.unwrap().to_string(), COMMAND);
}

#[tokio::test]
async fn a_container_is_ready_long_before_the_second_period_of_its_probe() {
    let status = Arc::new(AtomicU16::new(503));
    let port = server(status.clone()).await;
    let probe = v1::Probe { period_seconds: 3_600, ..http_probe(port, "/ready") };
    let checks = Arc::new(Checks::from_container(&v1::Container {
        readiness_probe: Some(probe),
        ..Default::default()
    }));
    let (target, _dir) = local_target();
    let initial_health = Health::at_start(&checks);
    let clock = Arc::new(SystemClock);
    let (sender, mut events) = mpsc::channel(1);
    tokio::spawn(
        ProbeWorker {
            target,
            checks,
            initial: initial_health,
            is_adopted: false,
            freezes: Freezes::default(),
            clock,
        }
        .run(sender),
    );

    assert!(matches!(events.recv().await, Some(ProbeEvent::Failed(_))));
    status.store(200, Ordering::Relaxed);
    assert_eq!(tokio::time::timeout(TIMEOUT, events.recv()).await, Ok(Some(ProbeEvent::Ready)));
}
