//! [`Proxy`]: a network between clients and one node that can hang, and lose a reply.

use beachdb_proto::Opcode;
use beachdb_proto::frame::HEADER_BYTES;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

/// Where a frame has its opcode.
const OPCODE_AT: usize = 5;

#[derive(Default)]
struct Faults {
    hangs: AtomicBool,
    /// The frames so far, in both directions.
    frames: Mutex<Vec<Vec<u8>>>,
    /// The next reply to each of these is lost.
    to_lose: Mutex<Vec<u8>>,
}

/// A relay between a client and a node, which a test can interrupt. Its threads end with the test
/// program.
pub struct Proxy {
    pub listen: String,
    faults: Arc<Faults>,
}

impl Proxy {
    pub fn to(node: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let listen = listener.local_addr().expect("it is bound").to_string();
        let (faults, node) = (Arc::<Faults>::default(), node.to_owned());
        let shared = Arc::clone(&faults);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect(&node) else { return };
                for (from, to) in [(&client, &server), (&server, &client)] {
                    let [from, to] = [from, to].map(|end| end.try_clone().expect("a copy"));
                    let faults = Arc::clone(&shared);
                    std::thread::spawn(move || faults.forward(from, to));
                }
            }
        });
        Self { listen, faults }
    }

    /// Whether all bytes are dropped from now on. The connections remain open.
    pub fn hang(&self, hangs: bool) {
        self.faults.hangs.store(hangs, SeqCst);
    }

    /// Closes the connection instead of forwarding the next reply to such a request.
    pub fn lose_reply_to(&self, opcode: Opcode) {
        self.faults
            .to_lose
            .lock()
            .expect("no panic")
            .push(opcode.byte() | beachdb_proto::REPLY_BIT);
    }

    /// The bodies of such requests that were forwarded.
    pub fn requests(&self, opcode: Opcode) -> Vec<Vec<u8>> {
        let frames = self.faults.frames.lock().expect("no panic");
        let requests = frames.iter().filter(|frame| frame.get(OPCODE_AT) == Some(&opcode.byte()));
        requests.map(|frame| frame[HEADER_BYTES..].to_vec()).collect()
    }

    /// How many such requests were forwarded.
    pub fn count(&self, opcode: Opcode) -> usize {
        self.requests(opcode).len()
    }
}

impl Faults {
    /// The frames of these tests are short, and one is in flight at a time. So each read is one
    /// frame.
    fn forward(&self, mut from: TcpStream, mut to: TcpStream) {
        let mut frame = [0; 16 << 10];
        while let Ok(read @ 1..) = from.read(&mut frame) {
            if self.hangs.load(SeqCst) {
                continue;
            }
            let opcode = frame[OPCODE_AT];
            self.frames.lock().expect("no panic").push(frame[..read].to_vec());
            let mut to_lose = self.to_lose.lock().expect("no panic");
            let is_lost = to_lose.extract_if(.., |byte| *byte == opcode).next().is_some();
            drop(to_lose);
            if is_lost || to.write_all(&frame[..read]).is_err() {
                break;
            }
        }
        // The other side may have closed it.
        drop(to.shutdown(Shutdown::Both));
    }
}
