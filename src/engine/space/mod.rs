//! Disk space: which data must stay, how much is garbage, and when files are removed.
//!
//! | file | what |
//! |---|---|
//! | `history` | the pins and the floor, which keep old versions readable |
//! | `owned_keys` | the range of keys that is left after a split |
//! | `sampler`, `superseded`, `census` | how large the history and the garbage are |
//! | `usage` | the same for each key |
//! | `table_dir`, `unused_files`, `gradual_removal` | the sstables' files, and their removal |

pub(crate) mod census;
pub(crate) mod gradual_removal;
pub(crate) mod history;
pub(crate) mod owned_keys;
pub(crate) mod sampler;
pub(crate) mod superseded;
pub(crate) mod table_dir;
pub(crate) mod unused_files;
pub(crate) mod usage;
