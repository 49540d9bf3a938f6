//! Answers one question for what this machine and its sandboxes use now: looks twice, a second apart, at what the kernel counts of
//! each process. Works with and without control groups.

use std::{
    collections::{BTreeMap, HashMap},
    fs, io,
    path::PathBuf,
    time::Duration,
};

use boss_base::proc_stat;
use boss_proto::{streams::Usage, v1};

use crate::agent::{sandbox::Sandbox, sandbox_index::SandboxIndex, streams::ends::Output};

/// Between two looks.
const WINDOW: Duration = Duration::from_secs(1);
/// Of the times in /proc, on every Linux that programs see.
const TICKS_PER_SECOND: u64 = 100;

/// How the status of a container's first process begins.
const INIT: &str = "Name:\tboss-init\n";

/// One question.
pub(crate) struct UsageStream {
    /// What is asked.
    pub(crate) request: v1::UsageRequest,
    /// Where sandboxes are.
    pub(crate) index: SandboxIndex,
    /// Where the answer goes.
    pub(crate) output: Output<Usage>,
}

impl UsageStream {
    /// Measures and answers.
    pub(crate) async fn run(self) -> Result<(), String> {
        let Self { request, index, output } = self;
        let failed = |error: io::Error| format!("cannot measure: {error}");
        let before = look_aside().await.map_err(failed)?;
        tokio::time::sleep(WINDOW).await;
        let after = look_aside().await.map_err(failed)?;
        let mut pods: BTreeMap<(String, String), v1::Usage> = BTreeMap::new();
        for sandbox in index.latest() {
            let Some((pod, main)) = find(&sandbox).await else { continue };
            if request.namespace.is_empty() || request.namespace == pod.0 {
                let used = of_tree(main, &before, &after);
                let sum = pods.entry(pod).or_default();
                sum.cpu_millis += used.cpu_millis;
                sum.memory_bytes += used.memory_bytes;
            }
        }
        let usage = |((namespace, name), usage)| v1::PodUsage {
            namespace,
            name,
            usage: Some(usage),
            ..Default::default()
        };
        let pods = pods.into_iter().map(usage).collect();
        let node = request.namespace.is_empty().then(|| of_machine(&before, &after));
        let _ = output.send(&v1::UsageResponse { pods, node }).await;
        Ok(())
    }
}

/// Namespace and name of the pod, and the main process, if it runs.
async fn find(sandbox: &Sandbox) -> Option<((String, String), u32)> {
    let Sandbox { runtime, id, .. } = sandbox;
    let running = runtime.running(id)?;
    let spec = runtime.spec(id).await.ok()??;
    Some(((spec.namespace, spec.name), running.pid))
}

/// What the kernel had counted at one moment.
#[derive(Debug, Default)]
struct Look {
    processes: HashMap<u32, Process>,
    /// Ticks of all processors since boot, and those of them in which something was done.
    ticks: u64,
    busy_ticks: u64,
    processors: u64,
    memory_bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Process {
    parent: u32,
    start_ticks: u64,
    /// Its own, and those of its children that it has buried.
    ticks: u64,
    memory_bytes: u64,
}

async fn look_aside() -> io::Result<Look> {
    tokio::task::spawn_blocking(look).await.map_err(io::Error::other)?
}

fn look() -> io::Result<Look> {
    let mut look = Look::default();
    for pid in proc_stat::all_pids()? {
        let of = PathBuf::from(format!("/proc/{pid}"));
        // What has ended meanwhile uses nothing.
        let Ok(stat) = fs::read(of.join("stat")) else { continue };
        let status = fs::read_to_string(of.join("status")).unwrap_or_default();
        if let Some(process) = process(&stat, &status) {
            look.processes.insert(pid, process);
        }
    }
    let stat = fs::read_to_string("/proc/stat")?;
    let memory = fs::read_to_string("/proc/meminfo")?;
    add_machine(&stat, &memory, &mut look);
    Ok(look)
}

fn process(stat: &[u8], status: &str) -> Option<Process> {
    // The name stands in parentheses and may hold any bytes: fields count from the last one.
    let name_end = stat.iter().rposition(|byte| *byte == b')')?;
    let fields: Vec<&str> =
        str::from_utf8(stat.get(name_end + 2..)?).ok()?.split_ascii_whitespace().collect();
    let field = |at: usize| fields.get(at)?.parse::<u64>().ok();
    Some(Process {
        parent: fields.get(1)?.parse().ok()?,
        start_ticks: field(19)?,
        ticks: field(11)? + field(12)? + field(13)? + field(14)?,
        // An init that an earlier release has started is a fork of its monitor, whose memory they all share.
        memory_bytes: match status.starts_with(INIT) {
            true => 0,
            false => kibibytes(status, "VmRSS:") * 1024,
        },
    })
}

fn kibibytes(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|line| line.split_ascii_whitespace().next()?.parse().ok()).unwrap_or_default()
}

