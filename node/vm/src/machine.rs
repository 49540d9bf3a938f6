//! A VM across successive QEMU processes, and the connection to its agent. Every wait has a
//! timeout, and every error includes the console's last lines.

use std::{
    fs::{self, File},
    future::pending,
    io::{self, Read},
    os::unix::net::UnixStream,
    pin::Pin,
    process::ExitStatus,
    sync::Arc,
    time::Duration,
};

use boss_base::clock::{Clock, SystemClock};
use boss_guest::{
    client,
    mux::{self, Mux},
    protocol::machine::{Action, Request, Response, SeedAndClock},
};

use crate::{
    cache,
    hardware::{Host, SavedGuest, Shape},
    qemu::{self, Devices, Qemu, Start},
    tail::Tail,
};

/// The multiple of the normal timeout that a save gets, since it copies all of the guest's memory.
const SAVE_TIMEOUT_FACTOR: u32 = 10;

/// A virtual machine.
pub(crate) struct Machine {
    host: Host,
    shape: Shape,
    timeout: Duration,
    devices: Devices,
    tail: Arc<Tail>,
    /// `None` while the VM is suspended.
    qemu: Option<Qemu>,
    /// Holds the cache entry, because every QEMU process of this VM opens the kernel.
    _boot: File,
}

impl Machine {
    /// Creates a VM without starting QEMU. `tail` reads the output to which `devices` write their
    /// errors.
    pub(crate) fn new(
        host: &Host,
        shape: Shape,
        timeout: Duration,
        devices: Devices,
        tail: Arc<Tail>,
    ) -> io::Result<Self> {
        let _boot = cache::lock_shared(&host.boot)?;
        Ok(Self { host: host.clone(), shape, timeout, devices, tail, qemu: None, _boot })
    }

    pub(crate) async fn start(&mut self, start: Start<'_>) -> io::Result<()> {
        match self.start_qemu(start).await {
            // This QEMU opens its memory file in a way that the seccomp filter does not recognize.
            Err(error) if error.to_string().contains("can't open backing store /memory") => {
                self.devices.discards_pages = false;
                self.start_qemu(start).await
            }
            result => result,
        }
    }

    async fn start_qemu(&mut self, start: Start<'_>) -> io::Result<()> {
        let mut qemu = Qemu::spawn(&self.host, self.shape, &self.devices, start)?;
        let guard = self.guard_for(Some(&qemu));
        guard.run("QEMU did not start", qemu.initialize(start)).await?;
        self.qemu = Some(qemu);
        Ok(())
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.qemu.is_none()
    }

    /// Returns a guard for work that depends on the current QEMU process.
    pub(crate) fn guard(&self) -> Guard {
        self.guard_for(self.qemu.as_ref())
    }

    fn guard_for(&self, qemu: Option<&Qemu>) -> Guard {
        let exited: ExitFuture = match qemu {
            Some(qemu) => Box::pin(qemu.process.exited()),
            None => Box::pin(pending()),
        };
        Guard { exited, timeout: self.timeout, tail: Arc::clone(&self.tail) }
    }

    /// Runs a QMP command without arguments.
    pub(crate) async fn call(&mut self, command: &str) -> io::Result<()> {
        let guard = self.guard();
        guard.run("QEMU failed", running_qemu(&mut self.qemu)?.call(command)).await
    }

    /// Saves a VM that was started with its memory in `saved`, and stops it.
    pub(crate) async fn save_in_place(&mut self, saved: &SavedGuest) -> io::Result<()> {
        let guard = self.guard_for(None);
        let qemu = self.qemu.take().ok_or(io::ErrorKind::NotFound)?;
        guard.run("cannot save the guest", qemu.save(saved)).await
    }

    /// Stops the guest and saves it in new files; `cont` resumes it. QEMU cannot write private
    /// memory to a file that others can map, so the guest migrates to a second QEMU whose memory is
    /// that file. If the second one fails, the first is unaffected.
    pub(crate) async fn save(&mut self, saved: &SavedGuest) -> io::Result<()> {
        self.call("stop").await?;
        let (tail, output) = Tail::new()?;
        let (mut devices, _ports) = Devices::unconnected(&output, self.devices.has_agent)?;
        devices.kernel.clone_from(&self.devices.kernel);
        let (sending, receiving) = UnixStream::pair()?;
        let start = Start::ReceiveInto(saved, &receiving);
        let mut receiver = Qemu::spawn(&self.host, self.shape, &devices, start)?;
        let timeout = self.timeout * SAVE_TIMEOUT_FACTOR;
        let guard = Guard { exited: Box::pin(receiver.process.exited()), timeout, tail };
        let source = running_qemu(&mut self.qemu)?;
        let migration =
            async { tokio::try_join!(receiver.initialize(start), source.send(sending)) };
        let problem = "cannot save the guest (the disk may be full)";
        let result = match guard.run(problem, migration).await {
            Ok(_) => self.guard().run(problem, receiver.save(saved)).await,
            Err(error) => {
                receiver.process.kill().await;
                drop(receiving);
                let _ = self.call("migrate_cancel").await;
                Err(error)
            }
        };
        if result.is_err() {
            let _ = (fs::remove_file(&saved.memory), fs::remove_file(&saved.devices));
        }
        result
    }

