//! The process that answers names to pods. Those of the cluster it knows itself, from a file that the agent keeps. All others it
//! passes on to whom the host asks, which may listen on the host's loopback alone. It outlives the agent, like monitors, and ends
//! with the folder of the networks.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, TcpListener, UdpSocket},
    os::{
        fd::{AsFd, OwnedFd},
        unix::process::CommandExt,
    },
    path::{Path, PathBuf},
    process::{Child, Command, ExitCode, Stdio},
    sync::Arc,
    time::Duration,
};

use boss_base::tasks::{OnExit, Tasks};
use simple_dns::RCODE;
use tokio::{net, sync::Semaphore};

use super::{
    directory::{self, Answer, Reader},
    hosts::Hosts,
    loopback::Forwards,
    resolv_conf::ResolvConf,
    upstream::{self, MESSAGE_BYTES_MAX, PORT, Transport, receive, send},
};

/// The first word of its command line.
pub const COMMAND: &str = "network";
/// Raised with each change of what this process can do: the next agent then starts another one beside it, and has pods ask that.
pub(super) const VERSION: u32 = 3;
/// For the next question on a connection.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Between two looks into the folder.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// Questions under way; more are dropped, which who asks takes for a lost packet.
const QUESTIONS_MAX: usize = 1_024;
/// Ports that are tried when the usual one is taken.
const TRIES: usize = 16;

/// What it is started with.
#[derive(Clone, Copy)]
pub(super) struct Start<'a> {
    /// boss-node itself.
    pub(super) program: &'a Path,
    /// Of the networks.
    pub(super) folder: &'a Path,
    /// Of the rules.
    pub(super) table: &'a str,
}

/// Has it listen at `address`, on `port` if one is in use since before. Gives the port, and the process unless one from before
/// serves there.
pub(super) fn ensure(
    address: Ipv4Addr,
    port: Option<u16>,
    start: Start<'_>,
) -> io::Result<(u16, Option<Child>)> {
    let bound = match port {
        Some(port) => match bind(address, port) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Ok((port, None)),
            bound => bound?,
        },
        None => bind_anywhere(address)?,
    };
    let port = bound.0.local_addr()?.port();
    let child = Command::new(start.program)
        .arg0("boss-node")
        .arg(COMMAND)
        .arg(start.folder)
        .arg(start.table)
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

/// A resolver of the host's own may have the usual port on all addresses.
fn bind_anywhere(address: Ipv4Addr) -> io::Result<(UdpSocket, TcpListener)> {
    let others = (0..TRIES).map(|_| bind(address, 0));
    let mut bound = bind(address, PORT);
    for other in others {
        match bound {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => bound = other,
            _ => break,
        }
    }
    bound
}

