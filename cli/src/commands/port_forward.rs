//! `bossctl port-forward`: forwards local ports to a pod, a workload or a Service while the command
//! runs.

pub(super) mod reverse;

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    num::NonZeroU64,
    str::FromStr,
};

use boss_base::{
    clock::{Clock, SystemClock},
    tasks::{OnExit, Tasks},
};
use boss_client::{
    Client, Detail, Error, Query, Sandbox,
    sandbox::{self, PortStream},
};
use boss_proto::{key::Key, kind::Kind, object::Resource, v1};
use bossctl_args::{PortForward, Ports};
use bossctl_runtime::{Exit, Failure, Global, Session, target, terminal};
use tokio::net::{TcpListener, TcpStream};

/// The destination of forwarded connections.
#[derive(Clone)]
enum Destination {
    /// A specific pod.
    Pod(v1::PortForwardStart),
    /// The best pod of a workload, chosen per connection. The request has no pod name yet.
    Workload(Query, v1::PortForwardStart),
    /// One of the Service's ready endpoints, chosen per connection.
    Service(Key, u16),
}

pub(super) async fn run(args: PortForward, global: &Global) -> Result<Exit, Failure> {
    if args.reverse {
        return reverse::run(args, global).await;
    }
    let all_ports: Vec<Ports> = parse_ports(&args.ports)?;
    let session = &Session::open(global)?;
    let (kind, name) = target::kind_and_name(&args.pod)?;
    let action = format!("cannot forward ports of {}/{name}", kind.plural());
    let pods = match kind {
        Kind::Pod | Kind::Service => None,
        _ => Some(target::pods_of_workload(kind, &name, session).await?),
    };
    let mut destinations = Vec::new();
    // Check all ports before printing any address, so that a script does not read an address and
    // then lose it to a later failure.
    for ports in all_ports {
        let start = v1::PortForwardStart {
            namespace: session.namespace.clone(),
            name: String::new(),
            port: ports.remote.into(),
            udp_port: 0,
        };
        let destination = match (kind, &pods) {
            (Kind::Service, _) => {
                Destination::Service(target::key(session, kind, &name), ports.remote)
            }
            (_, Some(pods)) => Destination::Workload(pods.clone(), start),
            (_, None) => Destination::Pod(v1::PortForwardStart { name: name.clone(), ..start }),
        };
        check(&session.client, &destination)
            .await
            .map_err(|error| Failure::from_sandbox(&*action, &error))?;
        destinations.push((ports, destination));
    }
    let tasks = Tasks::new();
    for (ports, destination) in destinations {
        let listener = listen(ports, &tasks, &session.client, &name, &destination).await;
        listener.map_err(|error| {
            Failure::new(Exit::Failed, &*action, format!("local port {}: {error}", ports.local))
                .with_hint(format!(
                    "choose another local port: LOCAL:{0}, or any free one with :{0}",
                    ports.remote
                ))
        })?;
    }
    std::future::pending().await
}

fn parse_ports<T: FromStr<Err = String>>(texts: &[String]) -> Result<Vec<T>, Failure> {
    let ports: Result<_, String> = texts.iter().map(|text| text.parse()).collect();
    ports.map_err(|problem| Failure::bad_input("cannot forward ports", problem))
}

impl Destination {
    async fn dial(&self, client: &Client) -> Result<PortStream, sandbox::Error> {
        let v1::PortForwardStart { namespace, name, port, .. } = self.resolve(client).await?;
        // An out-of-range port becomes 0, which the server rejects.
        let port = u16::try_from(port).unwrap_or_default();
        Sandbox::named(client, &namespace, &name).dial(port).await
    }

    /// Resolves the pod and port for the next connection.
    async fn resolve(&self, client: &Client) -> Result<v1::PortForwardStart, Error> {
        match self {
            Self::Pod(start) => Ok(start.clone()),
            Self::Workload(pods, start) => {
                let name = target::best_pod(client, pods).await?;
                Ok(v1::PortForwardStart { name, ..start.clone() })
            }
            Self::Service(key, port) => {
                let object = client.get(key).await?;
                let service = v1::Service::try_from_object(object).unwrap_or_default();
                choose_endpoint(&service, *port, SystemClock.random_u64())
            }
        }
    }
}

