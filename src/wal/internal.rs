//! What other crates of BeachDB need beyond the released API.

pub use crate::lost_end::was_left_open;
pub use crate::obsolete::newest_state;
pub use crate::recovery::{open_from, open_remains, read_from, read_remains};
pub use crate::writer::retire_segments;
