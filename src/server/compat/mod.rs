//! Released items that the server no longer needs. Each is re-exported at its released path.

pub mod sink;
