//! The disk of a node: its free space, its directories, and its read errors.

pub mod data_dir;
pub mod files;
pub mod first_entries;
pub mod moved_keys;
pub mod note;
pub mod read_faults;
pub mod region_dirs;
pub mod space;
