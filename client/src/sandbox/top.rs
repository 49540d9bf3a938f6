//! Lists the processes of a container by reading its `/proc`, so that the image needs no `ps`.

use std::time::Duration;

use boss_proto::v1;
use futures_util::future::try_join_all;

use super::{Error, Files, Sandbox};

/// The maximum number of processes. Each costs two file operations.
const PROCESSES_MAX: usize = 4_096;
/// The number of processes that are read concurrently.
const CONCURRENCY: usize = 8;
/// Longer command lines are truncated.
const FILE_BYTES_MAX: u64 = 16 * 1024;
/// The unit of the times in `/proc`.
const TICK_MILLIS: u64 = 10;
/// `PF_KTHREAD` in the flags of a process. A virtual machine shows its kernel's threads.
const KERNEL_THREAD: u64 = 0x0020_0000;
const PAGE_BYTES: u64 = 4_096;

/// A process, as seen from inside its container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProcessInfo {
    /// The process id.
    pub pid: u32,
    /// The parent's process id, or 0 if the parent is outside the container.
    pub parent_pid: u32,
    /// The owner of its directory in `/proc`: the effective user, or root if it is not dumpable.
    pub uid: u32,
    /// The state as `ps` shows it, such as `R` or `S`.
    pub state: char,
    /// User and system time.
    pub cpu_time: Duration,
    /// The resident set size, assuming pages of 4 KiB.
    pub resident_bytes: u64,
    /// The command line, or the name in brackets if there is none.
    pub command: String,
}

impl Sandbox {
    /// Lists the processes of a running container, ordered by PID. Needs the permission of exec.
    pub async fn top(&self) -> Result<Vec<ProcessInfo>, Error> {
        let files = self.files();
        let mut entries = files.list("/proc", 1).await?;
        entries.retain(|entry| {
            entry.path.strip_prefix("/proc/").is_some_and(|name| name.parse::<u32>().is_ok())
        });
        if entries.len() > PROCESSES_MAX {
            return Err(Error::invalid(format!(
                "it has more than {PROCESSES_MAX} processes: run ps in it"
            )));
        }
        let mut processes = Vec::new();
        for batch in entries.chunks(CONCURRENCY) {
            let reads: Vec<_> = batch.iter().map(|entry| read_process(&files, entry)).collect();
            processes.extend(try_join_all(reads).await?.into_iter().flatten());
        }
        processes.sort_by_key(|process| process.pid);
        Ok(processes)
    }
}

/// Returns `None` for a kernel thread, and for a process that has exited meanwhile.
async fn read_process(files: &Files, entry: &v1::FileInfo) -> Result<Option<ProcessInfo>, Error> {
    let stat = read(files, &entry.path, "stat").await?;
    let Some(mut process) = parse_stat(&stat, entry.uid) else { return Ok(None) };
    let command = read(files, &entry.path, "cmdline").await?;
    if !command.is_empty() {
        process.command = command.trim_end_matches('\0').replace('\0', " ");
    }
    Ok(Some(process))
}

/// Reads the beginning of a file of a process. It is empty if the process has exited.
async fn read(files: &Files, dir: &str, name: &str) -> Result<String, Error> {
    let path = format!("{dir}/{name}");
    let reading = async { files.open(&path, 0, Some(FILE_BYTES_MAX)).await?.next().await };
    let error = match reading.await {
        Ok(bytes) => return Ok(String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()),
        Err(error) => error,
    };
    match files.stat(dir).await {
        Err(Error::FileNotFound(_)) => Ok(String::new()),
        _ => Err(error),
    }
}

fn parse_stat(stat: &str, uid: u32) -> Option<ProcessInfo> {
    let (pid, rest) = stat.split_once(" (")?;
    let (name, rest) = rest.rsplit_once(") ")?;
    // Fields are numbered as in proc_pid_stat(5).
    let field = |number: usize| rest.split(' ').nth(number - 3)?.parse::<u64>().ok();
    let ticks = field(14)?.saturating_add(field(15)?);
    let process = ProcessInfo {
        pid: pid.parse().ok()?,
        parent_pid: field(4)?.try_into().ok()?,
        uid,
        state: rest.chars().next()?,
        cpu_time: Duration::from_millis(ticks.saturating_mul(TICK_MILLIS)),
        resident_bytes: field(24)?.saturating_mul(PAGE_BYTES),
        command: format!("[{name}]"),
    };
    (field(9)? & KERNEL_THREAD == 0).then_some(process)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_contain_parentheses_and_kernel_threads_are_left_out() {
        let stat = |flags: u64| {
            format!("7 (a) (b) S 1 7 7 0 -1 {flags} 0 0 0 0 30 20 0 0 20 0 1 0 9 9 3 0")
        };
        let process = parse_stat(&stat(0), 0).unwrap();
        assert_eq!((process.pid, process.parent_pid, &*process.command), (7, 1, "[a) (b]"));
        assert_eq!((process.cpu_time.as_millis(), process.resident_bytes), (500, 12_288));
        assert_eq!(parse_stat(&stat(KERNEL_THREAD), 0), None);
        assert_eq!(parse_stat("7 (a) S", 0), None);
    }
}
