//! What the programs share that speak to a person: text in columns, JSON lines, lines on stderr,
//! man pages, and completions.
//!
//! This crate is internal to BeachDB. Its API may change in any release.

/// A line on stderr. The standard macro of this name panics if stderr is closed, and the exit code
/// is lost.
#[macro_export]
macro_rules! eprintln {
    ($($line:tt)*) => {
        $crate::text::print_to_stderr(::std::format_args!($($line)*))
    };
}

pub mod json;
#[allow(clippy::disallowed_methods, reason = "it writes files for the user")]
pub mod pages;
pub mod text;

/// The first line in the help of every program.
pub const TAGLINE: &str = "A Raft-replicated key-value database that shows its work";
