//! The environment variables with which Kubernetes passes service addresses to containers. Pure: no
//! I/O.

use std::net::Ipv4Addr;

use boss_proto::v1::Service;

/// The variables for one service; empty if it has no cluster IP.
pub(super) fn variables(service: &Service) -> Vec<(String, String)> {
    let (Some(metadata), Some(spec)) = (&service.metadata, &service.spec) else {
        return Vec::new();
    };
    let Ok(address) = spec.cluster_ip.parse::<Ipv4Addr>() else { return Vec::new() };
    let env_name = |name: &str| name.to_ascii_uppercase().replace(['-', '.'], "_");
    let mut variables = Vec::new();
    let mut set = |suffix: &str, value: &dyn ToString| {
        variables.push((format!("{}_{suffix}", env_name(&metadata.name)), value.to_string()));
    };
    set("SERVICE_HOST", &address);
    for (index, port) in spec.ports.iter().enumerate() {
        let protocol = port.protocol.to_ascii_lowercase();
        let url = format!("{protocol}://{address}:{}", port.port);
        if index == 0 {
            set("SERVICE_PORT", &port.port);
            set("PORT", &url);
        }
        if !port.name.is_empty() {
            set(&format!("SERVICE_PORT_{}", env_name(&port.name)), &port.port);
        }
        let link = format!("PORT_{}_{}", port.port, port.protocol);
        set(&link, &url);
        set(&format!("{link}_PROTO"), &protocol);
        set(&format!("{link}_PORT"), &port.port);
        set(&format!("{link}_ADDR"), &address);
    }
    variables
}
