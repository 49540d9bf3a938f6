//! Benchmarks the time from creating a pod with a cached WebAssembly module to Running, alternating
//! with a process pod and with wasmtime's Python package.

use std::{
    fmt,
    path::Path,
    process::{Command, Stdio},
};

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    manifests::{self, metadata, pod},
    vms,
};
use boss_client::Query;
use boss_proto::{kind::Kind, v1};
use tokio::time::Instant;

use super::{Environment, Latencies, pod_start::measure_one};

/// A Python script that compiles the module on its first run, as Boss does, and instantiates it.
const PYTHON_BASELINE: &str = "import os, sys, wasmtime
engine = wasmtime.Engine()
if not os.path.exists(sys.argv[2]):
    open(sys.argv[2], 'wb').write(wasmtime.Module.from_file(engine, sys.argv[1]).serialize())
store, linker = wasmtime.Store(engine), wasmtime.Linker(engine)
linker.define_wasi()
store.set_wasi(wasmtime.WasiConfig())
linker.instantiate(store, wasmtime.Module.deserialize_file(engine, sys.argv[2]))
os._exit(0)";

/// The report of the WebAssembly benchmark.
#[derive(Debug, Clone)]
pub struct WasmReport {
    environment: Environment,
    wasm: Latencies,
    process: Latencies,
    peer: Latencies,
}

/// Runs the benchmark. `python` must have the `wasmtime` package.
pub async fn measure_wasm(spec: Spec, runs: usize, python: &Path) -> Result<WasmReport, String> {
    let program = binaries::find("boss-wasm").map_err(|_| "boss-wasm is missing: make wasm")?;
    let environment = Environment::capture(spec);
    let cluster = Cluster::prepare(spec);
    cluster.configure_nodes(&format!("[providers.wasm]\nprogram = {program:?}\n"));
    let cluster = cluster.bring_up().await;
    vms::wait_for_provider(&cluster, "wasm", |provider| provider.healthy).await;
    let module =
        manifests::examples().join("../../node/wasm/modules/sleep.wat").display().to_string();
    let bossctl = Bossctl::of(&cluster);
    bossctl.succeed(&["run", "-d", "--name", "first", "--class", "wasm", &module]).await;
    let first = cluster.wait_for_phase("first", "Running").await.spec.unwrap_or_default();
    let template = v1::PodSpec {
        sandbox_class: first.sandbox_class,
        containers: first.containers,
        ..v1::PodSpec::default()
    };
    let mut peer = Command::new(python);
    peer.args(["-c", PYTHON_BASELINE, &module])
        .arg(bossctl.home().join("peer.cwasm"))
        .stdin(Stdio::null());
    let mut run_peer = || {
        let start = Instant::now();
        match peer.status() {
            Ok(status) if status.success() => Ok(start.elapsed()),
            Ok(status) => {
                Err(format!("{} failed ({status}): pip install wasmtime", python.display()))
            }
            Err(error) => Err(format!("failed to run {}: {error}", python.display())),
        }
    };
    run_peer()?;

    let client = cluster.client(1);
    let mut watch = client.watch(Query::all(Kind::Pod).in_namespace("default"));
    watch.next().await.map_err(|error| error.to_string())?;
    let mut wasm = Vec::new();
    let mut process = Vec::new();
    let mut peer = Vec::new();
    for run in 0..runs {
        let metadata = Some(metadata(&format!("w{run}")));
        let wasm_pod = v1::Pod { metadata, spec: Some(template.clone()), ..v1::Pod::default() };
        wasm.push(Box::pin(measure_one(&client, &mut watch, wasm_pod)).await.seen_running);
        let process_pod = pod(&format!("p{run}"), &["sleep", "300"]);
        process.push(Box::pin(measure_one(&client, &mut watch, process_pod)).await.seen_running);
        peer.push(run_peer()?);
    }
    let [wasm, process, peer] = [wasm, process, peer].map(Latencies::new);
    Ok(WasmReport { environment, wasm, process, peer })
}

impl fmt::Display for WasmReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "a cached WebAssembly module, one at a time\n{}", self.environment)?;
        writeln!(f, "wasm pod, create to Running      {}", self.wasm)?;
        writeln!(f, "process pod, create to Running   {}", self.process)?;
        writeln!(f, "Python, start to instantiated    {}", self.peer)?;
        let overhead = self.wasm.percentile(50).saturating_sub(self.process.percentile(50));
        write!(f, "{:.1} ms more than a process pod at p50", overhead.as_secs_f64() * 1e3)
    }
}
