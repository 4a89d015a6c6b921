//! Released items that `beachctl` no longer uses.

/// The texts of `--help`.
pub mod help {
    pub use crate::cli::help::{complete, overview};

    /// The help template of `beachctl` and of its prompt.
    #[must_use]
    pub fn template() -> String {
        crate::cli::help::template::<crate::cli::args::Command>()
    }
}
