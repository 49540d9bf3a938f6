//! Measurements of a whole cluster: each gives a report that can be printed. Judges nothing.

mod claims;
mod containers;
mod failover;
mod idle;
mod judging;
mod kubernetes;
mod networks;
mod overload;
mod peers;
mod placing;
mod pod_start;
mod proxy;
mod restarting;
mod revoking;
mod setting;
mod spread;
mod starts;
mod tunnels;
mod whole_command;
mod wrk;

pub use claims::{Claims, measure_claims};
pub use containers::{ContainerLoad, Containers, measure_containers};
pub use failover::{By, Failover, measure_failover};
pub use idle::{Idle, measure_idle};
pub use judging::{Judging, measure_judging};
pub use kubernetes::{Kubernetes, measure_kubernetes};
pub use networks::{NetworkLoad, Networks, measure_networks};
pub use overload::{Overload, measure_overload};
pub use placing::{Placing, PlacingLoad, measure_placing};
pub use pod_start::{PodStart, measure_pod_start};
pub use proxy::measure_proxy;
pub use restarting::{Restarting, measure_restarting};
pub use revoking::{Revoking, measure_revoking};
pub use setting::Setting;
pub use spread::Spread;
pub use tunnels::{Tunnels, measure_tunnels};
