//! Runs `boss-wasm` on the node to download and compile modules. It drops root privileges by
//! itself.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    sync::LazyLock,
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    process::Command,
};

use super::source::Download;

/// The size limit of a module before compilation.
pub(super) const MODULE_BYTES_MAX: u64 = 256 * 1024 * 1024;
const COMPILED_BYTES_MAX: u64 = 4 * MODULE_BYTES_MAX;
const MESSAGE_BYTES_MAX: u64 = 2_048;
const RUN_TIMEOUT: Duration = Duration::from_secs(300);

/// The CPU's feature flags. They are part of the cache key, because compiled code uses all features
/// and a state directory may move to another machine.
static CPU: LazyLock<String> = LazyLock::new(|| {
    let info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let features =
        info.lines().find(|line| line.starts_with("flags") || line.starts_with("Features"));
    features.unwrap_or_default().to_owned()
});

/// The reason why a module could not be compiled or downloaded.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The error message of `boss-wasm`.
    #[error("{0}")]
    Reported(String),
    #[error("boss-wasm ended with {0}")]
    Exited(ExitStatus),
    #[error("the module is larger than {} MiB", .0 >> 20)]
    TooLarge(u64),
    #[error("boss-wasm timed out after {} s", RUN_TIMEOUT.as_secs())]
    TimedOut,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The `boss-wasm` binary.
pub(super) struct Tool {
    pub(super) program: PathBuf,
    /// Changes whenever the compiled output for a module may change.
    pub(super) identity: String,
}

impl Tool {
    pub(super) fn new(program: &Path) -> io::Result<Self> {
        let file = fs::metadata(program)?;
        let identity = format!("{} {}.{} {}", file.len(), file.mtime(), file.mtime_nsec(), *CPU);
        Ok(Self { program: program.to_owned(), identity })
    }

    pub(super) async fn compile(&self, module: &[u8]) -> Result<Vec<u8>, Failure> {
        run(Command::new(&self.program).arg("compile"), module, COMPILED_BYTES_MAX).await
    }

    /// Downloads a module, without checking its digest. `dir` is the sandbox's directory.
    pub(super) async fn download(
        &self,
        download: &Download<'_>,
        dir: &Path,
    ) -> Result<Vec<u8>, Failure> {
        let mut command = Command::new(&self.program);
        command.args(["fetch", download.url]);
        match &download.resources.network {
            Some(network) => {
                let root = dir.join("download");
                write_etc_files(download, &root)?;
                command.arg(root).arg(&network.namespace)
            }
            None => command.args(["", ""]),
        };
        run(&mut command, &[], MODULE_BYTES_MAX).await
    }
}

fn write_etc_files(download: &Download<'_>, root: &Path) -> io::Result<()> {
    let etc = root.join("etc");
    let make_readable = |path: &Path| fs::set_permissions(path, fs::Permissions::from_mode(0o755));
    fs::create_dir_all(&etc)?;
    for file in &download.resources.etc_files {
        fs::write(etc.join(file.name), &file.content)?;
        make_readable(&etc.join(file.name))?;
    }
    make_readable(root).and_then(|()| make_readable(&etc))
}

async fn run(command: &mut Command, input: &[u8], bytes_max: u64) -> Result<Vec<u8>, Failure> {
    command.env_clear().stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let run = async {
        let mut child = command.kill_on_drop(true).spawn()?;
        if let Some(pid) = child.id() {
            // The child handles a tenant's module outside the pod's cgroup, so it must not inherit the
            // agent's protection from the OOM killer.
            let _ = fs::write(format!("/proc/{pid}/oom_score_adj"), "1000");
        }
        let mut stdin = child.stdin.take().expect("stdin is piped");
        // If the child stops reading, it reports the reason on stderr.
        let _ = stdin.write_all(input).await;
        drop(stdin);
        let stdout = read(child.stdout.take().expect("stdout is piped"), bytes_max + 1);
        let stderr = read(child.stderr.take().expect("stderr is piped"), MESSAGE_BYTES_MAX);
        let (output, message) = tokio::try_join!(stdout, stderr)?;
        let status = child.wait().await?;
        match String::from_utf8_lossy(&message).trim() {
            _ if output.len() as u64 > bytes_max => Err(Failure::TooLarge(bytes_max)),
            _ if status.success() => Ok(output),
            "" => Err(Failure::Exited(status)),
            message => Err(Failure::Reported(message.to_owned())),
        }
    };
    tokio::time::timeout(RUN_TIMEOUT, run).await.unwrap_or(Err(Failure::TimedOut))
}

/// Reads up to `bytes_max` bytes, then closes the pipe, which terminates the writer.
async fn read(reader: impl AsyncRead + Unpin, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    reader.take(bytes_max).read_to_end(&mut bytes).await?;
    Ok(bytes)
}
