//! Runs the operator's hook. A running hook outlives this program, so that a restart does not leave
//! a machine half created.

use std::{
    fs::File,
    io::{self, Write},
    os::unix::fs::FileExt,
    path::{self, Path},
};

use bossctl_args::AutoscaleNodes;
use bossctl_runtime::{Exit, Failure, terminal};
use rustix::{
    fs::Access,
    process::{Pid, Signal, kill_process_group},
};
use tokio::process::Command;

/// How much of the end of a failed hook's output is shown.
const OUTPUT_BYTES_MAX: usize = 4096;

/// Checks that the hook is an executable file.
pub(super) fn check(hook: &Path) -> Result<(), Failure> {
    if hook.is_file() && rustix::fs::access(hook, Access::EXEC_OK).is_ok() {
        return Ok(());
    }
    let problem = format!("{} is not an executable file", hook.display());
    Err(Failure::bad_input("--hook", problem).with_hint("give its path, and run chmod +x on it"))
}

/// Runs `HOOK VERB NODE`, with the join token, if any, on its standard input.
pub(super) async fn run(
    args: &AutoscaleNodes,
    verb: &str,
    node: &str,
    token: &str,
) -> Result<(), Failure> {
    let action = format!("the hook has failed to {verb} {node}");
    execute(args, verb, node, token)
        .await
        .map_err(|error| Failure::new(Exit::Failed, action, error))
}

async fn execute(args: &AutoscaleNodes, verb: &str, node: &str, token: &str) -> io::Result<()> {
    let (input, mut writer) = io::pipe()?;
    writer.write_all(token.as_bytes())?;
    drop(writer);
    // A daemon that the hook starts would keep a pipe open.
    let output = tempfile::tempfile()?;
    let mut child = Command::new(path::absolute(&args.hook)?)
        .args([verb, node])
        .env("BOSS_NODE_GROUP", &args.group)
        .stdin(input)
        .stdout(output.try_clone()?)
        .stderr(output.try_clone()?)
        .process_group(0)
        .spawn()?;
    let problem = match tokio::time::timeout(args.hook_timeout, child.wait()).await {
        Ok(Ok(status)) if status.success() => return Ok(()),
        Ok(status) => status?.to_string(),
        Err(_elapsed) => {
            if let Some(group) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
                kill_process_group(group, Signal::KILL)?;
            }
            format!("killed after {}", humantime::format_duration(args.hook_timeout))
        }
    };
    // The output may contain cloud credentials, so it stays out of the group's status.
    let text = tail(&output)?;
    let text = if token.is_empty() { text } else { text.replace(token, "[token]") };
    text.lines().for_each(|line| {
        terminal::note(&format!("{node}: {}", bossctl_runtime::output::clean(line)))
    });
    Err(io::Error::other(problem))
}

/// Returns the last whole lines of the file.
fn tail(file: &File) -> io::Result<String> {
    let mut bytes = vec![0; OUTPUT_BYTES_MAX];
    let offset = file.metadata()?.len().saturating_sub(OUTPUT_BYTES_MAX as u64);
    let length = file.read_at(&mut bytes, offset)?;
    let text = String::from_utf8_lossy(&bytes[..length]);
    Ok(text.split_inclusive('\n').skip(usize::from(offset > 0)).collect())
}
