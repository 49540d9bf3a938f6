//! Collects a CPU profile: gives each thread a timer, and unwinds the stacks that the signal handler
//! has copied.

mod capture;
mod timer;

use std::{
    collections::{HashMap, HashSet, hash_map::Entry},
    fs, io, iter,
    time::Duration,
};

use boss_base::clock::{Clock, SystemClock};
use framehop::{CacheNative, UnwinderNative};
use memmap2::Mmap;

use self::{
    capture::{Buffers, Capture},
    timer::ThreadTimer,
};
use crate::{
    Cancellation, FRAMES_MAX, STACKS_MAX, Stack,
    elf::Module,
    pprof::{Sample, Samples},
};

/// The CPU time of a thread between two samples.
const PERIOD_NANOS: i64 = 10_000_000;
const DRAIN_INTERVAL: Duration = Duration::from_millis(20);
/// How often new threads get their timers.
const SCAN_INTERVAL: Duration = Duration::from_millis(200);

struct Thread {
    name: String,
    _timer: ThreadTimer,
}

pub(crate) fn collect(
    modules: &[Module],
    duration: Duration,
    cancellation: &Cancellation,
) -> io::Result<Samples> {
    let mut unwinder = StackUnwinder::new(modules);
    let buffers = Buffers::install()?;
    let mut threads = HashMap::new();
    let mut counts: HashMap<(String, Stack), i64> = HashMap::new();
    let start = SystemClock.monotonic();
    let mut elapsed = Duration::ZERO;
    let mut next_scan = Duration::ZERO;
    while elapsed < duration {
        if elapsed >= next_scan {
            scan_threads(&mut threads)?;
            next_scan = elapsed + SCAN_INTERVAL;
        }
        cancellation.sleep(DRAIN_INTERVAL)?;
        buffers.drain(|capture, memory| {
            let name = threads.get(&capture.thread_id).map(|thread| thread.name.clone());
            let mut key = (name.unwrap_or_default(), unwinder.unwind(capture, memory));
            if counts.len() >= STACKS_MAX && !counts.contains_key(&key) {
                key.1.clear();
            }
            *counts.entry(key).or_default() += capture.periods;
        });
        elapsed = SystemClock.monotonic() - start;
    }
    *counts.entry(Default::default()).or_default() += buffers.lost_periods();
    let samples =
        counts.into_iter().filter(|(_, count)| *count > 0).map(|((thread, stack), count)| Sample {
            stack,
            thread,
            values: vec![count, count * PERIOD_NANOS],
        });
    Ok(Samples {
        value_types: &[("samples", "count"), ("cpu", "nanoseconds")],
        period_type: ("cpu", "nanoseconds"),
        period: PERIOD_NANOS,
        duration: elapsed,
        is_hidden_leaf: |_| false,
        samples: samples.collect(),
    })
}

/// Starts timers for new threads, and deletes those of threads that have exited.
fn scan_threads(threads: &mut HashMap<i32, Thread>) -> io::Result<()> {
    let ids: HashSet<i32> = fs::read_dir("/proc/self/task")?
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .collect();
    threads.retain(|id, _| ids.contains(id));
    for id in ids {
        if let Entry::Vacant(entry) = threads.entry(id)
            && let Ok(name) = fs::read_to_string(format!("/proc/self/task/{id}/comm"))
            && let Some(timer) = ThreadTimer::start(id)?
        {
            entry.insert(Thread { name: name.trim_end().to_owned(), _timer: timer });
        }
    }
    Ok(())
}

struct StackUnwinder {
    tables: UnwinderNative<Mmap>,
    cache: CacheNative,
}

impl StackUnwinder {
    fn new(modules: &[Module]) -> Self {
        let mut tables = UnwinderNative::new();
        for table in modules.iter().filter_map(Module::unwind_table) {
            tables.add_module(table);
        }
        Self { tables, cache: CacheNative::new() }
    }

    /// Reads only the copy in `memory`, so wrong unwind information can only truncate the result.
    fn unwind(&mut self, capture: &Capture, memory: &[u8]) -> Stack {
        let word_at = |address: u64| {
            let offset = usize::try_from(address.checked_sub(capture.registers.sp())?).ok()?;
            Some(u64::from_ne_bytes(*memory.get(offset..)?.first_chunk()?))
        };
        let mut read = |address| word_at(address).ok_or(());
        let mut frames = self.tables.iter_frames(
            capture.instruction,
            capture.registers,
            &mut self.cache,
            &mut read,
        );
        iter::from_fn(|| frames.next().ok()?)
            .map(|frame| frame.address_for_lookup())
            .take(FRAMES_MAX)
            .collect()
    }
}
