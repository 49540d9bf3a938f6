//! The global allocator that reports allocations to the heap profiler.
#![allow(unsafe_code, reason = "GlobalAlloc is an unsafe trait")]

use std::{
    alloc::{GlobalAlloc, Layout},
    ffi::c_int,
    ptr,
};

use nix::libc;

use super::{is_sampling, record_allocation, record_free};
use crate::{FRAMES_MAX, Stack};

/// Wraps the global allocator of a binary that serves heap profiles. While the heap is not sampled,
/// it adds one load and one branch to each call.
#[derive(Debug)]
pub struct Allocator<A>(pub A);

// SAFETY: every call is passed unchanged to the wrapped allocator, and recording does not unwind.
unsafe impl<A: GlobalAlloc> GlobalAlloc for Allocator<A> {
    #[inline(always)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller meets the same contract.
        after_allocation(unsafe { self.0.alloc(layout) }, layout.size())
    }

    #[inline(always)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller meets the same contract.
        after_allocation(unsafe { self.0.alloc_zeroed(layout) }, layout.size())
    }

    #[inline(always)]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        before_free(block);
        // SAFETY: the caller meets the same contract.
        after_allocation(unsafe { self.0.realloc(block, layout, size) }, size)
    }

    #[inline(always)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        before_free(block);
        // SAFETY: the caller meets the same contract.
        unsafe { self.0.dealloc(block, layout) }
    }
}

#[inline(always)]
fn after_allocation(block: *mut u8, size: usize) -> *mut u8 {
    if is_sampling() && !block.is_null() {
        record_allocation(block.addr(), size);
    }
    block
}

/// Runs first, because another thread may get the same address as soon as it is free.
#[inline(always)]
fn before_free(block: *mut u8) {
    if is_sampling() {
        record_free(block.addr());
    }
}

/// Returns the stack of the calling thread.
pub(super) fn backtrace() -> Stack {
    let mut frames = [ptr::null_mut(); FRAMES_MAX];
    // SAFETY: the buffer has room for that many addresses.
    let count = unsafe { libc::backtrace(frames.as_mut_ptr(), FRAMES_MAX as c_int) };
    // A return address follows its call, and may belong to the next function.
    frames.iter().take(count as usize).map(|frame| frame.addr().saturating_sub(1) as u64).collect()
}
