//! Checks whether an admin can log in to the data of a directory that no node has opened yet.

use crate::{Logins, Replicated};
use beachdb_base::limits::MAX_SESSIONS;
use beachdb_engine::checkpoint::ENGINE_DIR;
use beachdb_engine::{Engine, EngineOptions};
use beachdb_env::Env;
use std::path::Path;

/// What to do if no admin could log in at a node with these settings. Blocks.
pub fn lockout_advice(
    env: &Env,
    dir: &Path,
    logins: Logins,
    accepts_certificates: bool,
) -> Option<&'static str> {
    // The start of the node reports files that cannot be read.
    let engine = Engine::open_to_look(env, EngineOptions::new(dir.join(ENGINE_DIR))).ok()?;
    let rows = Replicated::of_engine(MAX_SESSIONS, &engine).ok()?;
    if !rows.users().are_required_with(logins) {
        return None;
    }
    rows.users().lockout_advice(accepts_certificates)
}
