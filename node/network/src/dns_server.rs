//! The DNS server for pods, which runs as a separate process. It resolves cluster names from a file
//! that the agent maintains, and forwards all others to the host's resolvers, which may listen only
//! on the host's loopback. Like monitors, it outlives the agent; it exits when the network state
//! directory is removed.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr, TcpListener, UdpSocket},
    os::{
        fd::{AsFd, OwnedFd},
        unix::process::CommandExt,
    },
    path::{Path, PathBuf},
    process::{Child, Command, ExitCode, Stdio},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_base::{
    clock::{Clock, SystemClock},
    tasks::{OnExit, Tasks},
    tls::{Slot, Slots},
};
use simple_dns::RCODE;
use tokio::{net, sync::Semaphore};

use super::{
    aliases::{self, Aliases},
    directory::{self, Reader, Resolution},
    dns_answers::{self, DnsAnswers},
    egress_log,
    hosts::{Hosts, Lookup},
    loopback::Forwards,
    resolv_conf::ResolvConf,
    upstream::{self, MESSAGE_BYTES_MAX, PORT, Transport, receive, send},
};

/// The subcommand that runs this process.
pub const COMMAND: &str = "network";
/// Incremented whenever this process gains a capability. The next agent then starts a new process
/// beside the old one, and points pods to it.
pub(super) const VERSION: u32 = 5;
/// The timeout for the next query on a TCP connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between checks of the state directory.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The number of pending UDP queries, and of TCP connections, reserved for each pod.
const RESERVED_PER_POD: usize = 16;
/// The limit for one pod beyond its reserved slots. Excess queries are dropped, which a client
/// treats as packet loss.
const SHARED_PER_POD_MAX: usize = 240;
/// The limit for all pods together beyond their reserved slots.
const SHARED_MAX: usize = 2_048;
/// The maximum number of concurrent `nft` processes for the answers to one pod.
const UPDATES_PER_POD_MAX: usize = 2;
/// The receive buffer of the UDP socket. It holds the bursts of several pods.
const RECEIVE_BUFFER_BYTES: usize = 4 << 20;
/// The number of random ports to try if the standard one is taken.
const BIND_ATTEMPTS: usize = 16;

/// The arguments for starting the process.
#[derive(Clone, Copy)]
pub(super) struct SpawnArgs<'a> {
    /// The path of the boss-node binary.
    pub(super) binary: &'a Path,
    /// The network state directory.
    pub(super) dir: &'a Path,
    /// The name of the nftables table with the rules.
    pub(super) table: &'a str,
}

/// Ensures that the server listens at `address`, on `port` if one was chosen before. Returns the
/// port, and the child process unless an existing one already serves there.
pub(super) fn ensure_running(
    address: Ipv4Addr,
    port: Option<u16>,
    args: SpawnArgs<'_>,
) -> io::Result<(u16, Option<Child>)> {
    let bound = match port {
        Some(port) => match bind(address, port) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Ok((port, None)),
            bound => bound?,
        },
        None => bind_any_port(address)?,
    };
    let port = bound.0.local_addr()?.port();
    let child = Command::new(args.binary)
        .arg0("boss-node")
        .arg(COMMAND)
        .arg(args.dir)
        .arg(args.table)
        .current_dir("/")
        .stdin(Stdio::from(OwnedFd::from(bound.0)))
        .stdout(Stdio::from(OwnedFd::from(bound.1)))
        .stderr(Stdio::null())
        .spawn()?;
    Ok((port, Some(child)))
}

fn bind(address: Ipv4Addr, port: u16) -> io::Result<(UdpSocket, TcpListener)> {
    let socket = UdpSocket::bind((address, port))?;
    let port = socket.local_addr()?.port();
    Ok((socket, TcpListener::bind((address, port))?))
}

/// Binds the standard port or, failing that, a random one: a resolver on the host may hold the
/// standard port on all addresses.
fn bind_any_port(address: Ipv4Addr) -> io::Result<(UdpSocket, TcpListener)> {
    let random_ports = (0..BIND_ATTEMPTS).map(|_| bind(address, 0));
    let mut bound = bind(address, PORT);
    for other in random_ports {
        match bound {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => bound = other,
            _ => break,
        }
    }
    bound
}

