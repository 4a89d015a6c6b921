//! [`unpack`]: checks the sstables of a snapshot that is not for a running engine, such as one in a
//! backup.

use super::body::SnapshotBody;
use super::install::check_sstable;
use crate::manifest::edit::TableMeta;
use crate::manifest::state::State;
use beachdb_env::File;
use std::sync::Arc;

/// Checks every block of each sstable in `body`, syncs it, and returns the state that they form.
/// `open` returns the file of each sstable, in the order of the snapshot's stream.
pub fn unpack(
    body: &SnapshotBody,
    mut open: impl FnMut(&TableMeta) -> Result<Arc<dyn File>, String>,
) -> Result<State, String> {
    let mut checked = Vec::with_capacity(body.tables.len());
    for meta in &body.tables {
        checked.push(check_sstable(open(meta)?, meta.clone()).map_err(|e| e.to_string())?);
    }
    let next_file = body.tables.iter().map(|meta| meta.number + 1).max().unwrap_or(1);
    let mut state = body.state(next_file, checked)?;
    // No log precedes this state.
    state.installed = None;
    Ok(state)
}
