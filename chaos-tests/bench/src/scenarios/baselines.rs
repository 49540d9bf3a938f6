//! Runs the installed runc and Docker as baselines, with private directories and a private socket.
//! A container counts as started when it prints its first byte.

use std::{
    fs,
    io::{self, Read, Seek},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use boss_chaos_tests::{
    cluster::WAIT_TIMEOUT,
    net::NetNamespace,
    proc,
    process::{Exit, Process},
    wait,
};
use bossctl_bootstrap::dev::shell_image;
use nix::sys::signal::Signal;
use serde_json::json;
use tokio::time::Instant;

/// The timeout of one command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);

/// An OCI bundle that `runc run` can start repeatedly.
pub(super) struct Runc {
    dir: PathBuf,
}

impl Runc {
    pub(super) async fn prepare(dir: &Path) -> Result<Self, String> {
        let bundle = async {
            let root = dir.join("rootfs");
            fs::create_dir_all(&root)?;
            unpack(&shell_image::build()?, &dir.join("image"), &root).await?;
            run_checked(Command::new("runc").arg("spec").current_dir(dir)).await?;
            let path = dir.join("config.json");
            let mut config: serde_json::Value = serde_json::from_slice(&fs::read(&path)?)?;
            config["process"]["terminal"] = json!(false);
            config["process"]["args"] = json!(["echo", "started"]);
            fs::write(path, config.to_string())
        };
        let prepared = bundle.await;
        prepared
            .map_err(|error: io::Error| format!("runc is unavailable for comparison: {error}"))?;
        Ok(Self { dir: dir.to_owned() })
    }

    pub(super) async fn run(&self, name: &str) -> Result<Duration, String> {
        let mut command = Command::new("runc");
        command.arg("--root").arg(self.dir.join("state")).args(["run", name]);
        command.current_dir(&self.dir);
        time_to_first_output(command).await
    }
}

/// Extracts the only layer of an image archive into `root`.
async fn unpack(archive: &[u8], dir: &Path, root: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let path = dir.join("image.tar");
    fs::write(&path, archive)?;
    run_checked(Command::new("tar").arg("-xf").arg(&path).arg("-C").arg(dir)).await?;
    let layer = dir.join("layer.tar");
    run_checked(Command::new("tar").arg("-xf").arg(layer).arg("-C").arg(root)).await
}

/// Runs a command and discards its output unless it fails.
pub(super) async fn run_checked(command: &mut Command) -> io::Result<()> {
    run_with_output(command).await.map(drop)
}

/// Runs a command and returns its combined output. A non-zero exit is an error.
pub(super) async fn run_with_output(command: &mut Command) -> io::Result<String> {
    let mut output_file = tempfile::tempfile()?;
    command.stdin(Stdio::null()).stdout(output_file.try_clone()?).stderr(output_file.try_clone()?);
    let exit = Process::spawn(command)?.wait(COMMAND_TIMEOUT).await.map_err(io::Error::other)?;
    output_file.rewind()?;
    let output = io::read_to_string(output_file)?;
    match exit {
        Exit::Code(0) => Ok(output),
        other => Err(io::Error::other(format!("{command:?} ended with {other:?}: {output}"))),
    }
}

/// A private Docker daemon that is stopped on drop.
pub(super) struct Docker {
    daemon: Process,
    pub(super) socket: String,
    dir: PathBuf,
}

impl Docker {
    /// Starts the daemon. In its own network namespace it has the usual bridge and firewall rules;
    /// otherwise it leaves the machine's network untouched.
    pub(super) async fn start(dir: &Path, host: Option<NetNamespace>) -> Result<Self, String> {
        let unavailable = |error: io::Error| {
            format!(
                "Docker is unavailable for comparison: {error}; on Debian: apt-get install docker.io"
            )
        };
        fs::create_dir_all(dir).map_err(unavailable)?;
        let log = fs::File::create(dir.join("log")).map_err(unavailable)?;
        let socket = format!("unix://{}", dir.join("s").display());
        let path_in_dir = |name: &str| dir.join(name).display().to_string();
        let program = Path::new("dockerd");
        let mut command =
            host.as_ref().map_or_else(|| Command::new(program), |host| host.command(program));
        command.args([
            "--host",
            &socket,
            "--data-root",
            &path_in_dir("data"),
            "--exec-root",
            &path_in_dir("exec"),
        ]);
        command.args(["--pidfile", &path_in_dir("pid")]);
        if host.is_none() {
            command.args(["--bridge", "none", "--iptables=false"]);
        }
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let daemon = Process::spawn(&mut command).map_err(unavailable)?;
        let docker = Self { daemon, socket, dir: dir.to_owned() };
        wait::until("docker responds", WAIT_TIMEOUT, async || docker.call(&["version"]).await)
            .await
            .map_err(|error| error.to_string())?;
        let archive = dir.join("image.tar");
        let image = shell_image::build().map_err(unavailable)?;
        fs::write(&archive, image).map_err(unavailable)?;
        docker.call(&["load", "--input", &archive.display().to_string()]).await?;
        Ok(docker)
    }

    /// Measures one container start. `network` is `none` or `bridge`.
    pub(super) async fn run(&self, network: &str) -> Result<Duration, String> {
        let mut command = self.command(&["run", "--rm", "--network", network]);
        command.args([shell_image::NAME, "echo", "started"]);
        time_to_first_output(command).await
    }

    /// Starts a detached container that keeps running.
    pub(super) async fn run_detached(&self, name: &str) -> Result<(), String> {
        let args = ["run", "--detach", "--network", "none", "--name", name];
        self.call(&[&args[..], &[shell_image::NAME, "sleep", "3600"]].concat()).await
    }

    /// The pids of the containerd shims. They are reparented, so they are found by the daemon's
    /// directory in their arguments.
    pub(super) fn shims(&self) -> Vec<i32> {
        let dir = self.dir.display().to_string();
        let is_shim = |pid: &i32| {
            let command = proc::command_line(*pid);
            command.contains("containerd-shim") && command.contains(&dir)
        };
        proc::all().into_iter().map(|stat| stat.id.pid).filter(is_shim).collect()
    }

    /// Runs a Docker CLI command to completion.
    pub(super) async fn call(&self, args: &[&str]) -> Result<(), String> {
        run_checked(&mut self.command(args)).await.map_err(|error| error.to_string())
    }

    /// The pids of the daemon and its descendants, including containerd.
    pub(super) fn pids(&self) -> Vec<i32> {
        let daemon_pid = self.daemon.id().pid;
        let descendants = proc::descendants(&[daemon_pid]);
        std::iter::once(daemon_pid).chain(descendants.into_iter().map(|stat| stat.id.pid)).collect()
    }

    /// Builds a Docker CLI command.
    pub(super) fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new("docker");
        command.args(["--host", &self.socket]).args(args).stdin(Stdio::null());
        command
    }
}

