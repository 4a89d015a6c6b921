//! [`HelloExtensions`]: the facts in HELLO for which its layout has no field.
//!
//! The layout never changes, and a claim must count before any reply. So these facts follow the
//! name of the software as words of the form `NAME=HEX`, which older versions ignore.

use beachdb_base::LogIndex;
use std::fmt::Write;

const TOKEN: &str = "token";
const NAME: &str = "name";
const ALONE: &str = "alone";
const VOTERS: &str = "voters";
const FLAGS: &str = "flags";
const MIXED: &str = "mixed";

/// The kind of flags that a node was started with.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Flags {
    /// BeachDB's own, which have neither a name nor a token.
    #[default]
    Native = 0,
    /// etcd's, with `--initial-cluster-state new`.
    Founder = 1,
    /// etcd's, with `--initial-cluster-state existing`. No cluster has checked its token.
    Joiner = 2,
}

/// The words of one HELLO. Each one is optional.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HelloExtensions {
    /// The hash of the sender's `--initial-cluster-token`.
    pub token: Option<u64>,
    /// The hash of the name that the called member has in the sender's roster.
    pub name: Option<u64>,
    /// The sender is the only voter in its newest membership, which this entry has set.
    pub alone_since: Option<LogIndex>,
    /// The entry that has made it the only voter.
    pub voters_since: Option<LogIndex>,
    /// How the sender was started.
    pub flags: Option<Flags>,
    /// The called member had a token that differs from that of the sender.
    pub is_mixed: bool,
}

impl HelloExtensions {
    /// Appends the words to the name of the software.
    pub(super) fn after(self, mut software: String) -> String {
        let words = [
            (TOKEN, self.token),
            (NAME, self.name),
            (MIXED, self.is_mixed.then_some(1)),
            (ALONE, self.alone_since.map(|index| index.0)),
            (VOTERS, self.voters_since.map(|index| index.0)),
            (FLAGS, self.flags.map(|flags| flags as u64)),
        ];
        for (key, value) in words {
            if let Some(value) = value {
                write!(software, " {key}={value:x}").expect("writing to a string");
            }
        }
        software
    }

    /// Ignores all unknown words.
    #[must_use]
    pub fn parse(software: &str) -> Self {
        let find = |key: &str| {
            let mut words = software.split(' ').filter_map(|word| word.split_once('='));
            let (_, value) = words.find(|(found, _)| *found == key)?;
            u64::from_str_radix(value, 16).ok()
        };
        let kinds = [Flags::Native, Flags::Founder, Flags::Joiner];
        Self {
            token: find(TOKEN),
            is_mixed: find(MIXED).is_some(),
            name: find(NAME),
            alone_since: find(ALONE).map(LogIndex),
            voters_since: find(VOTERS).map(LogIndex),
            flags: kinds.into_iter().find(|kind| find(FLAGS) == Some(*kind as u64)),
        }
    }
}
