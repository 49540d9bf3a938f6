//! Runs the action of a probe or a hook in a container, within its timeout.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use boss_node_runtime::guest::{Connection, Guest, Io, Open, Outcome, Output, Spec, Start};
use futures_util::{StreamExt, future::BoxFuture, stream};
use tokio::sync::mpsc;

use super::{
    Checks, ProbeTarget,
    action::{Action, Port},
    error::{Error, Failure},
    grpc, http,
};

/// The amount of a command's output that is kept for the failure message.
const OUTPUT_BYTES_MAX: usize = 256;

/// Runs the container's preStop hook, if it has one.
pub fn pre_stop<'a>(
    target: &'a ProbeTarget,
    checks: &'a Checks,
    timeout: Duration,
) -> BoxFuture<'a, Result<(), Failure>> {
    Box::pin(async move {
        match &checks.pre_stop {
            Some(hook) => run(hook, target, timeout).await,
            None => Ok(()),
        }
    })
}

/// Runs an action. The error names the action and its result.
pub(super) async fn run(
    action: &Action,
    target: &ProbeTarget,
    timeout: Duration,
) -> Result<(), Failure> {
    // Box these large futures, or the probe task of every container would reserve space for them.
    let running = async {
        match action {
            Action::Exec(command) => exec(&*target.guest, command).await,
            Action::Get(get) => {
                let (stream, peer) = connect(target, &get.port).await?;
                Box::pin(http::check(stream, peer, get, &*target.guest)).await
            }
            Action::Connect(port) => connect(target, port).await.map(drop),
            Action::Grpc(port, service) => {
                let (stream, peer) = connect(target, port).await?;
                Box::pin(grpc::check(stream, peer, service)).await
            }
            Action::Sleep(time) => {
                tokio::time::sleep(*time).await;
                Ok(())
            }
        }
    };
    let result = tokio::time::timeout(timeout, running).await;
    result
        .unwrap_or(Err(Error::TimedOut(timeout)))
        .map_err(|cause| Failure { action: action.to_string(), cause })
}

/// Connects to the first address that accepts.
async fn connect(target: &ProbeTarget, port: &Port) -> Result<(Connection, SocketAddr), Error> {
    let mut first_error = None;
    for address in addresses(target, port).await? {
        match target.guest.dial(address).await {
            Ok(stream) => return Ok((stream, address)),
            Err(error) => drop(first_error.get_or_insert(error)),
        }
    }
    Err(first_error.map_or(Error::NoAddress, Error::Dial))
}

async fn addresses(target: &ProbeTarget, port: &Port) -> Result<Vec<SocketAddr>, Error> {
    let with_port = |address: &IpAddr| SocketAddr::new(*address, port.number);
    if port.host.is_empty() {
        return Ok(target.addresses.iter().map(with_port).collect());
    }
    if let Ok(address) = port.host.trim_matches(['[', ']']).parse() {
        return Ok(vec![with_port(&address)]);
    }
    let resolved = tokio::net::lookup_host((&*port.host, port.number)).await;
    Ok(resolved.map_err(Error::UnknownHost)?.collect())
}

/// Runs a command in the container. Dropping the future kills the command.
async fn exec(guest: &dyn Guest, argv: &[String]) -> Result<(), Error> {
    let (output, received) = mpsc::channel(1);
    let spec = Spec { args: argv.to_vec(), ..Spec::default() };
    let start = Some(Start { spec, is_internal: true, ..Start::default() });
    let request = Open { start, linger: Some(Duration::ZERO), ..Open::default() };
    let running = guest.open(request, Io { input: stream::empty().boxed(), output });
    let (outcome, text) = tokio::join!(running, summarize(received));
    match outcome.map_err(|error| Error::NotRun(error.to_string()))? {
        Outcome::Exited(0) => Ok(()),
        Outcome::Exited(code) => Err(Error::Exited { code, output: text }),
        Outcome::Signaled(number) => Err(Error::Signaled { number, output: text }),
        Outcome::NotStarted(_, message) | Outcome::Lost(message) => Err(Error::NotRun(message)),
        Outcome::Detached => Err(Error::NotRun("the command has no exit status".to_owned())),
    }
}

/// Reads all output, and returns its beginning on one line, after a colon.
async fn summarize(mut received: mpsc::Receiver<Output>) -> String {
    let mut prefix = Vec::new();
    while let Some(output) = received.recv().await {
        if let Output::Stdout(bytes) | Output::Stderr(bytes) = output {
            prefix.extend(bytes.iter().take(OUTPUT_BYTES_MAX - prefix.len()));
        }
    }
    let text = String::from_utf8_lossy(&prefix).split_whitespace().collect::<Vec<_>>().join(" ");
    if text.is_empty() { text } else { format!(": {text}") }
}
