//! How long a thread's turns on a processor are.
//!
//! Where more threads want to run than there are processors, one that wakes up waits until
//! another's turn is over: 3 to 4 ms. A put waits for that twice or three times, for the thread of
//! the log and for the event loop, and both have something to do for a tenth of that only. Linux
//! lets a thread run the sooner the shorter the turns are that it asks for (EEVDF, since 6.12;
//! older ones ignore it). Its share of the processor stays the same.

/// The shortest that Linux gives.
const SHORT_NS: u64 = 100_000;

/// Gives the calling thread short turns, or the usual ones, which it may not have from the thread
/// that started it. Without any promise: a system that does not want to goes on as before.
pub fn take_turns(short: bool) {
    // SAFETY: the struct is plain numbers, for which zero is a value.
    let mut attributes: libc::sched_attr = unsafe { std::mem::zeroed() };
    let size = size_of::<libc::sched_attr>();
    // SAFETY: 0 is the calling thread, and the kernel writes at most `size` bytes, into a struct of
    // ours that is as long.
    let got = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0) };
    if got == 0 && attributes.sched_policy == libc::SCHED_OTHER as u32 {
        attributes.sched_runtime = if short { SHORT_NS } else { 0 };
        // SAFETY: 0 is the calling thread, and the kernel only reads the struct, whose size is in
        // its first field.
        unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
    }
}
