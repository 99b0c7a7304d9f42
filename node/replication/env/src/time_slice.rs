//! Lets other threads interrupt a long computation as soon as they wake up.

/// While it exists, the calling thread has a longer time slice than the others.
///
/// From Linux 6.12 on, a waking thread preempts one with a longer slice, instead of waiting some
/// milliseconds for its end. Unlike a lower priority, this leaves the thread its share of a busy CPU.
/// Elsewhere it has no effect.
pub struct LongTimeSlice(());

impl LongTimeSlice {
    pub fn begin() -> Self {
        const SLICE_NS: u64 = 10_000_000;
        set_slice(SLICE_NS);
        // This thread may have preempted the one that has given it the work.
        std::thread::yield_now();
        LongTimeSlice(())
    }
}

impl Drop for LongTimeSlice {
    fn drop(&mut self) {
        set_slice(0);
    }
}

/// 0 restores the default.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "neither rustix nor the C library has sched_setattr")]
fn set_slice(slice_ns: u64) {
    let (this_thread, size, flags) = (0, size_of::<libc::sched_attr>(), 0);
    // SAFETY: the structure consists of integers, and the calls access only its `size` bytes.
    unsafe {
        let mut attributes: libc::sched_attr = std::mem::zeroed();
        if libc::syscall(libc::SYS_sched_getattr, this_thread, &raw mut attributes, size, flags)
            == 0
            && attributes.sched_policy == libc::SCHED_OTHER.cast_unsigned()
        {
            attributes.sched_runtime = slice_ns;
            libc::syscall(libc::SYS_sched_setattr, this_thread, &raw const attributes, flags);
        }
    }
}

#[cfg(not(target_os = "linux"))]
fn set_slice(_: u64) {}
