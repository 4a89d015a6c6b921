//! Hints on stderr for an argument that ends with `*`, which `beachctl` takes as an ordinary byte.
//!
//! A read gives its hint only if it has found nothing, because real keys may end with `*`. A
//! command whose result cannot show the mistake asks [`is_suspected`] instead.

use super::readable::quote;

/// Whether the argument looks like a pattern. `--raw`, `--hex`, and an escape all mean the byte.
pub fn is_suspected(argument: &str, raw: bool) -> bool {
    !raw && argument.ends_with('*')
}

/// Gives the hint for a key. `instead` is the option or the command that takes a prefix.
pub fn hint_for_key(key: &[u8], instead: &str) {
    hint(key, "is one key", instead);
}

/// Gives the hint for the start of a range.
pub fn hint_for_start(start: &[u8], instead: &str) {
    hint(start, "is the start of a range, and not a pattern", instead);
}

/// Gives the hint for a prefix.
pub fn hint_for_prefix(prefix: &[u8]) {
    if let Some(meant) = prefix.strip_suffix(b"*") {
        eprintln!("beachctl: prefixes have no wildcards; did you mean {}?", quote(meant));
    }
}

fn hint(key: &[u8], meaning: &str, instead: &str) {
    let Some(prefix) = key.strip_suffix(b"*") else { return };
    let (key, prefix) = (quote(key), quote(prefix));
    eprintln!("beachctl: {key} {meaning}; for all keys with a prefix, use {instead} {prefix}");
}
