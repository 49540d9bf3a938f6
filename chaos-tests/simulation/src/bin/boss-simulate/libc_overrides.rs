//! Overrides the C library's time and randomness functions with values from the simulation, so that
//! the same seed gives the same run. The linker prefers these definitions, so they apply to the
//! standard library and every other crate.
#![expect(unsafe_code, reason = "the C library's functions take pointers")]

use std::{
    ffi::{c_int, c_long, c_uint, c_void},
    sync::atomic::{AtomicPtr, AtomicU64, Ordering},
    time::Duration,
};

use boss_simulation::EPOCH_UNIX;
use nix::libc::{CLOCK_REALTIME, RTLD_NEXT, SYS_getrandom, clockid_t, dlsym, timespec};

/// The simulated uptime when the simulation begins.
const INITIAL_UPTIME: Duration = Duration::from_secs(100_000);

static SEED: AtomicU64 = AtomicU64::new(0);
static DRAW_COUNT: AtomicU64 = AtomicU64::new(0);
static ELAPSED_NS: AtomicU64 = AtomicU64::new(0);

/// Seeds all later random bytes.
pub(crate) fn set_seed(seed: u64) {
    SEED.store(seed, Ordering::SeqCst);
    DRAW_COUNT.store(0, Ordering::SeqCst);
}

/// Sets the time since the simulation began.
pub(crate) fn set_elapsed(elapsed: Duration) {
    ELAPSED_NS.store(u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX), Ordering::SeqCst);
}

/// Whether other crates really call these overrides, which depends on the linker.
pub(crate) fn are_active() -> bool {
    let before = DRAW_COUNT.load(Ordering::SeqCst);
    let _: u64 = rand::random();
    let drawn = DRAW_COUNT.load(Ordering::SeqCst) > before;
    #[expect(clippy::disallowed_methods, reason = "this checks the clock that other crates read")]
    let now =
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    drawn && now == EPOCH_UNIX + Duration::from_nanos(ELAPSED_NS.load(Ordering::SeqCst))
}

/// The next eight bytes (SplitMix64).
fn next_random() -> u64 {
    let drawn = DRAW_COUNT.fetch_add(1, Ordering::SeqCst).wrapping_add(1);
    let mut mixed =
        SEED.load(Ordering::SeqCst).wrapping_add(drawn.wrapping_mul(0x9E37_79B9_7F4A_7C15));
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ (mixed >> 31)
}

/// Replaces the C library's `getrandom(2)`.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, _flags: c_uint) -> isize {
    let mut written = 0;
    while written < length {
        let bytes = next_random().to_le_bytes();
        let part = bytes.len().min(length - written);
        // SAFETY: the caller gives a buffer of `length` bytes, and `written + part` is at most that.
        unsafe {
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), buffer.cast::<u8>().add(written), part)
        };
        written += part;
    }
    length.cast_signed()
}

/// Replaces the C library's `syscall(2)`, which some crates use to get random bytes. Other system
/// calls are forwarded.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    first: usize,
    second: usize,
    third: usize,
    fourth: usize,
    fifth: usize,
    sixth: usize,
) -> c_long {
    type Real = unsafe extern "C" fn(c_long, ...) -> c_long;
    static REAL: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
    if number == SYS_getrandom {
        // SAFETY: this call has the same arguments, and the caller gives a buffer of that length.
        return unsafe { getrandom(first as *mut c_void, second, 0) } as c_long;
    }
    let mut real = REAL.load(Ordering::Relaxed);
    if real.is_null() {
        // SAFETY: the name ends with a zero byte.
        real = unsafe { dlsym(RTLD_NEXT, c"syscall".as_ptr()) };
        REAL.store(real, Ordering::Relaxed);
    }
    // SAFETY: the next symbol of this name is the C library's function, which has this type and
    // never reads an unused argument.
    unsafe {
        std::mem::transmute::<*mut c_void, Real>(real)(
            number, first, second, third, fourth, fifth, sixth,
        )
    }
}

/// Replaces the C library's `clock_gettime(2)`.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    let base_time = if clock == CLOCK_REALTIME { EPOCH_UNIX } else { INITIAL_UPTIME };
    let now = base_time + Duration::from_nanos(ELAPSED_NS.load(Ordering::SeqCst));
    let now =
        timespec { tv_sec: now.as_secs().cast_signed(), tv_nsec: i64::from(now.subsec_nanos()) };
    // SAFETY: the caller passes a valid pointer to a `timespec`.
    unsafe { time.write(now) };
    0
}
