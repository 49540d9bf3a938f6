//! The action of a probe or a hook, converted from the pod spec. Pure: no I/O.

use std::{fmt, time::Duration};

use boss_proto::v1::{
    ContainerPort, ExecAction, HttpGetAction, LifecycleHandler, Probe, TcpSocketAction,
};

use super::url;

/// The action of a probe or a hook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    /// Runs a command in the container, which must exit with 0.
    Exec(Vec<String>),
    /// Sends an HTTP GET request.
    Get(Get),
    /// Connects to a port.
    Connect(Port),
    /// Calls the gRPC health service.
    Grpc(Port, String),
    /// Waits.
    Sleep(Duration),
}

/// A port of the container or, if `host` is set, of that host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Port {
    pub(super) host: String,
    pub(super) number: u16,
}

/// An HTTP GET request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Get {
    pub(super) port: Port,
    /// Path and query, as they are sent.
    pub(super) path: String,
    /// A hook accepts any status, and falls back from HTTPS to HTTP.
    pub(super) is_hook: bool,
    pub(super) has_tls: bool,
    pub(super) headers: Vec<(String, String)>,
}

impl Action {
    /// Converts a probe. Admission has checked that it has exactly one action.
    pub(super) fn from_probe(probe: &Probe, ports: &[ContainerPort]) -> Option<Self> {
        let Probe { exec, http_get, tcp_socket, grpc, .. } = probe;
        let grpc = grpc.as_ref().map(|grpc| {
            let port = Port { host: String::new(), number: number(grpc.port) };
            Self::Grpc(port, grpc.service.clone())
        });
        common_action(exec.as_ref(), http_get.as_ref(), tcp_socket.as_ref(), ports, false).or(grpc)
    }

    /// Converts a lifecycle hook.
    pub(super) fn from_hook(hook: &LifecycleHandler, ports: &[ContainerPort]) -> Option<Self> {
        let LifecycleHandler { exec, http_get, tcp_socket, sleep } = hook;
        let sleep =
            sleep.as_ref().map(|sleep| Self::Sleep(Duration::from_secs(sleep.seconds.into())));
        common_action(exec.as_ref(), http_get.as_ref(), tcp_socket.as_ref(), ports, true).or(sleep)
    }
}

fn common_action(
    exec: Option<&ExecAction>,
    http: Option<&HttpGetAction>,
    tcp: Option<&TcpSocketAction>,
    ports: &[ContainerPort],
    is_hook: bool,
) -> Option<Action> {
    let exec = exec.map(|exec| Action::Exec(exec.command.clone()));
    let http = http.map(|http| {
        Action::Get(Get {
            port: Port { host: http.host.clone(), number: resolve_port(&http.port, ports) },
            path: url::target(&http.path),
            is_hook,
            has_tls: http.scheme == "HTTPS",
            headers: http
                .http_headers
                .iter()
                .map(|header| (header.name.clone(), header.value.clone()))
                .collect(),
        })
    });
    let tcp = tcp.map(|tcp| {
        Action::Connect(Port { host: tcp.host.clone(), number: resolve_port(&tcp.port, ports) })
    });
    exec.or(http).or(tcp)
}

/// Resolves a port number or name. An unknown name yields 0, on which nothing listens.
fn resolve_port(port: &str, ports: &[ContainerPort]) -> u16 {
    let by_name = || {
        let named_port = ports.iter().find(|other| other.name == port);
        named_port.map_or(0, |named_port| number(named_port.container_port))
    };
    port.parse().unwrap_or_else(|_| by_name())
}

fn number(port: u32) -> u16 {
    u16::try_from(port).unwrap_or_default()
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exec(command) => write!(f, "{}", command.join(" ")),
            Self::Get(Get { port, path, has_tls, .. }) => {
                let scheme = if *has_tls { "https" } else { "http" };
                write!(f, "GET {scheme}://{port}{path}")
            }
            Self::Connect(port) => write!(f, "connection to {port}"),
            Self::Grpc(port, _) => write!(f, "gRPC health check at {port}"),
            Self::Sleep(time) => write!(f, "sleep {}", time.as_secs()),
        }
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.number)
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::HttpHeader;

    use super::*;

    #[test]
    fn ports_are_found_by_their_names() {
        let ports =
            [ContainerPort { name: "http".into(), container_port: 8_080, ..Default::default() }];
        let tcp = |port: &str| {
            let tcp_socket = Some(TcpSocketAction { port: port.into(), host: String::new() });
            Action::from_probe(&Probe { tcp_socket, ..Probe::default() }, &ports).unwrap()
        };
        let connect_to = |number| Action::Connect(Port { host: String::new(), number });
        assert_eq!(
            [tcp("80"), tcp("http"), tcp("none")],
            [connect_to(80), connect_to(8_080), connect_to(0)]
        );
    }

    #[test]
    fn a_request_is_displayed_without_its_headers() {
        let http_get = Some(HttpGetAction {
            port: "443".into(),
            scheme: "HTTPS".into(),
            http_headers: vec![HttpHeader {
                name: "Authorization".into(),
                value: "hunter2".into(),
            }],
            ..HttpGetAction::default()
        });
        let action = Action::from_probe(&Probe { http_get, ..Probe::default() }, &[]).unwrap();
        assert_eq!(action.to_string(), "GET https://:443/");
    }
}
