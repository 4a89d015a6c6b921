//! The past of the keys: the recent changes, and the times of all of them.

pub mod change_buffer;
pub mod timeline;