fn add_machine(stat: &str, memory: &str, look: &mut Look) {
    let all = stat.lines().next().unwrap_or_default();
    // User, nice, system, idle, waiting for a disk, interrupts...; the guests at the end are in the first ones.
    let ticks: Vec<u64> =
        all.split_ascii_whitespace().skip(1).take(8).filter_map(|it| it.parse().ok()).collect();
    look.ticks = ticks.iter().sum();
    look.busy_ticks = look.ticks - ticks.iter().skip(3).take(2).sum::<u64>();
    let processors = stat.lines().skip(1).take_while(|line| line.starts_with("cpu")).count();
    look.processors = processors as u64;
    let used = kibibytes(memory, "MemTotal:").saturating_sub(kibibytes(memory, "MemAvailable:"));
    look.memory_bytes = used * 1024;
}

fn of_machine(before: &Look, after: &Look) -> v1::Usage {
    let busy = after.busy_ticks.saturating_sub(before.busy_ticks);
    let all = after.ticks.saturating_sub(before.ticks).max(1);
    usage(busy * 1000 * after.processors / all, after.memory_bytes)
}

/// Of a main process and all that its monitor, which is its parent, takes care of.
fn of_tree(main: u32, before: &Look, after: &Look) -> v1::Usage {
    let Some(monitor) = after.processes.get(&main).map(|process| process.parent) else {
        return v1::Usage::default();
    };
    let mut children: HashMap<u32, Vec<u32>> = HashMap::new();
    for (pid, process) in &after.processes {
        children.entry(process.parent).or_default().push(*pid);
    }
    let mut left = children.remove(&monitor).unwrap_or_default();
    let mut ticks = 0;
    let mut memory_bytes = 0;
    while let Some(pid) = left.pop() {
        left.extend(children.remove(&pid).unwrap_or_default());
        let Some(now) = after.processes.get(&pid) else { continue };
        memory_bytes += now.memory_bytes;
        let then = before.processes.get(&pid).filter(|then| then.start_ticks == now.start_ticks);
        ticks += now.ticks.saturating_sub(then.map_or(0, |then| then.ticks));
    }
    usage(ticks * 1000 / (TICKS_PER_SECOND * WINDOW.as_secs()), memory_bytes)
}

fn usage(cpu_millis: u64, memory_bytes: u64) -> v1::Usage {
    v1::Usage { cpu_millis: u32::try_from(cpu_millis).unwrap_or(u32::MAX), memory_bytes }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_read_as_the_kernel_writes_it() {
        let stat = b"42 (a) b) S 7 42 42 0 -1 4194304 1 0 0 0 10 20 3 4 20 0 1 0 555 1000 1";
        let found = process(stat, "Name:\ta\nVmRSS:\t   12 kB\n").unwrap();
        let expected = Process { parent: 7, start_ticks: 555, ticks: 37, memory_bytes: 12 * 1024 };
        assert_eq!(found, expected);
        assert_eq!(process(b"42 (a) S", ""), None);
    }

    #[test]
    fn a_sandbox_uses_what_all_below_its_monitor_do() {
        let look = |ticks: u64| {
            let of = |parent, share| Process {
                parent,
                start_ticks: 1,
                ticks: ticks * share,
                memory_bytes: 100,
            };
            // 5 is the monitor, 6 the program, 7 its child, 8 an orphan of it, 9 somebody else's.
            let processes =
                [(5, of(1, 9)), (6, of(5, 1)), (7, of(6, 2)), (8, of(5, 1)), (9, of(1, 9))];
            Look { processes: processes.into_iter().collect(), ..Look::default() }
        };
        let found = of_tree(6, &look(10), &look(20));
        assert_eq!((found.cpu_millis, found.memory_bytes), (400, 300));
        assert_eq!(of_tree(77, &look(10), &look(20)), v1::Usage::default());
    }

    #[test]
    fn the_machine_uses_what_is_neither_idle_nor_free() {
        let look = |busy: u64, idle: u64| {
            let mut look = Look::default();
            let stat = format!("cpu {busy} 0 0 {idle} 0 0 0 0 0 0\ncpu0 1\ncpu1 1\nintr 1\n");
            add_machine(&stat, "MemTotal: 10 kB\nMemAvailable: 4 kB\n", &mut look);
            look
        };
        let found = of_machine(&look(0, 0), &look(50, 150));
        assert_eq!((found.cpu_millis, found.memory_bytes), (500, 6 * 1024));
    }
}
