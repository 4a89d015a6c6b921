//! [`Download`]: sends a file as fast as the client reads it, and then its SHA-256.

use crate::Status;
use crate::bolt::BoltWriter;
use crate::call::Call;
use crate::messages::SnapshotResponse;
use beachdb_base::SequenceNumber;
use bytes::Bytes;
use ring::digest::{Context, SHA256};

/// The maximum number of the file's bytes in one response.
const BLOB_BYTES: usize = 32 << 10;
/// Pages are collected until they have this size, so that most responses are full.
const BATCH_BYTES: usize = 8 * BLOB_BYTES;

pub(super) struct Download<'a> {
    call: &'a Call,
    revision: SequenceNumber,
    file_bytes: u64,
    sent_bytes: u64,
    hash: Context,
}

impl<'a> Download<'a> {
    pub fn new(call: &'a Call, revision: SequenceNumber, file_bytes: u64) -> Self {
        Self { call, revision, file_bytes, sent_bytes: 0, hash: Context::new(&SHA256) }
    }

    /// Sends the new pages of the file, if they fill a batch.
    pub async fn send_batch(&mut self, file: &mut BoltWriter) {
        if file.output_bytes() >= BATCH_BYTES {
            self.send(file).await;
        }
    }

    /// Sends the last pages and the checksum.
    pub async fn finish(mut self, mut file: BoltWriter) -> Result<(), Status> {
        if file.finish() != self.file_bytes {
            return Err(Status::reads_differ());
        }
        self.send(&mut file).await;

        self.respond(Bytes::copy_from_slice(self.hash.clone().finish().as_ref()));
        Ok(())
    }

    async fn send(&mut self, file: &mut BoltWriter) {
        let mut output = Bytes::from(file.take_output());
        let _output = self.call.hold(output.len());
        while !output.is_empty() {
            let blob = output.split_to(output.len().min(BLOB_BYTES));
            self.hash.update(&blob);
            self.sent_bytes += blob.len() as u64;
            self.respond(blob);
            self.call.writable().await;
        }
    }

    fn respond(&self, blob: Bytes) {
        let header = self.call.header(self.revision);
        let remaining_bytes = self.file_bytes.saturating_sub(self.sent_bytes);
        let version = self.call.shared().api.settings.version.of_storage().unwrap_or_default();
        self.call.send(&SnapshotResponse { header, remaining_bytes, blob, version });
    }
}
