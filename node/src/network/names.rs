//! The process that answers names to pods. Those of the cluster it knows itself, from a file that the agent keeps. All others it
//! passes on to whom the host asks, which may listen on the host's loopback alone. It outlives the agent, like monitors, and ends
//! with the folder of the networks.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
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
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net,
    sync::Semaphore,
};

use super::{
    directory::{self, Answer, Reader},
    hosts,
    loopback::Forwards,
};

/// The first word of its command line.
pub const COMMAND: &str = "network";
/// Raised with each change of what this process can do: the next agent then starts another one beside it, and has pods ask that.
pub(super) const VERSION: u32 = 2;
/// Read anew for each question: a host that moves to another network writes others.
const OF_HOST: &str = "/etc/resolv.conf";
/// Where names are asked for.
const PORT: u16 = 53;
/// For one resolver to answer; a pod's program asks again after five seconds.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// For the next question on a connection.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Between two looks into the folder.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// Questions under way; more are dropped, which who asks takes for a lost packet.
const QUESTIONS_MAX: usize = 1_024;
/// The longest message there is.
const MESSAGE_BYTES_MAX: usize = 65_535;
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
                    if let Some(answer) = desk.answer(&question, from.ip(), Over::Datagrams).await {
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

/// How somebody asks. Long answers come over connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Over {
    Datagrams,
    Connection,
}

/// What answers are made from.
struct Desk {
    folder: PathBuf,
    table: String,
    services: Reader,
}

impl Desk {
    async fn answer(&self, question: &[u8], from: IpAddr, over: Over) -> Option<Vec<u8>> {
        let services = self.services.look(&self.folder);
        let is_connection = over == Over::Connection;
        match services.answer(question, is_connection) {
            Answer::Here(answer) => Some(answer),
            Answer::Elsewhere => self.pass_on(question, from, over).await,
            Answer::Alias(name) => {
                let instead = directory::ask_instead(question, &name)?;
                let answer = match services.answer(&instead, is_connection) {
                    Answer::Here(answer) => answer,
                    Answer::Elsewhere => self.pass_on(&instead, from, over).await?,
                    // Names that stand for each other in turn mean nothing.
                    Answer::Alias(_) => return None,
                };
                directory::under_alias(question, &name, &answer)
            }
        }
    }

    /// Asks one resolver after the other.
    async fn pass_on(&self, question: &[u8], from: IpAddr, over: Over) -> Option<Vec<u8>> {
        let of_host = fs::read_to_string(OF_HOST).unwrap_or_default();
        for resolver in resolvers(&of_host) {
            let asked = async {
                match over {
                    Over::Datagrams => ask(resolver, question).await,
                    Over::Connection => ask_connected(resolver, question).await,
                }
            };
            if let Ok(Ok(answer)) = tokio::time::timeout(ANSWER_MAX, asked).await {
                // What it does not come to reach is refused: the safe side.
                let _ = hosts::learn(&self.folder, &self.table, from, &answer, &domains(&of_host))
                    .await;
                return Some(answer);
            }
        }
        None
    }

    /// Answers one question after the other.
    async fn converse(&self, mut connection: net::TcpStream, from: IpAddr) -> io::Result<()> {
        loop {
            let question = tokio::time::timeout(SILENCE_MAX, receive(&mut connection)).await??;
            let Some(answer) = self.answer(&question, from, Over::Connection).await else {
                return Ok(());
            };
            send(&mut connection, &answer).await?;
        }
    }
}

/// Whether the host's resolver knows the name, by itself or below a domain of the host; none when it does not answer.
pub(super) async fn is_known(name: &str) -> Option<bool> {
    let of_host = fs::read_to_string(OF_HOST).unwrap_or_default();
    let resolver = *resolvers(&of_host).first()?;
    let longer = domains(&of_host).into_iter().map(|domain| format!("{name}.{domain}"));
    for name in std::iter::once(name.to_owned()).chain(longer) {
        let mut packet = Packet::new_query(1);
        packet.set_flags(PacketFlag::RECURSION_DESIRED);
        let name = Name::new(&name).ok()?;
        packet.questions.push(Question::new(name, TYPE::A.into(), CLASS::IN.into(), false));
        let question = packet.build_bytes_vec().ok()?;
        let answer = tokio::time::timeout(ANSWER_MAX, ask(resolver, &question)).await.ok()?.ok()?;
        if Packet::parse(&answer).ok()?.rcode() != RCODE::NameError {
            return Some(true);
        }
    }
    Some(false)
}

async fn ask(resolver: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let any = if resolver.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = net::UdpSocket::bind(any).await?;
    socket.connect(resolver).await?;
    socket.send(question).await?;
    let mut answer = vec![0; MESSAGE_BYTES_MAX];
    let length = socket.recv(&mut answer).await?;
    answer.truncate(length);
    Ok(answer)
}

async fn ask_connected(resolver: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let mut connection = net::TcpStream::connect(resolver).await?;
    send(&mut connection, question).await?;
    receive(&mut connection).await
}

/// A message on a connection has its length before it.
async fn receive(connection: &mut net::TcpStream) -> io::Result<Vec<u8>> {
    let length = connection.read_u16().await?;
    let mut message = vec![0; usize::from(length)];
    connection.read_exact(&mut message).await?;
    Ok(message)
}

async fn send(connection: &mut net::TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    connection.write_all(&[&length.to_be_bytes(), message].concat()).await
}

/// Whom the host asks, in its order.
fn resolvers(text: &str) -> Vec<SocketAddr> {
    let named = text.lines().filter_map(|line| {
        let address = line.trim().strip_prefix("nameserver")?.trim();
        // Of an address of one link only, its name is beside it: those are for the host alone.
        Some(SocketAddr::new(address.parse().ok()?, PORT))
    });
    let named: Vec<SocketAddr> = named.collect();
    match named.is_empty() {
        // As resolvers take it.
        true => vec![SocketAddr::new(IpAddr::from(Ipv4Addr::LOCALHOST), PORT)],
        false => named,
    }
}

/// Below which the host looks for short names.
fn domains(text: &str) -> Vec<String> {
    let lists = text.lines().filter_map(|line| line.trim().strip_prefix("search "));
    let domains = lists.flat_map(str::split_ascii_whitespace);
    domains.map(|domain| domain.trim_end_matches('.').to_ascii_lowercase()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hosts_resolvers_are_asked_in_their_order() {
        let asked = |text: &str| {
            resolvers(text).iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            asked("search x\nnameserver 127.0.0.53\nnameserver ::1\n"),
            "127.0.0.53:53 [::1]:53"
        );
        assert_eq!(asked("# nameserver 1.1.1.1\nnameserver fe80::1%eth0\n"), "127.0.0.1:53");
    }
}