impl Drop for Docker {
    fn drop(&mut self) {
        self.daemon.signal(Signal::SIGTERM);
        let _ = self.daemon.wait_blocking();
    }
}

/// Measures the time from starting a command to its first byte of output.
async fn time_to_first_output(mut command: Command) -> Result<Duration, String> {
    let (mut reader, writer) = io::pipe().map_err(|error| error.to_string())?;
    let mut errors = tempfile::tempfile().map_err(|error| error.to_string())?;
    let copy = errors.try_clone().map_err(|error| error.to_string())?;
    command.stdin(Stdio::null()).stdout(writer).stderr(copy);
    let start = Instant::now();
    let process = Process::spawn(&mut command).map_err(|error| error.to_string())?;
    // The command holds the write end, which would keep the pipe open.
    drop(command);
    let first_read = boss_base::tasks::spawn_blocking(move || reader.read(&mut [0; 1]));
    let count = first_read.await.map_err(|error| error.to_string())?;
    let elapsed = start.elapsed();
    process.wait(COMMAND_TIMEOUT).await.map_err(|error| error.to_string())?;
    if matches!(count, Ok(1)) {
        return Ok(elapsed);
    }
    let mut stderr_text = String::new();
    // Report the failure even if stderr cannot be read.
    let _ = errors.rewind().and_then(|()| errors.read_to_string(&mut stderr_text));
    Err(format!("the container printed nothing: {}", stderr_text.trim()))
}
