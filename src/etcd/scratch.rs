//! [`Scratch`]: a temporary file for a call whose data exceeds its memory.
//!
//! The file has no name, so its space is free as soon as the call or the process ends. It consists
//! of blocks with checksums. All I/O runs in jobs of the server.

use crate::Status;
use crate::ask::Ask;
use crate::call::{Call, unexpected};
use crate::port::{ScratchFile, ScratchJob};
use beachdb_base::access::SERVER_USER;
use beachdb_base::checksum;
use beachdb_proto::Response;
use bytes::Bytes;
use std::sync::{Arc, OnceLock};

const BLOCK_BYTES: usize = 16 << 10;
/// A block begins with its checksum and the length of its content.
const HEAD_BYTES: usize = 8;
pub(crate) const CONTENT_BYTES: usize = BLOCK_BYTES - HEAD_BYTES;
/// Blocks are collected until they have this size.
const WRITE_BYTES: usize = 256 << 10;

pub(crate) struct Scratch<'a> {
    call: &'a Call,
    /// The first write creates it.
    file: Arc<OnceLock<Box<dyn ScratchFile>>>,
    written_blocks: u64,
    unwritten: Vec<u8>,
}

impl<'a> Scratch<'a> {
    pub fn new(call: &'a Call) -> Self {
        Self { call, file: Arc::default(), written_blocks: 0, unwritten: Vec::new() }
    }

    /// The number of the next block.
    pub const fn end(&self) -> u64 {
        self.written_blocks + (self.unwritten.len() / BLOCK_BYTES) as u64
    }

    /// Adds a block. It can be read after a [`Scratch::flush`].
    pub async fn append(&mut self, content: &[u8]) -> Result<(), Status> {
        assert!(content.len() <= CONTENT_BYTES);
        let end = self.unwritten.len() + BLOCK_BYTES;
        let head = [checksum_of(self.end(), content), content.len() as u32];
        self.unwritten.extend(head.map(u32::to_be_bytes).as_flattened());
        self.unwritten.extend(content);
        self.unwritten.resize(end, 0);
        if end >= WRITE_BYTES { self.flush().await } else { Ok(()) }
    }

    pub async fn flush(&mut self) -> Result<(), Status> {
        let offset = self.written_blocks * BLOCK_BYTES as u64;
        self.written_blocks = self.end();
        let (file, bytes) = (Arc::clone(&self.file), std::mem::take(&mut self.unwritten));
        let write: ScratchJob = Box::new(move |create| {
            let file = match file.get() {
                Some(file) => file,
                None => create().map(|new| file.get_or_init(|| new))?,
            };
            file.write_at(offset, &bytes).map(|()| Vec::new())
        });
        self.run(write).await.map(drop)
    }

    /// The content of a block.
    pub async fn read(&self, number: u64) -> Result<Bytes, Status> {
        loop {
            match self.run(self.read_job(number)).await {
                Err(status) if status.is_overload() => self.call.sleep().await,
                result => return result,
            }
        }
    }

    fn read_job(&self, number: u64) -> ScratchJob {
        let file = Arc::clone(&self.file);
        Box::new(move |_| {
            let mut block = vec![0; BLOCK_BYTES];
            let file = file.get().expect("the block was written");
            file.read_at(number * BLOCK_BYTES as u64, &mut block)?;

            let [sum, len] =
                [0, 4].map(|at| u32::from_be_bytes(*block[at..].first_chunk().unwrap()));
            let content = block[HEAD_BYTES..].get(..len as usize);
            let content = content.filter(|content| checksum_of(number, content) == sum);
            content.map(<[u8]>::to_vec).ok_or_else(|| "a temporary file is damaged".to_owned())
        })
    }

    async fn run(&self, job: ScratchJob) -> Result<Bytes, Status> {
        match self.call.ask(Ask::Scratch(job)).await? {
            Response::Value { value, .. } => Ok(value),
            _ => Err(unexpected()),
        }
    }
}

impl Drop for Scratch<'_> {
    /// Closing a large file takes long, so a job does it.
    fn drop(&mut self) {
        let file = std::mem::take(&mut self.file);
        if file.get().is_some() {
            let close: ScratchJob = Box::new(move |_| {
                drop(file);
                Ok(Vec::new())
            });
            self.call.shared().send_detached(SERVER_USER, Ask::Scratch(close));
        }
    }
}

fn checksum_of(number: u64, content: &[u8]) -> u32 {
    checksum::extend(checksum::seeded(number), content)
}
