//! Benchmarks the credential proxy, alternating with nginx that terminates and re-encrypts TLS and
//! with no proxy. h2load runs in a pod, and the origin is another nginx on the node.

use std::fmt::Write;

use boss_base::clock::{Clock, SystemClock};
use boss_chaos_tests::{
    credentials::{Fixture, IMAGE, network_with_key, pod_spec},
    net,
};
use serde_json::json;

use super::wrk::median;

/// Each route's name, client pod and port.
const ROUTES: [(&str, &str, u16); 3] =
    [("no proxy", "plain", 443), ("nginx", "plain", 8443), ("credential proxy", "box", 443)];
const LOADS: [(&str, &str); 3] = [
    ("HTTP/1.1, 1 connection", "--h1 -c1"),
    ("HTTP/1.1, 64 connections", "--h1 -c64"),
    ("HTTP/2, 4 x 16 streams", "-c4 -m16"),
];
const STARTS_PER_ROUND: usize = 20;

/// Runs the benchmark and returns its table.
pub fn measure_credentials(rounds: usize) -> Result<String, String> {
    let measured = net::in_new_namespaces(async || measure(rounds).await);
    measured.map_err(|error| error.to_string())?
}

async fn measure(rounds: usize) -> Result<String, String> {
    let fixture = Fixture::start(1, "tools/https.tar", "").await;
    fixture.start_nginx().await;
    fixture.run_pod("plain", pod_spec(json!({"egress": ["*.test"]}))).await;
    fixture.run_pod("box", pod_spec(network_with_key(&["nginx.test"]))).await;
    let mut table = format!("medians of {rounds} rounds\n");
    for (load, options) in LOADS {
        let mut rates = ROUTES.map(|_| Vec::new());
        for _ in 0..rounds {
            for ((_, pod, port), rates) in ROUTES.into_iter().zip(&mut rates) {
                let command = format!(
                    "h2load {options} -D2 -H \"authorization: Bearer $KEY\" https://nginx.test:{port}"
                );
                let output = fixture.shell(pod, &command).await;
                rates.push(parse_rate(&output).ok_or(output)?);
            }
        }
        for ((route, ..), rates) in ROUTES.into_iter().zip(rates) {
            let _ =
                writeln!(table, "{load:26}{route:18}{:8.0} requests/s", median(rates.into_iter()));
        }
    }
    let [without, with] = starts(&fixture, rounds).await;
    let _ =
        writeln!(table, "run true: {without:.1} ms without a credential, {with:.1} ms with one");
    Ok(table)
}

fn parse_rate(output: &str) -> Option<f64> {
    let (before, _) = output.split_once(" req/s").filter(|_| output.contains(" 0 failed"))?;
    before.rsplit(' ').next()?.parse().ok()
}

async fn starts(fixture: &Fixture, rounds: usize) -> [f64; 2] {
    let options = ["--env=KEY=value", "--credential=KEY=secret/api:key@api.test"];
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..rounds * STARTS_PER_ROUND {
        for (option, times) in options.into_iter().zip(&mut times) {
            let start = SystemClock.monotonic();
            fixture.bossctl.succeed(&["run", "--rm", "--network=nat", option, IMAGE, "true"]).await;
            times.push((SystemClock.monotonic() - start).as_secs_f64() * 1_000.0);
        }
    }
    times.map(|times| median(times.into_iter()))
}
