//! The data directory without a running node: opening it, and the commands that check, restore, or
//! repair it.

pub mod backup;
pub mod import;
pub mod jump;
pub mod lockout;
pub mod open;
pub mod recover;
pub mod rejoin;
mod renumber;
pub mod restore;
pub mod seed;
pub mod target;
pub mod verify;
