//! Profiles the test process itself, and compares the results with the work that it did.

use std::{
    alloc::System,
    fs,
    hint::black_box,
    io::Read,
    os::unix::process::CommandExt,
    panic,
    process::Command,
    sync::{Mutex, MutexGuard, PoisonError},
};

use nix::sys::{
    resource::{UsageWho, getrusage},
    signal::Signal,
    time::TimeValLike,
};
use prost::Message;

use super::{pprof::wire::Profile, *};

#[global_allocator]
static ALLOCATOR: Allocator<System> = Allocator(System);

/// Serializes tests that share a process.
fn exclusive() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

fn start(kind: &str, seconds: u32) -> Result<Recording, Error> {
    Request::new(kind, seconds)?.start()
}

fn decode(compressed: &[u8]) -> Profile {
    let mut bytes = Vec::new();
    flate2::read::GzDecoder::new(compressed).read_to_end(&mut bytes).unwrap();
    Profile::decode(&*bytes).unwrap()
}

fn finish(recording: Recording) -> Profile {
    decode(&recording.result.blocking_recv().unwrap().unwrap())
}

/// Sums a value over the samples whose function names, innermost first, match.
fn total(profile: &Profile, value: &str, matches: impl Fn(&[&str]) -> bool) -> i64 {
    let text = |index: u64| profile.strings[index as usize].as_str();
    let column = profile.sample_types.iter().position(|kind| text(kind.name) == value).unwrap();
    let name = |id: &u64| {
        let line = profile.locations[*id as usize - 1].lines.first();
        line.map_or("", |line| text(profile.functions[line.function_id as usize - 1].name))
    };
    let matching = profile
        .samples
        .iter()
        .filter(|sample| matches(&sample.location_ids.iter().map(name).collect::<Vec<_>>()));
    matching.map(|sample| sample.values[column]).sum()
}

fn wait_until(condition: impl Fn() -> bool) {
    let deadline = SystemClock.monotonic() + Duration::from_secs(30);
    while !condition() {
        assert!(SystemClock.monotonic() < deadline, "the condition was not met");
        thread::park_timeout(Duration::from_millis(1));
    }
}

fn has_timers() -> bool {
    !fs::read("/proc/self/timers").unwrap().is_empty()
}

fn thread_cpu_nanos() -> i64 {
    let usage = getrusage(UsageWho::RUSAGE_THREAD).unwrap();
    (usage.user_time() + usage.system_time()).num_nanoseconds()
}

/// Spends nearly all of its time in libc and the kernel.
#[inline(never)]
fn poll_timers() -> i64 {
    let before = thread_cpu_nanos();
    while has_timers() {}
    thread_cpu_nanos() - before
}

#[inline(never)]
fn allocate_and_keep() -> Vec<Vec<u8>> {
    let mut blocks = Vec::new();
    while blocks.len() < 4_096 {
        let mut block = black_box(Vec::with_capacity(16 << 10));
        block.reserve_exact(64 << 10);
        blocks.push(block);
    }
    black_box(blocks)
}

#[inline(never)]
fn allocate_and_free() {
    for _ in 0..64 {
        black_box(Vec::<u8>::with_capacity(4 << 20));
    }
}

#[test]
fn a_cpu_profile_attributes_time_in_system_calls_to_their_caller() {
    let _exclusive = exclusive();
    let recording = start("cpu", 1).unwrap();
    wait_until(has_timers);
    let used = poll_timers();
    let sampled = total(&finish(recording), "cpu", |stack| {
        stack.contains(&"boss_profiler::tests::poll_timers")
    });
    assert!(sampled > 0 && (sampled - used).abs() < used / 4 + 50_000_000, "{sampled} of {used}");
}

#[test]
fn a_heap_profile_estimates_allocated_and_retained_bytes() {
    let _exclusive = exclusive();
    let earlier = allocate_and_keep();
    heap::start();
    drop(earlier);
    let _kept = allocate_and_keep();
    allocate_and_free();
    // Sampling is already on, so the duration does not apply.
    let profile = finish(start("heap", SECONDS_MAX).unwrap());
    heap::stop();
    let mebibytes = |value, leaf| total(&profile, value, |stack| stack[0].ends_with(leaf)) >> 20;
    let kept = mebibytes("inuse_space", "allocate_and_keep");
    assert!((215..300).contains(&kept), "{kept} of 256 MiB");
    assert_eq!(mebibytes("alloc_space", "allocate_and_free"), 256);
    assert_eq!(mebibytes("inuse_space", "allocate_and_free"), 0);
}

#[test]
fn a_second_profile_is_refused_until_the_first_is_cancelled() {
    let _exclusive = exclusive();
    for (kind, is_active) in [("cpu", has_timers as fn() -> bool), ("heap", heap::is_sampling)] {
        let Recording { result, _cancel_on_drop: cancel } = start(kind, SECONDS_MAX).unwrap();
        wait_until(is_active);
        assert!(matches!(start(kind, 1), Err(Error::Busy)));
        drop(cancel);
        assert!(result.blocking_recv().unwrap().is_err());
        assert!(!is_active());
        let request = Request { duration: Duration::ZERO, ..Request::new(kind, 1).unwrap() };
        assert!(!finish(request.start().unwrap()).mappings.is_empty());
    }
}

#[test]
fn unknown_kinds_and_durations_out_of_range_are_refused() {
    assert!(matches!(Request::new("CPU", 1), Err(Error::UnknownKind)));
    for seconds in [0, SECONDS_MAX + 1] {
        assert!(matches!(Request::new("cpu", seconds), Err(Error::InvalidDuration)));
    }
}

/// Forks a child that allocates before exec, and checks that it inherits nothing of the profiler.
#[allow(unsafe_code, reason = "only pre_exec runs code in a forked child")]
fn check_child() {
    let mut command = Command::new("cat");
    command.args(["/proc/self/timers", "/proc/self/status"]);
    let allocate = || {
        allocate_and_free();
        Ok(())
    };
    // SAFETY: glibc's allocator is usable after a fork.
    unsafe { command.pre_exec(allocate) };
    let output = String::from_utf8(command.output().unwrap().stdout).unwrap();
    assert!(output.starts_with("Name:"), "{output}");
    for field in ["SigPnd:\t", "SigBlk:\t", "SigIgn:\t"] {
        let mask = output.lines().find_map(|line| line.strip_prefix(field)).unwrap();
        let mask = u64::from_str_radix(mask, 16).unwrap();
        assert_eq!(mask & (1 << (Signal::SIGPROF as i32 - 1)), 0, "{field}");
    }
}

#[test]
fn threads_allocate_unwind_exit_and_fork_while_both_profiles_are_collected() {
    let _exclusive = exclusive();
    let workloads: [fn(); 4] = [
        allocate_and_free,
        check_child,
        || drop(panic::catch_unwind(|| panic::resume_unwind(Box::new(())))),
        || thread::spawn(allocate_and_free).join().unwrap(),
    ];
    let cpu = start("cpu", 1).unwrap();
    wait_until(has_timers);
    let heap = start("heap", 1).unwrap();
    thread::scope(|scope| {
        for workload in workloads {
            scope.spawn(move || {
                while has_timers() {
                    workload();
                }
            });
        }
    });
    assert!(total(&finish(cpu), "samples", |_| true) > 0);
    assert!(total(&finish(heap), "alloc_space", |_| true) > 0);
    check_child();
}