    /// Kills QEMU immediately.
    pub(crate) async fn kill(&mut self) {
        if let Some(qemu) = self.qemu.take() {
            qemu.process.kill().await;
        }
    }
}

fn running_qemu(qemu: &mut Option<Qemu>) -> io::Result<&mut Qemu> {
    qemu.as_mut().ok_or_else(|| io::Error::other("the virtual machine is suspended"))
}

type ExitFuture = Pin<Box<dyn Future<Output = ExitStatus>>>;

/// Guards an operation with a timeout and against the exit of QEMU.
pub(crate) struct Guard {
    pub(crate) exited: ExitFuture,
    pub(crate) timeout: Duration,
    pub(crate) tail: Arc<Tail>,
}

impl Guard {
    /// Runs `work`. Fails with `problem` if it fails, if it times out, or if QEMU exits. The
    /// error of a timeout has the kind `TimedOut`.
    pub(crate) async fn run<T>(
        self,
        problem: &str,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let (cause, is_timeout) = tokio::select! {
            biased;
            outcome = tokio::time::timeout(self.timeout, work) => match outcome {
                Ok(Ok(result)) => return Ok(result),
                Ok(Err(error)) => (error.to_string(), error.kind() == io::ErrorKind::TimedOut),
                Err(_) => (format!("no answer within {} s", self.timeout.as_secs()), true),
            },
            status = self.exited => (describe_exit(status), false),
        };
        let error = self.tail.error_with_console(&format!("{problem}: {cause}"));
        Err(if is_timeout { io::Error::new(io::ErrorKind::TimedOut, error) } else { error })
    }
}

/// Returns a new random seed and the current time.
pub(crate) fn seed_and_clock() -> io::Result<SeedAndClock> {
    let mut seed = vec![0; 32];
    File::open("/dev/urandom")?.read_exact(&mut seed)?;
    Ok(SeedAndClock { seed, unix_millis: SystemClock.unix_millis() })
}

/// Describes why QEMU exited.
pub(crate) fn describe_exit(status: ExitStatus) -> String {
    if status.success() {
        "the guest powered off or rebooted".to_owned()
    } else {
        format!("QEMU exited ({status})")
    }
}

/// The connection to the guest agent. Data moves only while a method is being polled, which keeps
/// bytes from reaching a QEMU that is being saved.
pub(crate) struct Agent {
    pub(crate) mux: Mux,
    driver: Pin<Box<dyn Future<Output = io::Error>>>,
    /// The error that stopped the driver.
    failure: Option<String>,
}

impl Agent {
    pub(crate) async fn connect(machine: &Machine, port: UnixStream) -> io::Result<Self> {
        let connecting = mux::connect(qemu::into_async(port)?);
        let (mux, driver) = machine.guard().run("the guest did not boot", connecting).await?;
        Ok(Self { mux, driver: Box::pin(driver), failure: None })
    }

    /// Drives all streams until the guest violates the protocol.
    pub(crate) async fn drive(&mut self) -> io::Error {
        if self.failure.is_none() {
            self.failure = Some(self.driver.as_mut().await.to_string());
        }
        io::Error::other(self.failure.clone().unwrap_or_default())
    }

    pub(crate) async fn request(&mut self, action: Option<Action>) -> io::Result<Response> {
        let call = client::machine(self.mux.open()?, Request { action });
        tokio::select! {
            response = call => response.map_err(io::Error::other),
            error = self.drive() => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_work_that_hangs_fails_with_a_timeout() {
        let (tail, _console) = Tail::new().unwrap();
        let guard = || Guard {
            exited: Box::pin(pending::<ExitStatus>()),
            timeout: Duration::from_millis(1),
            tail: Arc::clone(&tail),
        };
        let hung = guard().run("no boot", pending::<io::Result<()>>()).await;
        assert_eq!(hung.unwrap_err().kind(), io::ErrorKind::TimedOut);
        let failure = async { Err::<(), _>(io::Error::other("no answer within 8 s")) };
        let failed = guard().run("no boot", failure).await;
        assert_eq!(failed.unwrap_err().kind(), io::ErrorKind::Other);
    }
}
