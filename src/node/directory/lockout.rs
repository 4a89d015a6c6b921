//! Checks whether an admin can log in to the data of a directory that no node has opened yet.

use super::jump::DataEnd;
use crate::Logins;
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
    let rows = DataEnd::of_engine(env, dir)?.rows;
    if !rows.users().are_required_with(logins) {
        return None;
    }
    rows.users().lockout_advice(accepts_certificates)
}
