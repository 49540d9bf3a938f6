//! The guest agent. Once the image is its root, it runs the main process and commands, connects to
//! ports, and performs file operations.

mod child;
mod files;
mod handover;
mod history;
mod machine;
mod port;
mod reaper;
mod spawn;
mod users;

use std::{
    fs::{self, File},
    io,
    net::SocketAddr,
    os::fd::AsFd,
    path::Path,
    sync::{Arc, PoisonError},
};

use boss_base::archive::{Place, Totals};
use bytes::Bytes;
use tokio::{
    net::{TcpSocket, TcpStream},
    sync::{Mutex, watch},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

pub use self::machine::{MODPROBE, modprobe};
use self::{
    child::{AttachEnd, Child, Signaller, Target},
    handover::Handovers,
    machine::CGROUP,
    port::Port,
    reaper::Reaper,
};
use crate::{
    listener::{self, Listener},
    mux,
    process::Io,
    protocol::{self, Exec, Exit, Failure, FailureKind, Usage, machine::Action},
    server::{self, Backend, ByteStream, Connection, Started},
};

/// Runs the agent as the init of a VM. Returns only on a fatal error.
#[must_use]
pub fn run_as_init() -> io::Error {
    retain_heap();
    block_on(async { Ok(serve(Port::open(&machine::init()?)?).await) })
}

/// Serves the protocol on stdin and stdout, which must be pipes or sockets, until they close.
#[must_use]
pub fn run_on_stdio() -> io::Error {
    block_on(async {
        let input = child::receiver(io::stdin().as_fd().try_clone_to_owned()?)?;
        let output = child::sender(io::stdout().as_fd().try_clone_to_owned()?)?;
        // Programs that log to /proc/1/fd/1 must not write into the protocol.
        let null = File::options().read(true).write(true).open("/dev/null")?;
        nix::unistd::dup2_stdin(&null)?;
        nix::unistd::dup2_stdout(&null)?;
        nix::unistd::dup2_stderr(&null)?;
        Ok(serve(tokio::io::join(input, output)).await)
    })
}

/// Stops glibc from returning each call's buffers to the kernel, which would make the next call
/// fault them in again.
#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "no dependency wraps mallopt(3)")]
fn retain_heap() {
    const RETAINED_BYTES: i32 = 2 << 20;
    for parameter in [nix::libc::M_TRIM_THRESHOLD, nix::libc::M_MMAP_THRESHOLD] {
        // SAFETY: both arguments are plain integers.
        unsafe { nix::libc::mallopt(parameter, RETAINED_BYTES) };
    }
}

#[cfg(not(target_env = "gnu"))]
fn retain_heap() {}

fn block_on(agent: impl Future<Output = io::Result<io::Error>>) -> io::Error {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = reaper::block_signal().and_then(|()| builder.enable_all().build());
    runtime.and_then(|runtime| runtime.block_on(agent)).unwrap_or_else(|error| error)
}

/// Serves the host on `port` until it closes, and reaps every child of this process. The runtime
/// must be single-threaded, so that no child is reaped between its spawn and its registration.
async fn serve(port: impl ByteStream) -> io::Error {
    let agent = Arc::new(Agent::default());
    let mut calls = JoinSet::new();
    let listening = mux::listen(port, |stream, host_replaced| {
        let call = Call { agent: Arc::clone(&agent), host_replaced };
        calls.spawn(async move { server::serve_call(stream, &call).await });
        while calls.try_join_next().is_some() {}
    });
    tokio::select! {
        biased;
        Err(error) = agent.reaper.run() => error,
        error = listening => error,
    }
}

#[derive(Default)]
struct Agent {
    reaper: Reaper,
    /// The main process. The call that is attached to it holds the lock.
    main: Mutex<Option<Child>>,
    /// The main process's exec request, and a handle to signal it.
    started: std::sync::Mutex<Option<(Exec, Signaller)>>,
    /// Commands that keep running without a caller.
    released: Mutex<JoinSet<()>>,
    handovers: Handovers,
    /// True while the VM is being saved.
    is_frozen: watch::Sender<bool>,
}

struct Call {
    agent: Arc<Agent>,
    /// Cancelled when the VM is restored under a new host. The stream then closes although the
    /// caller did not hang up.
    host_replaced: CancellationToken,
}

impl Agent {
    fn started(&self) -> Result<(Exec, Signaller), Failure> {
        let not_started = || Failure::new(FailureKind::NotRunning, "the container has not started");
        self.started.lock().unwrap_or_else(PoisonError::into_inner).clone().ok_or_else(not_started)
    }

    /// Fills in the settings that a command inherits from the main process.
    fn inherit_from_main(&self, command: Exec) -> Result<Exec, Failure> {
        let main = self.started()?.0;
        let or_inherited =
            |value: String, inherited: String| if value.is_empty() { inherited } else { value };
        Ok(Exec {
            argv: command.argv,
            env: [main.env, command.env].concat(),
            working_dir: or_inherited(command.working_dir, main.working_dir),
            user: or_inherited(command.user, main.user),
            terminal: command.terminal,
            has_input: command.has_input,
            background: command.background,
            ..main
        })
    }

    async fn release(&self, child: Child) {
        let mut released = self.released.lock().await;
        while released.try_join_next().is_some() {}
        released.spawn(child.discard_output());
    }
}

impl Call {
    /// Waits until the VM is thawed. A process started earlier would not be frozen, and would run
    /// in every fork before the fork gets its own random seed.
    async fn wait_until_thawed(&self) -> Result<(), Failure> {
        let _ = self.agent.is_frozen.subscribe().wait_for(|is_frozen| !is_frozen).await;
        if self.host_replaced.is_cancelled() {
            Err(Failure::new(
                FailureKind::Lost,
                "the request was sent to the VM that this one was forked from",
            ))
        } else {
            Ok(())
        }
    }
}

impl Backend for Call {
    async fn exec(&self, mut exec: Exec, io: Io, started: Started) -> Exit {
        if let Err(failure) = self.wait_until_thawed().await {
            return Exit::Failed(failure);
        }
        let agent = &self.agent;
        let is_background = exec.background;
        let is_ssh_session = crate::is_ssh_session(&exec.env);
        let resume = exec.resume.take();
        let id = resume.as_ref().map_or(&exec.command_id, |resume| &resume.id).clone();
        let child = if exec.argv.is_empty() && !id.is_empty() {
            agent.handovers.take(&id).await
        } else {
            agent.inherit_from_main(exec).and_then(|exec| Child::spawn(&exec, &agent.reaper))
        };
        let mut child = match child {
            Ok(child) => child,
            Err(failure) => return Exit::Failed(failure),
        };
        if let Some(Err(failure)) = resume.as_ref().map(|offsets| child.history.seek(offsets)) {
            child.hang_up().await;
            return Exit::Failed(failure);
        }
        let handover = (!id.is_empty()).then(|| agent.handovers.register(id.clone()));
        started.report(child.pid()).await;
        let end =
            if is_background { AttachEnd::Detached } else { child.attach(io, Target::Group).await };
        if let Some(handover) = handover.filter(|_| self.host_replaced.is_cancelled()) {
            let Some(unclaimed) = handover.offer(child).await else { return Exit::Code(0) };
            child = unclaimed;
        }
        let exit = match end {
            AttachEnd::Exited(exit) if resume.is_some() => {
                agent.handovers.keep_finished(id, child.take_finished());
                exit
            }
            AttachEnd::Exited(exit) => exit,
            AttachEnd::HungUp if is_ssh_session && !self.host_replaced.is_cancelled() => {
                child.signaller().send(nix::libc::SIGHUP, Target::Group);
                Exit::Signal(nix::libc::SIGHUP)
            }
            AttachEnd::HungUp if !self.host_replaced.is_cancelled() => {
                return child.hang_up().await;
            }
            AttachEnd::HungUp | AttachEnd::Detached => Exit::Code(0),
        };
        // Background processes that it started may still hold its output open.
        agent.release(child).await;
        exit
    }

    async fn main(&self, exec: Exec, io: Io, started: Started) -> Exit {
        if let Err(failure) = self.wait_until_thawed().await {
            return Exit::Failed(failure);
        }
        let mut main = self.agent.main.lock().await;
        let child = match &mut *main {
            Some(child) => child,
            none @ None => {
                // Create the working directory, as container runtimes do. If this fails, the spawn
                // fails too.
                if !Path::new(&exec.working_dir).is_dir() {
                    let _ = fs::create_dir_all(&exec.working_dir);
                }
                match Child::spawn_main(&exec, &self.agent.reaper) {
                    Ok(child) => none.insert(child),
                    Err(failure) => return Exit::Failed(failure),
                }
            }
        };
        // Update this on every attach, so that commands in a fork get the fork's variables and
        // user.
        *self.agent.started.lock().unwrap_or_else(PoisonError::into_inner) =
            Some((exec, child.signaller()));
        started.report(child.pid()).await;
        match child.attach(io, Target::Process).await {
            AttachEnd::Exited(exit) => {
                machine::export_layer().await;
                exit
            }
            AttachEnd::HungUp | AttachEnd::Detached => {
                Exit::Failed(Failure::new(FailureKind::Lost, "the main process is still running"))
            }
        }
    }

    async fn signal(&self, number: i32) -> Result<(), Failure> {
        self.agent.started()?.1.send(number, Target::Process);
        Ok(())
    }

    async fn dial(&self, address: SocketAddr) -> Result<Connection, Failure> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(stream))
    }

    async fn listen(&self, port: u16) -> Result<Listener, Failure> {
        Ok(listener::bind(TcpSocket::new_v4()?, port)?)
    }

    async fn pack(&self, path: String, io: Io) -> Result<Totals, Failure> {
        files::pack(&self.agent.inherit_from_main(Exec::default())?, path, io.output).await
    }

    async fn unpack(&self, path: String, place: Place, io: Io) -> Result<Totals, Failure> {
        files::unpack(&self.agent.inherit_from_main(Exec::default())?, path, place, io.input).await
    }

    async fn files(&self, request: Bytes) -> Result<Connection, Failure> {
        let user = boss_files::Start::parse(&request)?.user;
        files::open(&self.agent.inherit_from_main(Exec { user, ..Exec::default() })?, request).await
    }

    async fn machine(
        &self,
        request: protocol::machine::Request,
    ) -> Result<protocol::machine::Response, Failure> {
        let is_thawing = matches!(request.action, Some(Action::Thaw(_) | Action::Configure(_)));
        if matches!(request.action, Some(Action::Freeze(()))) {
            self.agent.is_frozen.send_replace(true);
        }
        // During boot or thaw no other call can make progress, and spawning a thread would cost
        // more than the request.
        let result = if is_thawing || matches!(request.action, None | Some(Action::LoadDrivers(())))
        {
            Ok(machine::handle(request))
        } else {
            boss_base::tasks::spawn_blocking(|| machine::handle(request)).await
        };
        if is_thawing {
            self.agent.is_frozen.send_replace(false);
        }
        Ok(result.map_err(io::Error::other)??)
    }

    async fn usage(&self) -> Result<Usage, Failure> {
        let read = || {
            let current = fs::read_to_string(format!("{CGROUP}/memory.current")).ok()?;
            let reclaimable = counter(&format!("{CGROUP}/memory.stat"), "inactive_file")?;
            Some(Usage {
                cpu_micros: counter(&format!("{CGROUP}/cpu.stat"), "usage_usec")?,
                memory_bytes: current.trim().parse::<u64>().ok()?.saturating_sub(reclaimable),
                totals: None,
            })
        };
        read().ok_or_else(|| Failure::unsupported("usage"))
    }
}

/// Reads a counter from a kernel file that has a name and a number on each line.
fn counter(path: &str, name: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}
