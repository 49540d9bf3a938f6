//! Does what a probe or a hook says, in time. An error says what was done and what came of it.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    os::fd::{AsFd, OwnedFd},
    pin::pin,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use boss_base::tasks::Tasks;
use boss_sandbox::{
    control::{Program, Request},
    files::ExitKind,
    stdio::Plumbing,
};
use tokio::{
    io::AsyncReadExt,
    net::{TcpStream, unix::pipe},
};

use super::{
    Subject,
    action::{Action, Port},
    grpc, http,
    sockets::Sockets,
};
use crate::agent::{sandbox::Sandbox, streams::exec::end_of};

/// What is kept of a program's output, to say why it has failed.
const OUTPUT_BYTES_MAX: usize = 256;
/// What the program has left behind may still hold its output.
const DRAIN_MAX: Duration = Duration::from_millis(100);

/// Why a probe or a hook has not succeeded.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The container answered badly, or not at all.
    #[error("{0}")]
    Failed(String),
    /// The command could not be run, which says nothing of the container: as with the kubelet, a probe counts it neither way.
    #[error("{0}")]
    NotRun(String),
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self::Failed(why)
    }
}

/// Asks containers. Clones share what it takes.
#[derive(Clone)]
pub(crate) struct Asker {
    sockets: Sockets,
}

impl Asker {
    /// One that works for as long as the tasks do.
    pub(crate) fn start(tasks: &Tasks) -> Self {
        Self { sockets: Sockets::start(tasks) }
    }

    /// What the container is to do before it ends, if it is to do anything.
    pub(crate) async fn before_stop(
        &self,
        subject: &Subject,
        checks: &super::Checks,
        within: Duration,
    ) -> Result<(), String> {
        match &checks.pre_stop {
            Some(hook) => self.act(hook, subject, within).await.map_err(|why| why.to_string()),
            None => Ok(()),
        }
    }

    pub(super) async fn act(
        &self,
        action: &Action,
        subject: &Subject,
        within: Duration,
    ) -> Result<(), Failure> {
        // Each of them is large, and every container with probes has a place for one.
        let acting = async {
            match action {
                Action::Run(command) => Box::pin(run(&subject.sandbox, command)).await,
                Action::Get(get) => {
                    let stream = self.connect(subject, &get.port).await?;
                    Ok(Box::pin(http::ask(stream, get, (&self.sockets, &subject.running))).await?)
                }
                Action::Connect(port) => Ok(self.connect(subject, port).await.map(drop)?),
                Action::Check(port, service) => {
                    let stream = self.connect(subject, port).await?;
                    Ok(Box::pin(grpc::ask(stream, service)).await?)
                }
                Action::Sleep(time) => {
                    tokio::time::sleep(*time).await;
                    Ok(())
                }
            }
        };
        let done = match tokio::time::timeout(within, acting).await {
            Ok(done) => done,
            Err(_) => Err(format!("no answer within {} s", within.as_secs()).into()),
        };
        done.map_err(|failure| match failure {
            Failure::Failed(why) => Failure::Failed(format!("{action}: {why}")),
            Failure::NotRun(why) => Failure::NotRun(format!("{action}: {why}")),
        })
    }

    /// To the first of its addresses that takes the connection.
    async fn connect(&self, subject: &Subject, port: &Port) -> Result<TcpStream, String> {
        let mut refusal = None;
        for address in addresses(subject, port).await? {
            match self.sockets.connect(&subject.running, address).await {
                Ok(stream) => return Ok(stream),
                Err(error) => drop(refusal.get_or_insert(error)),
            }
        }
        Err(refusal.map_or_else(|| "it has no address".to_owned(), |error| explain(&error)))
    }
}

async fn addresses(subject: &Subject, port: &Port) -> Result<Vec<SocketAddr>, String> {
    let at = |address: &IpAddr| SocketAddr::new(*address, port.number);
    if port.host.is_empty() {
        return Ok(subject.addresses.iter().map(at).collect());
    }
    if let Ok(address) = port.host.trim_matches(['[', ']']).parse() {
        return Ok(vec![at(&address)]);
    }
    let found = tokio::net::lookup_host((&*port.host, port.number)).await;
    Ok(found.map_err(|error| format!("the host is not known: {error}"))?.collect())
}

pub(super) fn explain(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "nothing listens there".to_owned(),
        _ => error.to_string(),
    }
}

/// Runs a program in the container, which is ended if nobody waits for it any more.
async fn run(sandbox: &Sandbox, command: &[String]) -> Result<(), Failure> {
    let failed = |error: io::Error| Failure::NotRun(error.to_string());
    let monitor = sandbox.connect().await.map_err(failed)?;
    let mut monitor =
        monitor.ok_or_else(|| Failure::NotRun("the container has ended".to_owned()))?;
    let (Plumbing { input, output, error_output }, theirs) = Plumbing::new(None).map_err(failed)?;
    drop(input);
    let mut words = command.iter().cloned();
    let program = Program {
        program: words.next().unwrap_or_default(),
        args: words.collect(),
        ..Program::default()
    };
    let descriptors: Vec<_> = theirs.iter().map(OwnedFd::as_fd).collect();
    monitor.send_with(&Request::Run(program), &descriptors).await.map_err(failed)?;
    drop(theirs);
    let said = Mutex::new(Vec::new());
    let how = {
        let errors = async {
            if let Some(errors) = error_output {
                keep(errors, &said).await;
            }
        };
        let mut reading = pin!(async { tokio::join!(keep(output, &said), errors) });
        let mut ended = pin!(end_of(&mut monitor));
        let mut has_read = false;
        let how = loop {
            tokio::select! {
                how = &mut ended => break how,
                _ = &mut reading, if !has_read => has_read = true,
            }
        };
        if !has_read {
            let _ = tokio::time::timeout(DRAIN_MAX, &mut reading).await;
        }
        how
    };
    let said = said.into_inner().unwrap_or_else(PoisonError::into_inner);
    let said = String::from_utf8_lossy(&said);
    let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
    let said = if said.is_empty() { said } else { format!(": {said}") };
    match how.map_err(|error| Failure::NotRun(error.to_string()))? {
        ExitKind::Code(0) => Ok(()),
        ExitKind::Code(code) => Err(format!("it ends with code {code}{said}").into()),
        ExitKind::Signal { number, .. } => {
            Err(format!("it is ended by signal {number}{said}").into())
        }
        ExitKind::NotStarted { message, .. } | ExitKind::Lost { message } => {
            Err(Failure::NotRun(message))
        }
    }
}

/// Reads all, and keeps the beginning.
async fn keep(mut from: pipe::Receiver, said: &Mutex<Vec<u8>>) {
    let mut buffer = [0; 4_096];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        let mut said = said.lock().unwrap_or_else(PoisonError::into_inner);
        let room = OUTPUT_BYTES_MAX.saturating_sub(said.len());
        said.extend_from_slice(&buffer[..length.min(room)]);
    }
}