/// Picks a ready endpoint for a Service port. Having no endpoint is a transient error, and an
/// unknown port a permanent one.
fn choose_endpoint(
    service: &v1::Service,
    port: u16,
    random: u64,
) -> Result<v1::PortForwardStart, Error> {
    let name = service.metadata.as_ref().map_or("", |metadata| &metadata.name);
    let detail = |reason: String| Detail {
        message: format!("service {name}: {reason}"),
        ..Detail::default()
    };
    let spec = service.spec.clone().unwrap_or_default();
    let status = service.status.clone().unwrap_or_default();
    let is_tcp = |service_port: &v1::ServicePort| matches!(&*service_port.protocol, "" | "TCP");
    let is_match = |service_port: &v1::ServicePort| {
        service_port.port == u32::from(port) && is_tcp(service_port)
    };
    let Some(index) = spec.ports.iter().position(is_match) else {
        let format_port = |service_port: &v1::ServicePort| {
            if is_tcp(service_port) {
                service_port.port.to_string()
            } else {
                format!(
                    "{}/{}, which cannot be forwarded",
                    service_port.port, service_port.protocol
                )
            }
        };
        let ports: Vec<String> = spec.ports.iter().map(format_port).collect();
        let others = if ports.is_empty() { "nor any other" } else { "only" };
        let reason = format!("it has no port {port}, {others} {}", ports.join(", "));
        let detail = detail(reason.trim_end().to_owned());
        return Err(Error::Invalid { detail, field: "port".to_owned() });
    };
    let is_ready = |endpoint: &&v1::Endpoint| {
        endpoint.ready && endpoint.ports.get(index).is_some_and(|port| *port != 0)
    };
    let endpoints: Vec<_> = status.endpoints.iter().filter(is_ready).collect();
    let Some(count) = NonZeroU64::new(endpoints.len() as u64) else {
        let failed_condition =
            status.conditions.iter().find(|condition| condition.status == "False");
        let reason = failed_condition
            .map_or_else(|| "no pod is ready".to_owned(), |condition| condition.message.clone());
        return Err(Error::Unavailable(detail(reason)));
    };
    let endpoint = endpoints[(random % count) as usize];
    Ok(v1::PortForwardStart {
        udp_port: 0,
        namespace: service
            .metadata
            .as_ref()
            .map(|metadata| metadata.namespace.clone())
            .unwrap_or_default(),
        name: endpoint.pod_name.clone(),
        port: endpoint.ports[index],
    })
}

/// Dials once, so that a missing permission or pod is reported immediately. A program that is not
/// listening yet is not an error.
async fn check(client: &Client, destination: &Destination) -> Result<(), sandbox::Error> {
    match terminal::with_spinner("querying", destination.dial(client)).await {
        Err(error) if matches!(error.api(), Some(Error::Unavailable(_))) => {
            terminal::note(&format!("warning: the port is not reachable yet: {error}"));
            Ok(())
        }
        other => other.map(drop),
    }
}

/// Listens on the IPv4 loopback address, and on the IPv6 one if it is available.
async fn listen(
    ports: Ports,
    tasks: &Tasks,
    client: &Client,
    name: &str,
    destination: &Destination,
) -> std::io::Result<()> {
    let ipv4 = TcpListener::bind((Ipv4Addr::LOCALHOST, ports.local)).await?;
    let local = ipv4.local_addr()?.port();
    let ipv6 = TcpListener::bind((Ipv6Addr::LOCALHOST, local)).await.ok();
    for listener in std::iter::once(ipv4).chain(ipv6) {
        let address: IpAddr = listener.local_addr()?.ip();
        let address = std::net::SocketAddr::new(address, local);
        terminal::print(&format!("{address} leads to port {} of {name}\n", ports.remote));
        let client = client.clone();
        let destination = destination.clone();
        let connections = tasks.clone();
        tasks.spawn("port", OnExit::Log, async move {
            loop {
                match listener.accept().await {
                    Ok((stream, _)) => {
                        let connection = forward(client.clone(), destination.clone(), stream);
                        connections.spawn("connection", OnExit::Log, connection);
                    }
                    Err(error) => {
                        terminal::note(&format!(
                            "cannot accept a connection on {address}: {error}"
                        ));
                        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                    }
                }
            }
        });
    }
    Ok(())
}

async fn forward(client: Client, destination: Destination, stream: TcpStream) {
    let relaying = async { destination.dial(&client).await?.relay(stream).await };
    if let Err(error) = relaying.await {
        terminal::note(&format!("connection closed: {error}"));
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::manifest;

    use super::*;

    const WEB: &str =
        "apiVersion: boss.dev/v1\nkind: Service\nmetadata: {name: web, namespace: shop}
spec: {ports: [{port: 80}, {port: 81}]}
status:
  conditions: [{type: Ready, status: 'False', message: no pod is ready yet}]
  endpoints: [{podName: a, ports: [8080, 0]}, {podName: b, ports: [8080, 0], ready: true}]";

    #[test]
    fn a_service_port_resolves_to_a_ready_endpoint() {
        let object = manifest::from_yaml(WEB).unwrap().remove(0);
        let service = v1::Service::try_from_object(object).unwrap();
        let start = choose_endpoint(&service, 80, 7).unwrap();
        assert_eq!((&*start.namespace, &*start.name, start.port), ("shop", "b", 8080));
        let refused = |port| choose_endpoint(&service, port, 0).unwrap_err();
        let transient = refused(81);
        assert!(matches!(&transient, Error::Unavailable(_)), "{transient:?}");
        assert_eq!(transient.to_string(), "service web: no pod is ready yet");
        let wrong = refused(443);
        assert!(matches!(&wrong, Error::Invalid { .. }), "the error must be permanent: {wrong:?}");
        assert_eq!(wrong.to_string(), "service web: it has no port 443, only 80, 81");
        let mut dns = service.clone();
        dns.spec.get_or_insert_default().ports[0].protocol = "UDP".to_owned();
        assert!(matches!(choose_endpoint(&dns, 80, 0), Err(Error::Invalid { .. })));
    }
}
