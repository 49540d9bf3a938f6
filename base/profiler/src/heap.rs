//! Collects a heap profile: samples allocations by size, and tracks them until they are freed.

mod allocator;

use std::{
    cell::Cell,
    collections::{BTreeMap, HashMap},
    env,
    hash::{DefaultHasher, Hasher},
    io, process,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use boss_base::clock::{Clock, SystemClock};

pub use self::allocator::Allocator;
use crate::{
    Cancellation, STACKS_MAX, Stack,
    pprof::{Sample, Samples},
};

/// The mean number of allocated bytes between two samples.
const PERIOD_BYTES: u32 = 256 << 10;
const FILTER_BITS: u32 = 18;
/// 2^64 divided by the golden ratio, for multiplicative hashing.
const HASH_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// The id of the process that samples its heap, or 0.
static SAMPLING_PID: AtomicU32 = AtomicU32::new(0);
static TABLE: Mutex<Option<Table>> = Mutex::new(None);
/// Counts the tracked blocks by the hash of their address, so that most frees take no lock.
static FILTER: [AtomicU32; 1 << FILTER_BITS] = [const { AtomicU32::new(0) }; 1 << FILTER_BITS];

// These have no destructors, so they are also usable while a thread exits.
thread_local! {
    static BYTES_TO_NEXT_SAMPLE: Cell<Option<usize>> = const { Cell::new(None) };
    static IN_PROFILER: Cell<bool> = const { Cell::new(false) };
}

#[derive(Default)]
struct Table {
    started: Duration,
    /// The index in `totals` of each stack.
    stacks: HashMap<Stack, usize>,
    totals: Vec<Totals>,
    /// The sampled blocks that are in use, by address.
    blocks: BTreeMap<usize, Block>,
}

/// The estimates for all allocations from one stack.
#[derive(Default)]
struct Totals {
    allocated_objects: f64,
    allocated_bytes: f64,
    freed_objects: f64,
    freed_bytes: f64,
}

/// A sampled block, with the allocations that it represents.
struct Block {
    stack_index: usize,
    objects: f64,
    bytes: f64,
}

/// Samples the heap for the life of the process if `BOSS_HEAP_PROFILE` is `1`. Heap profiles then
/// cover all allocations since this call.
pub fn sample_heap_if_configured() {
    if env::var_os("BOSS_HEAP_PROFILE").is_some_and(|value| value == "1") {
        start();
    }
}

pub(crate) fn collect(duration: Duration, cancellation: &Cancellation) -> io::Result<Samples> {
    if is_sampling() {
        return snapshot();
    }
    start();
    let samples = cancellation.sleep(duration).and_then(|()| snapshot());
    stop();
    samples
}

pub(crate) fn start() {
    SAMPLING_PID.store(process::id(), Relaxed);
    let started = SystemClock.monotonic();
    with_table(|table| *table = Some(Table { started, ..Table::default() }));
}

pub(crate) fn stop() {
    with_table(|table| {
        for address in table.take().unwrap_or_default().blocks.into_keys() {
            filter(address).store(0, Relaxed);
        }
    });
    SAMPLING_PID.store(0, Relaxed);
}

fn snapshot() -> io::Result<Samples> {
    let samples = with_table(|table| table.as_ref().map(Table::samples)).flatten();
    samples.ok_or_else(|| io::Error::other("the heap is not being sampled"))
}

#[inline(always)]
pub(crate) fn is_sampling() -> bool {
    SAMPLING_PID.load(Relaxed) != 0
}

#[cold]
#[inline(never)]
fn record_allocation(address: usize, size: usize) {
    let distance = BYTES_TO_NEXT_SAMPLE.get().unwrap_or_else(random_distance);
    let remaining = distance.checked_sub(size);
    BYTES_TO_NEXT_SAMPLE.set(remaining);
    if remaining.is_none()
        && let Some(stack) = unsampled(allocator::backtrace)
    {
        with_table(|table| table.as_mut().map(|table| table.insert(address, size, stack)));
    }
}

#[cold]
#[inline(never)]
fn record_free(address: usize) {
    if filter(address).load(Relaxed) != 0 {
        with_table(|table| table.as_mut().map(|table| table.remove(address)));
    }
}

/// Draws from the exponential distribution, so that every byte is equally likely to be sampled.
fn random_distance() -> usize {
    // A hashed counter, because the generator of `Clock` allocates.
    static DRAWS: AtomicU32 = AtomicU32::new(0);
    let mut hasher = DefaultHasher::new();
    hasher.write_u32(DRAWS.fetch_add(1, Relaxed));
    let uniform = hasher.finish().max(1) as f64 / u64::MAX as f64;
    (-uniform.ln() * f64::from(PERIOD_BYTES)) as usize
}

fn filter(address: usize) -> &'static AtomicU32 {
    &FILTER[((address as u64).wrapping_mul(HASH_MULTIPLIER) >> (u64::BITS - FILTER_BITS)) as usize]
}