/// Runs the DNS process: serves the sockets passed as standard input and output while `dir` exists.
/// `table` holds the rules for pods.
pub fn run(dir: &Path, table: &str) -> ExitCode {
    // Leave the agent's session, so that Ctrl-C does not reach this process.
    let _ = rustix::process::setsid();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(serve(dir, table))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

async fn serve(dir: &Path, table: &str) -> io::Result<()> {
    let udp = UdpSocket::from(io::stdin().as_fd().try_clone_to_owned()?);
    let connections = TcpListener::from(io::stdout().as_fd().try_clone_to_owned()?);
    // Without the capability for this, the default size only drops bursts sooner.
    let _ = rustix::net::sockopt::set_socket_recv_buffer_size_force(&udp, RECEIVE_BUFFER_BYTES);
    udp.set_nonblocking(true)?;
    connections.set_nonblocking(true)?;
    let udp = Arc::new(net::UdpSocket::from_std(udp)?);
    let connections = net::TcpListener::from_std(connections)?;
    let address = udp.local_addr()?.ip();
    let tasks = Tasks::new();
    let query_limit = Limit::new();
    let connection_limit = Limit::new();
    let mut buffer = vec![0; MESSAGE_BYTES_MAX];
    let mut poll = tokio::time::interval(POLL_INTERVAL);
    let mut forwards = Forwards::default();
    let dir = dir.to_owned();
    let table = table.to_owned();
    let shared_resolver = Arc::new(Resolver {
        dir,
        table,
        services: Reader::default(),
        aliases: Reader::default(),
        pods: Mutex::default(),
    });
    loop {
        tokio::select! {
            _ = poll.tick() => {
                if !shared_resolver.dir.exists() || is_address_removed(address) {
                    return Ok(());
                }
                forwards.sync(&shared_resolver.dir, &tasks).await;
            }
            Ok((length, client)) = udp.recv_from(&mut buffer) => {
                let Some(permit) = query_limit.try_acquire(client.ip()) else { continue };
                let query = buffer[..length].to_vec();
                let socket = Arc::clone(&udp);
                let resolver = Arc::clone(&shared_resolver);
                tasks.spawn("question", OnExit::Log, async move {
                    if let Some(response) = resolver.respond(&query, client.ip(), Transport::Udp).await {
                        // If the send fails, the client retries.
                        let _ = socket.send_to(&response, client).await;
                    }
                    drop(permit);
                });
            }
            Ok((connection, client)) = connections.accept() => {
                let Some(permit) = connection_limit.try_acquire(client.ip()) else { continue };
                let resolver = Arc::clone(&shared_resolver);
                tasks.spawn("connection", OnExit::Log, async move {
                    // The client may have disconnected.
                    let _ = resolver.serve_connection(connection, client.ip()).await;
                    drop(permit);
                });
            }
        }
    }
}

/// Whether the address has been removed, because pods now have another range and use another
/// process.
fn is_address_removed(address: IpAddr) -> bool {
    let bound = UdpSocket::bind((address, 0));
    bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

/// A concurrency limit with reserved slots for each pod, so that other pods cannot starve it.
struct Limit {
    reserved: Slots,
    shared: Slots,
}

impl Limit {
    fn new() -> Self {
        // The pod CIDR bounds the number of sources, because pods cannot forge their address.
        let reserved = Slots::new(usize::MAX, RESERVED_PER_POD);
        Self { reserved, shared: Slots::new(SHARED_MAX, SHARED_PER_POD_MAX) }
    }

    fn try_acquire(&self, pod: IpAddr) -> Option<Slot> {
        self.reserved.take(pod).or_else(|_| self.shared.take(pod)).ok()
    }
}

/// The state of a pod with an egress list.
struct Pod {
    /// The rules under which the answers were given.
    hosts: Hosts,
    answers: Mutex<DnsAnswers>,
    updates: Semaphore,
}

impl Pod {
    fn with_lookup<T>(&self, domains: &[String], action: impl FnOnce(&mut Lookup<'_>) -> T) -> T {
        let answers = &mut lock(&self.answers);
        action(&mut Lookup { domains, answers, now: SystemClock.monotonic() })
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The state from which queries are resolved.
struct Resolver {
    dir: PathBuf,
    table: String,
    services: Reader,
    aliases: Reader<Aliases>,
    pods: Mutex<HashMap<IpAddr, Arc<Pod>>>,
}

impl Resolver {
    /// Responds to a query; `None` if the message is not one.
    async fn respond(&self, query: &[u8], client: IpAddr, transport: Transport) -> Option<Vec<u8>> {
        let response = self.resolve(query, client, transport).await;
        response.or_else(|| directory::error_response(query, RCODE::ServerFailure))
    }

    async fn resolve(&self, query: &[u8], client: IpAddr, transport: Transport) -> Option<Vec<u8>> {
        let services = self.services.current(&self.dir);
        let is_tcp = transport == Transport::Tcp;
        let aliases = self.aliases.read(&self.dir.join(aliases::FILE));
        if let Some(response) = aliases.resolve(query, client, is_tcp) {
            return Some(response);
        }
        match services.resolve(query, is_tcp) {
            Resolution::Response(response) => self.allow_service(query, response, client).await,
            Resolution::Forward => self.forward(query, client, transport).await,
            Resolution::Alias(name) => {
                let rewritten = directory::with_name(query, &name)?;
                let response = match services.resolve(&rewritten, is_tcp) {
                    Resolution::Response(local) => {
                        self.allow_service(&rewritten, local, client).await?
                    }
                    Resolution::Forward => self.forward(&rewritten, client, transport).await?,
                    // Chains of aliases are not followed.
                    Resolution::Alias(_) => return None,
                };
                directory::alias_response(query, &name, &response)
            }
        }
    }

    /// Forwards a query to the host's resolvers, if the pod's egress list allows it.
    async fn forward(&self, query: &[u8], client: IpAddr, transport: Transport) -> Option<Vec<u8>> {
        let host = ResolvConf::from_host();
        let allowed = match Hosts::read(&self.dir, client).ok()? {
            Some(hosts) => self
                .pod(client, &hosts)
                .with_lookup(&host.domains, |lookup| hosts.query_for_upstream(query, lookup)),
            None => Some(query.into()),
        };
        let Some(allowed) = allowed else { return self.refuse(query, client) };
        let mut response = upstream::forward(&host, &allowed, transport).await?;
        // Log first and read the rules again: a concurrent change then either finds this answer in
        // the log, or is seen here.
        egress_log::log_query(&self.dir, client, &response, true);
        if let Some(hosts) = Hosts::read(&self.dir, client).ok()? {
            self.allow(&mut response, client, &hosts, &host.domains).await;
        }
        Some(response)
    }

    fn refuse(&self, query: &[u8], client: IpAddr) -> Option<Vec<u8>> {
        egress_log::log_query(&self.dir, client, query, false);
        // Return NXDOMAIN, because resolvers do not try the next search domain after other errors.
        directory::error_response(query, RCODE::NameError)
    }

    /// Allows a pod to connect to the Service in a DNS answer, if its egress list contains both
    /// `no-cluster` and that Service.
    async fn allow_service(
        &self,
        query: &[u8],
        mut answer: Vec<u8>,
        client: IpAddr,
    ) -> Option<Vec<u8>> {
        // Resolvers try every name in the cluster's search domains first, which would fill the log.
        if simple_dns::header_buffer::answers(&answer).unwrap_or(0) == 0 {
            return Some(answer);
        }
        let hosts = Hosts::read(&self.dir, client).ok().flatten();
        if hosts.as_ref().is_some_and(|hosts| hosts.denies_question(query, &hosts.cluster_domains))
        {
            return self.refuse(query, client);
        }
        egress_log::log_query(&self.dir, client, &answer, true);
        if let Some(hosts) = hosts.filter(|hosts| !hosts.cluster_domains.is_empty()) {
            self.allow(&mut answer, client, &hosts, &hosts.cluster_domains).await;
        }
        Some(answer)
    }

    /// Allows the addresses in an answer for a listed host, and lowers its TTLs. If this fails, the
    /// addresses stay blocked, which is the safe outcome.
    async fn allow(&self, answer: &mut [u8], client: IpAddr, hosts: &Hosts, domains: &[String]) {
        let queue = self.pod(client, hosts);
        let _permit = queue.updates.acquire().await;
        let Ok((hosts, _lock)) = Hosts::read_locked(&self.dir, client) else { return };
        let pod = self.pod(client, &hosts);
        if let Some(allowed) =
            pod.with_lookup(domains, |lookup| hosts.allow_resolved(answer, lookup))
        {
            dns_answers::cap_ttls(answer);
            let _ = hosts.allow(&self.table, client, allowed).await;
        }
    }

    /// Returns the state of the pod, which inherits nothing from earlier rules, or from an earlier
    /// pod with its address.
    fn pod(&self, address: IpAddr, hosts: &Hosts) -> Arc<Pod> {
        let mut pods = lock(&self.pods);
        if let Some(pod) = pods.get(&address).filter(|pod| pod.hosts == *hosts) {
            return Arc::clone(pod);
        }
        let updates = Semaphore::new(UPDATES_PER_POD_MAX);
        let pod = Arc::new(Pod { hosts: hosts.clone(), answers: Mutex::default(), updates });
        pods.insert(address, Arc::clone(&pod));
        pod
    }

    /// Serves the queries of one TCP connection, in order.
    async fn serve_connection(
        &self,
        mut connection: net::TcpStream,
        client: IpAddr,
    ) -> io::Result<()> {
        loop {
            let query = tokio::time::timeout(IDLE_TIMEOUT, receive(&mut connection)).await??;
            let Some(response) = self.respond(&query, client, Transport::Tcp).await else {
                return Ok(());
            };
            tokio::time::timeout(IDLE_TIMEOUT, send(&mut connection, &response)).await??;
        }
    }
}
