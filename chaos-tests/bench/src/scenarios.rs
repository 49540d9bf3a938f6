//! Benchmarks of a whole cluster. Each returns a printable report.

mod baselines;
mod builds;
mod claims;
mod commands;
mod compat_apis;
mod containers;
mod docker;
mod failover;
mod forks;
mod idle;
mod kubernetes;
mod networks;
mod pod_start;
mod proxy;
mod sample;
mod scale;
mod scheduling;
mod starts;
mod tunnels;
mod vms;
mod wake;
mod wasm;
mod whole_command;
mod wrk;

use boss_chaos_tests::measure::{Environment, Latencies, between};

pub use builds::measure_builds;
pub use claims::{ClaimsReport, measure_claims};
pub use commands::{CommandsReport, measure_commands};
pub use compat_apis::measure_compat_apis;
pub use containers::{ContainerLoad, ContainersReport, measure_containers};
pub use docker::measure_docker;
pub use failover::{FailoverCause, FailoverReport, measure_failover};
pub use forks::{ForksReport, measure_forks};
pub use idle::{IdleReport, measure_idle};
pub use kubernetes::{KubernetesReport, measure_kubernetes};
pub use networks::{NetworkLoad, NetworksReport, measure_networks};
pub use pod_start::{PodStartReport, measure_pod_start};
pub use proxy::measure_proxy;
pub use sample::sample;
pub use scale::{ScaleLoad, measure_scale};
pub use scheduling::{SchedulingLoad, SchedulingReport, measure_scheduling};
pub use tunnels::{TunnelsReport, measure_tunnels};
pub use vms::{VmsReport, measure_vms};
pub use wake::{WakeReport, measure_wake};
pub use wasm::{WasmReport, measure_wasm};
