//! What other crates of BeachDB need beyond the released API.

pub use crate::recovery::{open_remains, read_remains};
pub use crate::writer::retire_segments;
