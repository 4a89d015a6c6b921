//! [`Ring`]: the io_uring of a [`SocketBatch`](super::SocketBatch).

use super::Results;
use beachdb_env::net::{MAX_BATCH_SOCKETS, Operation, Stream};
use io_uring::{EnterFlags, IoUring, opcode, squeue, types};
use std::io;
use std::os::fd::AsRawFd;

/// An io_uring instance. Both of its queues are empty between two calls.
pub struct Ring(IoUring);

impl Ring {
    /// Opens a ring and tests it with a receive, because a sandbox may allow the ring but refuse
    /// its operations.
    pub fn open() -> io::Result<Self> {
        let mut ring = Self(IoUring::new(MAX_BATCH_SOCKETS as u32)?);
        // Kernels before 5.7 pass operations on sockets to threads.
        if !ring.0.params().is_feature_fast_poll() {
            return Err(io::Error::other("the kernel is older than Linux 5.7"));
        }
        let (socket, other) = mio::net::UnixStream::pair()?;
        let mut results = vec![Ok(0)];
        // If the kernel lets the receive wait, the end of the stream completes it.
        let mut buffer = [0];
        let entries = [receive(types::Fd(socket.as_raw_fd()), &mut buffer)].into_iter();
        // SAFETY: the socket and the buffer outlive the call.
        unsafe { ring.run_and(entries, &mut results, || drop(other)) }?;
        match results.remove(0) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(ring),
            other => {
                Err(io::Error::other(format!("a receive from an empty socket returned {other:?}")))
            }
        }
    }

    /// Runs the operations, and replaces the results of those that ran. After an error, the ring
    /// must not run again: its queue still points to the buffers of the other operations.
    pub fn run(
        &mut self,
        operations: &mut [Operation<'_>],
        results: &mut Results,
    ) -> io::Result<()> {
        // SAFETY: the sockets and the buffers are borrowed until this function returns.
        unsafe { self.run_and(operations.iter_mut().map(entry), results, || ()) }
    }

    /// # Safety
    /// The sockets and the buffers of the entries must be valid until this function returns.
    unsafe fn run_and(
        &mut self,
        entries: impl ExactSizeIterator<Item = squeue::Entry>,
        results: &mut Results,
        after_submit: impl FnOnce(),
    ) -> io::Result<()> {
        let count = entries.len();
        let mut queue = self.0.submission();
        for (place, entry) in entries.enumerate() {
            // SAFETY: when this function returns, the kernel has completed every entry that it
            // took, and it takes entries only in this function.
            let pushed = unsafe { queue.push(&entry.user_data(place as u64)) };
            pushed.expect("a batch has at most MAX_BATCH_SOCKETS operations");
        }
        drop(queue);
        let taken = self.0.submit()?;
        after_submit();
        // With MSG_DONTWAIT, the operations have already completed. An incomplete one would still
        // use its buffer, so this wait ignores errors.
        while self.0.completion().len() < taken {
            // SAFETY: it submits nothing, and has no argument.
            drop(unsafe {
                self.0.submitter().enter::<()>(0, taken as u32, EnterFlags::GETEVENTS.bits(), None)
            });
        }
        let mut outcome = Ok(());
        for done in self.0.completion() {
            let bytes = usize::try_from(done.result());
            match bytes.map_err(|_| io::Error::from_raw_os_error(-done.result())) {
                Err(error) if is_of_ring(&error) => outcome = Err(error),
                result => results[done.user_data() as usize] = result,
            }
        }
        match taken == count {
            true => outcome,
            false => {
                Err(io::Error::other(format!("the kernel took {taken} of {count} operations")))
            }
        }
    }
}

/// Whether the kernel has refused the operation itself. Such an error does not concern the
/// connection.
fn is_of_ring(error: &io::Error) -> bool {
    let refusals = [libc::ENOMEM, libc::EACCES, libc::EINVAL, libc::EOPNOTSUPP];
    error.raw_os_error().is_some_and(|code| refusals.contains(&code))
}

fn entry(operation: &mut Operation<'_>) -> squeue::Entry {
    match operation {
        Operation::Receive(socket, buffer) => receive(descriptor(*socket), buffer),
        Operation::Send(socket, bytes) => {
            opcode::Send::new(descriptor(*socket), bytes.as_ptr(), length(bytes))
                .flags(libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL)
                .build()
        }
    }
}

fn receive(socket: types::Fd, buffer: &mut [u8]) -> squeue::Entry {
    opcode::Recv::new(socket, buffer.as_mut_ptr(), length(buffer)).flags(libc::MSG_DONTWAIT).build()
}

fn descriptor(socket: &dyn Stream) -> types::Fd {
    types::Fd(socket.descriptor().expect("the real network has only real sockets").as_raw_fd())
}

fn length(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX)
}
