//! Canary mode: repeats verification runs at a low rate and exports metrics about them.

use std::{
    io::{self, Write},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use boss_base::{
    clock::{Clock, SystemClock},
    metric_definitions::verify::{ALL, LAST_END, LAST_VALID, LATENCY_SECONDS, OPERATIONS, RUNS},
    telemetry::{self, Metrics},
};
use boss_verify::{
    checkers::Verdict,
    history::Recorder,
    run::{Plan, Report, Target},
    workload::Stop,
};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, terminal};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};

use super::{CANARY_RATE, show, verify};

/// How long a scrape may take. Collectors send their request immediately.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of a scrape request.
const REQUEST_BYTES_MAX: usize = 8 * 1024;
/// The delay after a run that could not start.
const RETRY_BACKOFF: Duration = Duration::from_secs(5);

/// Runs until `stop` is set. Returns the exit code of the worst run.
pub(super) async fn run(
    args: &args::Verify,
    session: &Session,
    target: &Target,
    address: SocketAddr,
    stop: &Stop,
) -> Result<Exit, Failure> {
    let listen_failure = |error: &dyn std::fmt::Display| {
        Failure::bad_input(format!("cannot listen at {address}"), error)
    };
    let listener = TcpListener::bind(address).await.map_err(|error| listen_failure(&error))?;
    let metrics = telemetry::init_metrics().map_err(|error| listen_failure(&error))?;
    ALL.iter().for_each(telemetry::Definition::describe);
    // Initialize the counters to zero: alerts detect an increase, but not a new series.
    for verdict in ["valid", "invalid", "unknown"] {
        metrics::counter!(RUNS, "verdict" => verdict).increment(0);
    }
    terminal::note(&format!("metrics are at http://{address}/metrics"));
    tokio::select! {
        exit = run_repeatedly(args, session, target, stop) => Ok(exit),
        () = serve(&listener, &metrics) => Ok(Exit::Failed),
    }
}

async fn run_repeatedly(
    args: &args::Verify,
    session: &Session,
    target: &Target,
    stop: &Stop,
) -> Exit {
    let mut worst = Exit::Ok;
    while !stop.is_set() {
        let seed = SystemClock.random_u64();
        let rate = args.rate.unwrap_or(CANARY_RATE);
        let plan = Plan {
            seed,
            duration: args.duration,
            clients: args.clients,
            rate: Some(rate),
            faults: 0,
        };
        let recorder = Arc::new(Recorder::in_memory());
        // Each run sets its own stop flag when it finishes; a signal sets the parent's.
        let run_stop = stop.child(rate);
        match verify(session, target, &plan, (&recorder, &run_stop), None).await {
            // An interrupted run is not counted.
            Ok(_) if stop.is_set() => {}
            Ok(report) => {
                record_metrics(&report);
                if let verdict @ (Verdict::Invalid(_) | Verdict::Unknown(_)) = report.verdict() {
                    terminal::note(&show::report(&report, &plan, args::ReportFormat::Table));
                    worst =
                        if matches!(verdict, Verdict::Invalid(_)) { Exit::Failed } else { worst };
                }
            }
            Err(failure) => {
                metrics::counter!(RUNS, "verdict" => "unknown").increment(1);
                metrics::gauge!(LAST_VALID).set(0.0);
                terminal::note(&format!("{}: {}", failure.action, failure.reason));
                sleep(RETRY_BACKOFF).await;
            }
        }
    }
    worst
}

#[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
fn record_metrics(report: &Report) {
    let verdict = report.verdict();
    metrics::counter!(RUNS, "verdict" => show::verdict_name(&verdict)).increment(1);
    metrics::gauge!(LAST_VALID).set(f64::from(u8::from(verdict.is_valid())));
    metrics::gauge!(LAST_END).set(SystemClock.unix_seconds() as f64);
    let coverage = &report.coverage;
    for (end, number) in [
        ("answered", coverage.total_responses()),
        ("failed", coverage.failed),
        ("unknown", coverage.unknown),
    ] {
        metrics::counter!(OPERATIONS, "end" => end).increment(number as u64);
    }
    for (name, [median, p99]) in report.latencies().percentiles() {
        metrics::gauge!(LATENCY_SECONDS, "operation" => name, "quantile" => "0.5")
            .set(median / 1_000.0);
        metrics::gauge!(LATENCY_SECONDS, "operation" => name, "quantile" => "0.99")
            .set(p99 / 1_000.0);
    }
}

/// Serves scrapes one at a time, which is enough because they are rare.
async fn serve(listener: &TcpListener, metrics: &Metrics) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(REQUEST_TIMEOUT).await;
            continue;
        };
        metrics.run_upkeep();
        // Drop a client that stalls.
        let _ = timeout(REQUEST_TIMEOUT, respond(stream, metrics)).await;
    }
}

async fn respond(mut stream: TcpStream, metrics: &Metrics) -> io::Result<()> {
    let mut request = Vec::new();
    let mut buffer = [0; 1_024];
    while !request.windows(4).any(|window| window == b"\r\n\r\n")
        && request.len() < REQUEST_BYTES_MAX
    {
        match stream.read(&mut buffer).await? {
            0 => return Ok(()),
            read => request.extend_from_slice(&buffer[..read]),
        }
    }
    let (status, body) = if request.starts_with(b"GET /metrics ") {
        ("200 OK", metrics.render())
    } else {
        ("404 Not Found", "only /metrics is served\n".to_owned())
    };
    let mut response = Vec::new();
    let length = body.len();
    write!(
        response,
        "HTTP/1.1 {status}\r\ncontent-type: text/plain; version=0.0.4\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
    )?;
    stream.write_all(&response).await?;
    stream.shutdown().await
}
