//! [`SocketBatch`]: receives from many sockets, or sends to them, in one io_uring system call.
//!
//! With many clients, each request needs one receive and one send. A batch saves the cost of
//! entering the kernel for each of them (`docs/benchmarks.md#other-measurements`).
//!
//! Invariants:
//! - No operation waits, and none outlives its call. The loop still learns from mio which sockets
//!   are ready, and the kernel keeps no buffer.
//! - Each result is that of a non-blocking `recv` or `send`. `Interrupted` means that nothing was
//!   done.
//! - If the kernel refuses io_uring, at the start or later, batches are off. The loop then makes a
//!   call for each socket.

#[cfg(target_os = "linux")]
mod ring;

/// Other systems have no io_uring.
#[cfg(not(target_os = "linux"))]
mod ring {
    pub(crate) enum Ring {}

    impl Ring {
        pub fn open() -> std::io::Result<Self> {
            Err(std::io::ErrorKind::Unsupported.into())
        }

        pub fn run(
            &mut self,
            _: &mut [super::Operation<'_>],
            _: &mut super::Results,
        ) -> std::io::Result<()> {
            match *self {}
        }
    }
}

use beachdb_env::net::Operation;
use ring::Ring;
use std::io;

/// The number of bytes of each operation, in their order.
type Results = Vec<io::Result<usize>>;

/// Runs batches of socket operations. The default value has batches turned off.
#[derive(Default)]
pub struct SocketBatch {
    ring: Option<Ring>,
}

impl SocketBatch {
    /// Turns batches on, if the kernel allows it. Only the calling thread should use them.
    pub fn open() -> Self {
        let ring = Ring::open().inspect_err(|error| {
            log::info!(
                "start: io_uring is not available, so each socket needs its own system calls error={:?}",
                error.to_string()
            );
        });
        Self { ring: ring.ok() }
    }

    /// Whether [`SocketBatch::run`] does anything.
    pub const fn is_on(&self) -> bool {
        self.ring.is_some()
    }

    /// See [`Network::run_batch`](beachdb_env::net::Network::run_batch).
    pub fn run(&mut self, operations: &mut [Operation<'_>]) -> Results {
        let undone = |_: &Operation<'_>| Err(io::ErrorKind::Interrupted.into());
        let mut results: Results = operations.iter().map(undone).collect();
        if let Some(Err(error)) = self.ring.as_mut().map(|ring| ring.run(operations, &mut results))
        {
            self.ring = None;
            log::warn!(
                "clients: io_uring has failed, so each socket needs its own system calls from now on error={:?}",
                error.to_string()
            );
        }
        results
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::os_network::connected_pairs;
    use beachdb_env::net::Stream;
    use std::io::{ErrorKind, Read, Write};
    use std::net::TcpStream;

    /// Our ends and the clients' ends. Ours block, which shows that a batch does not.
    fn connections(count: usize) -> (Vec<Box<dyn Stream>>, Vec<TcpStream>) {
        let (ours, clients) = connected_pairs(count);
        for socket in &ours {
            socket2::SockRef::from(&socket.descriptor().unwrap()).set_nonblocking(false).unwrap();
        }
        (ours, clients)
    }

    fn open() -> Option<SocketBatch> {
        let batch = Some(SocketBatch::open()).filter(SocketBatch::is_on);
        if batch.is_none() {
            testkit::skip(testkit::Ability::IoUring, "the ring cannot be opened");
        }
        batch
    }

    fn kinds(results: Results) -> Vec<Result<usize, ErrorKind>> {
        results.into_iter().map(|result| result.map_err(|error| error.kind())).collect()
    }

    #[test]
    fn each_socket_has_its_own_bytes_and_result() {
        let Some(mut batch) = open() else { return };
        let (ours, mut clients) = connections(4);
        clients[0].write_all(b"one").unwrap();
        clients[2].write_all(b"more than fits").unwrap();
        drop(clients.pop());
        for ready in [0, 2, 3] {
            ours[ready].peek(&mut [0]).unwrap();
        }
        let mut buffers = [[b'.'; 4]; 4];
        let each = ours.iter().zip(&mut buffers);
        let mut receives: Vec<_> =
            each.map(|(socket, to)| Operation::Receive(&**socket, to)).collect();
        assert_eq!(
            kinds(batch.run(&mut receives)),
            [Ok(3), Err(ErrorKind::WouldBlock), Ok(4), Ok(0)]
        );
        assert_eq!(buffers.as_flattened(), b"one.....more....");
    }

    #[test]
    fn client_that_does_not_read_delays_no_other() {
        let Some(mut batch) = open() else { return };
        let (ours, mut clients) = connections(2);
        let large = vec![7; 1 << 20];
        let mut sent = 0;
        let is_full = (0..1_000).any(|_| {
            let mut sends = [Operation::Send(&*ours[0], &large), Operation::Send(&*ours[1], b"x")];
            let results = kinds(batch.run(&mut sends));
            assert_eq!(results[1], Ok(1));
            clients[1].read_exact(&mut [0]).unwrap();
            sent += results[0].unwrap_or(0);
            results[0] == Err(ErrorKind::WouldBlock)
        });
        assert!(is_full);
        drop(ours);
        assert_eq!(clients[0].read_to_end(&mut Vec::new()).unwrap(), sent);
    }

    #[test]
    fn without_a_ring_nothing_is_done() {
        let (ours, _clients) = connections(1);
        let results = SocketBatch::default().run(&mut [Operation::Send(&*ours[0], b"x")]);
        assert_eq!(kinds(results), [Err(ErrorKind::Interrupted)]);
    }
}
