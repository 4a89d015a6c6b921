//! Runs the work of etcd's calls on their temporary files.
//!
//! Invariant: such a file never makes the node full. It leaves twice the reserve free, so that
//! writes have space while it exists.

use super::context::Context;
use crate::jobs::{self, JobResult};
use beachdb_base::SequenceNumber;
use beachdb_base::breakdown::Breakdown;
use beachdb_env::{Disk, File, Lane, OpenMode};
use beachdb_etcd::{ScratchFile, ScratchJob};
use beachdb_node::Origin;
use beachdb_proto::{Effect, ErrorCode, ErrorReply, Opcode, Response};
use std::path::PathBuf;
use std::sync::Arc;

/// The name of a file from its creation to its removal, which follows at once.
const NAME: &str = "scratch.tmp";

#[derive(Clone)]
struct Place {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    least_free_bytes: u64,
    /// The free space of a volume in memory counts only files with names.
    is_in_memory: bool,
}

struct Unnamed(Place, Arc<dyn File>);

pub(super) fn submit(cx: &mut Context, origin: Origin, job: ScratchJob) {
    let config = cx.service.node().config();
    let place = Place {
        disk: Arc::clone(&cx.disk),
        dir: config.dir.clone(),
        least_free_bytes: 2 * config.reserve_bytes,
        is_in_memory: cx.settings.reloader.config().sizes.capacity.is_some(),
    };

    // The lane is ordered, so no two jobs use the name at the same time.
    let work = move || JobResult::Scratch(origin, job(&|| place.create()));
    jobs::submit(&*cx.jobs, Lane::Maintenance, work);
}

/// Passes the result of such a job to its call.
pub(super) fn reply(cx: &mut Context, origin: Origin, result: Result<Vec<u8>, String>) {
    let seq = SequenceNumber::ZERO;
    let response = match result {
        Ok(value) => Response::Value { seq, applied: seq, value: value.into() },
        Err(why) => Response::Error(ErrorReply::new(ErrorCode::ReadError, Effect::None, why)),
    };
    cx.reply(origin, Opcode::Admin, response, Breakdown::begun(cx.now, 0));
}

impl Place {
    fn create(&self) -> Result<Box<dyn ScratchFile>, String> {
        // A crash may have left the name behind.
        let path = self.dir.join(NAME);
        _ = self.disk.remove(&path);
        let file = self.disk.open(&path, OpenMode::CreateNew).map_err(|e| e.to_string())?;
        self.disk.remove(&path).map_err(|e| e.to_string())?;
        Ok(Box::new(Unnamed(self.clone(), file)))
    }
}

impl ScratchFile for Unnamed {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), String> {
        let Self(place, file) = self;
        let len = bytes.len() as u64;
        let free = place.disk.free_bytes(&place.dir).map_err(|e| e.to_string())?;
        let uncounted = if place.is_in_memory { offset } else { 0 };
        if free < place.least_free_bytes + uncounted + len {
            return Err("the disk has no space for a temporary file".to_owned());
        }
        let written = file.write_at(offset, bytes).and_then(|()| file.write_behind(offset, len));
        written.map_err(|e| e.to_string())
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> Result<(), String> {
        self.1.read_exact_at(offset, bytes).map_err(|e| e.to_string())
    }
}