/// Runs `work` without sampling its allocations. Skips it in a nested call, and in a forked child,
/// where a lock may belong to a thread that no longer exists.
fn unsampled<T>(work: impl FnOnce() -> T) -> Option<T> {
    if SAMPLING_PID.load(Relaxed) != process::id() || IN_PROFILER.replace(true) {
        return None;
    }
    let result = work();
    IN_PROFILER.set(false);
    Some(result)
}

fn with_table<T>(work: impl FnOnce(&mut Option<Table>) -> T) -> Option<T> {
    unsampled(|| work(&mut TABLE.lock().unwrap_or_else(PoisonError::into_inner)))
}

impl Table {
    fn insert(&mut self, address: usize, size: usize, mut stack: Stack) {
        if self.stacks.len() >= STACKS_MAX && !self.stacks.contains_key(&stack) {
            stack.clear();
        }
        let stack_index = *self.stacks.entry(stack).or_insert_with(|| {
            self.totals.push(Totals::default());
            self.totals.len() - 1
        });
        // A sample stands for as many objects as the inverse of its probability.
        let objects = 1.0 / (1.0 - (-(size as f64) / f64::from(PERIOD_BYTES)).exp());
        let bytes = objects * size as f64;
        self.totals[stack_index].allocated_objects += objects;
        self.totals[stack_index].allocated_bytes += bytes;
        if self.blocks.insert(address, Block { stack_index, objects, bytes }).is_none() {
            filter(address).fetch_add(1, Relaxed);
        }
    }

    fn remove(&mut self, address: usize) {
        if let Some(block) = self.blocks.remove(&address) {
            filter(address).fetch_sub(1, Relaxed);
            self.totals[block.stack_index].freed_objects += block.objects;
            self.totals[block.stack_index].freed_bytes += block.bytes;
        }
    }

    fn samples(&self) -> Samples {
        let samples = self.stacks.iter().map(|(stack, index)| {
            let totals = &self.totals[*index];
            let values = [
                totals.allocated_objects,
                totals.allocated_bytes,
                totals.allocated_objects - totals.freed_objects,
                totals.allocated_bytes - totals.freed_bytes,
            ];
            let values = values.map(|value| value.round().max(0.0) as i64).into();
            Sample { stack: stack.clone(), thread: String::new(), values }
        });
        Samples {
            value_types: &[
                ("alloc_objects", "count"),
                ("alloc_space", "bytes"),
                ("inuse_objects", "count"),
                ("inuse_space", "bytes"),
            ],
            period_type: ("space", "bytes"),
            period: PERIOD_BYTES.into(),
            duration: SystemClock.monotonic() - self.started,
            is_hidden_leaf: is_allocation_function,
            samples: samples.collect(),
        }
    }
}

/// Returns whether the function only allocates for its caller.
fn is_allocation_function(name: &str) -> bool {
    const PREFIXES: [&str; 6] =
        ["boss_profiler::heap::", "__rust", "alloc::", "core::", "std::", "hashbrown::"];
    let path = name.trim_start_matches('<');
    PREFIXES.iter().any(|prefix| path.starts_with(prefix)) || name.contains(" as alloc::")
}