/// Is that process: serves the sockets that are its standard input and output, for as long as `folder` exists. The rules for pods
/// stand in `table`.
#[must_use]
pub fn run(folder: &Path, table: &str) -> ExitCode {
    // Ctrl-C is for the agent.
    let _ = rustix::process::setsid();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(serve(folder, table))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

async fn serve(folder: &Path, table: &str) -> io::Result<()> {
    let questions = UdpSocket::from(io::stdin().as_fd().try_clone_to_owned()?);
    let connections = TcpListener::from(io::stdout().as_fd().try_clone_to_owned()?);
    questions.set_nonblocking(true)?;
    connections.set_nonblocking(true)?;
    let questions = Arc::new(net::UdpSocket::from_std(questions)?);
    let connections = net::TcpListener::from_std(connections)?;
    let address = questions.local_addr()?.ip();
    let tasks = Tasks::new();
    let places = Arc::new(Semaphore::new(QUESTIONS_MAX));
    let mut buffer = vec![0; MESSAGE_BYTES_MAX];
    let mut look = tokio::time::interval(LOOK_INTERVAL);
    let mut forwards = Forwards::default();
    let folder = folder.to_owned();
    let table = table.to_owned();
    let desk = Arc::new(Desk { folder, table, services: Reader::default() });
    loop {
        tokio::select! {
            _ = look.tick() => {
                if !desk.folder.exists() || is_gone(address) {
                    return Ok(());
                }
                forwards.follow(&desk.folder, &tasks).await;
            }
            Ok((length, from)) = questions.recv_from(&mut buffer) => {
                let Ok(place) = Arc::clone(&places).try_acquire_owned() else { continue };
                let question = buffer[..length].to_vec();
                let back = Arc::clone(&questions);
                let desk = Arc::clone(&desk);
                tasks.spawn("question", OnExit::Log, async move {
                    if let Some(answer) = desk.answer(&question, from.ip(), Transport::Udp).await {
                        // Who asks hears it, or asks again.
                        let _ = back.send_to(&answer, from).await;
                    }
                    drop(place);
                });
            }
            Ok((connection, from)) = connections.accept() => {
                let Ok(place) = Arc::clone(&places).try_acquire_owned() else { continue };
                let desk = Arc::clone(&desk);
                tasks.spawn("connection", OnExit::Log, async move {
                    // Whoever asked may have gone.
                    let _ = desk.converse(connection, from.ip()).await;
                    drop(place);
                });
            }
        }
    }
}

/// Whether pods have other addresses now, and ask another process.
fn is_gone(address: IpAddr) -> bool {
    let bound = UdpSocket::bind((address, 0));
    bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

/// What answers are made from.
struct Desk {
    folder: PathBuf,
    table: String,
    services: Reader,
}

impl Desk {
    /// None for a message that is no query.
    async fn answer(&self, query: &[u8], from: IpAddr, over: Transport) -> Option<Vec<u8>> {
        let found = self.resolve(query, from, over).await;
        found.or_else(|| directory::failure(query, RCODE::ServerFailure))
    }

    async fn resolve(&self, query: &[u8], from: IpAddr, over: Transport) -> Option<Vec<u8>> {
        let services = self.services.look(&self.folder);
        let is_connection = over == Transport::Tcp;
        match services.answer(query, is_connection) {
            Answer::Here(answer) => Some(answer),
            Answer::Elsewhere => self.pass_on(query, from, over).await,
            Answer::Alias(name) => {
                let instead = directory::ask_instead(query, &name)?;
                let answer = match services.answer(&instead, is_connection) {
                    Answer::Here(answer) => answer,
                    Answer::Elsewhere => self.pass_on(&instead, from, over).await?,
                    // Names that stand for each other in turn mean nothing.
                    Answer::Alias(_) => return None,
                };
                directory::under_alias(query, &name, &answer)
            }
        }
    }

    /// Asks the host's resolvers, as far as the pod's egress list allows it.
    async fn pass_on(&self, query: &[u8], from: IpAddr, over: Transport) -> Option<Vec<u8>> {
        let host = ResolvConf::of_host();
        let Some(hosts) = Hosts::read(&self.folder, from).ok()? else {
            return upstream::ask(&host, query, over).await;
        };
        let Some(allowed) = hosts.query_for_upstream(query, &host.domains) else {
            // With any other code, resolvers do not try the next search domain.
            return directory::failure(query, RCODE::NameError);
        };
        let answer = upstream::ask(&host, &allowed, over).await?;
        // What it does not come to reach is refused: the safe side.
        let _ = hosts.learn(&self.table, from, &answer, &host.domains).await;
        Some(answer)
    }

    /// Answers one question after the other.
    async fn converse(&self, mut connection: net::TcpStream, from: IpAddr) -> io::Result<()> {
        loop {
            let query = tokio::time::timeout(SILENCE_MAX, receive(&mut connection)).await??;
            let Some(answer) = self.answer(&query, from, Transport::Tcp).await else {
                return Ok(());
            };
            send(&mut connection, &answer).await?;
        }
    }
}
