//! Starts the proxy process and accepts its connections. Like the DNS server, it exits when the
//! network state directory is removed.

use std::{
    ffi::OsString,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    path::{Path, PathBuf},
    process::{ExitCode, Stdio},
    sync::Arc,
    time::Duration,
};

use boss_base::{
    open_files,
    tasks::{OnExit, Tasks},
    tls::Trust,
};
use boss_node_host::pod_network::Addresses;
use rustix::process::{DumpableBehavior, Resource, getrlimit, set_dumpable_behavior, setsid};
use rustls::{ClientConfig, client::Resumption};
use socket2::{Domain, Socket, Type};
use tokio::{net::TcpListener, process::Command};

use super::{
    config::{self, Config, Source},
    connection,
    slots::Slots,
};
use crate::is_local_address;

/// The subcommand that runs this process.
pub const COMMAND: &str = "proxy";
/// The port on the node's gateway address, above the ephemeral range. A release whose files an
/// older process would misread must take another port.
pub(super) const PORT: u16 = 61_443;
const BACKLOG: i32 = 4_096;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const THREADS_MAX: usize = 4;
/// The limit for all pods together beyond their reserved slots.
const SHARED_MAX: u64 = 16_384;

/// The state that all connections share.
pub(super) struct Proxy {
    /// The network state directory.
    pub(super) dir: PathBuf,
    pub(super) tasks: Tasks,
    /// The TLS settings for connections to hosts.
    pub(super) tls: ClientConfig,
    pub(super) slots: Slots,
}

/// Whether a process listens. The test socket does not listen, so it cannot be mistaken for one.
pub(super) fn is_running(gateway: Addresses) -> bool {
    bind(gateway.v4.into()).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

/// Starts the process unless one listens already.
pub(super) fn ensure_running(gateway: Addresses, binary: &Path, dir: &Path) -> io::Result<()> {
    let v4 = match listen(gateway.v4.into()) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Ok(()),
        result => result?,
    };
    // The host may have no IPv6.
    let v6 = listen(gateway.v6.into()).map_or_else(|_| Stdio::null(), Stdio::from);
    let mut command = Command::new(binary);
    command.arg0("boss-node").arg(COMMAND).arg(dir).current_dir("/");
    // The runtime reaps the process when it exits.
    command.stdin(v4).stdout(v6).stderr(Stdio::null()).spawn()?;
    tracing::info!("started the egress proxy");
    Ok(())
}

fn listen(address: IpAddr) -> io::Result<OwnedFd> {
    let socket = bind(address)?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

fn bind(address: IpAddr) -> io::Result<Socket> {
    let address = SocketAddr::new(address, PORT);
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv4() {
        socket.set_ip_transparent_v4(true)?;
    } else {
        socket.set_ip_transparent_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Runs the proxy on the sockets passed as standard input and output. The argument is the network
/// state directory.
pub fn run(args: &mut dyn Iterator<Item = OsString>) -> ExitCode {
    let Some(dir) = args.next() else { return ExitCode::FAILURE };
    // Leave the agent's session, so that Ctrl-C does not reach this process.
    let _ = setsid();
    // A core dump would contain the values.
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
    open_files::raise_limit();
    let threads = std::thread::available_parallelism().map_or(1, |count| count.get().div_ceil(2));
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(threads.min(THREADS_MAX)).enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(serve(dir.into()))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

async fn serve(dir: PathBuf) -> io::Result<()> {
    let v4 = inherited(io::stdin().as_fd())?;
    let v6 = inherited(io::stdout().as_fd()).ok();
    let address = v4.local_addr()?.ip();
    // A slot stands for several descriptors, and the reserved slots need some too.
    let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let proxy = Arc::new(Proxy {
        dir,
        tasks: Tasks::new(),
        tls: client_config(),
        slots: Slots::new((descriptors / 8).min(SHARED_MAX) as usize),
    });
    for listener in [v4].into_iter().chain(v6) {
        proxy.tasks.spawn("listener", OnExit::Log, accept(listener, Arc::clone(&proxy)));
    }
    // The address check needs a descriptor, so it counts only while one is available.
    let is_address_removed =
        || !is_local_address(address) && is_local_address(Ipv4Addr::UNSPECIFIED.into());
    while proxy.dir.exists() && !is_address_removed() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn inherited(descriptor: BorrowedFd<'_>) -> io::Result<TcpListener> {
    let listener = std::net::TcpListener::from(descriptor.try_clone_to_owned()?);
    // This fails for /dev/null.
    listener.local_addr()?;
    TcpListener::from_std(listener)
}

fn client_config() -> ClientConfig {
    let mut config = Trust::system().client_config();
    // Tenants must not share sessions.
    config.resumption = Resumption::disabled();
    config
}

async fn accept(listener: TcpListener, proxy: Arc<Proxy>) {
    loop {
        let Ok((stream, client)) = listener.accept().await else {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        };
        // A pod cannot forge its address, and its IPv6 address ends with its IPv4 address.
        let pod = match client.ip() {
            IpAddr::V4(address) => address,
            IpAddr::V6(address) => Ipv4Addr::from_bits(address.to_bits() as u32),
        };
        let Ok(source) = Source::open(config::path(&proxy.dir, pod)) else { continue };
        let take_slot = |config: Arc<Config>| proxy.slots.take(&config.namespace, pod);
        let Some(slot) = source.current().ok().and_then(take_slot) else { continue };
        let shared = Arc::clone(&proxy);
        proxy.tasks.spawn("connection", OnExit::Log, async move {
            // The pod sees a failure as a closed connection.
            let _ = connection::serve(shared, pod, source, stream).await;
            drop(slot);
        });
    }
}
