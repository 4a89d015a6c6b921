//! Options and values that several commands share.

use beachdb_base::address::{Address, AddressError};
use beachdb_base::text_reader::Decoding;
use beachdb_base::timeline::Moment;
use beachdb_base::units::parse_duration;
use beachdb_base::{NodeId, SequenceNumber};
use beachdb_env::os::wall_clock;
use clap::Args as ClapArgs;
use encoding_rs::Encoding;
use std::path::PathBuf;
use std::time::Duration;

/// The condition under which a key is written.
#[derive(ClapArgs, Debug)]
pub struct Conditions {
    /// Change nothing if the key exists
    #[arg(long, conflicts_with_all = ["if_exists", "if_seq"])]
    pub if_absent: bool,
    /// Change nothing unless the key exists
    #[arg(long, conflicts_with = "if_seq")]
    pub if_exists: bool,
    /// Change nothing unless the key has this revision, as printed by get --with-seq
    #[arg(long, value_name = "SEQ", value_parser = clap::value_parser!(u64).range(1..))]
    pub if_seq: Option<u64>,
}

/// What `load`, `import`, and `table load` have in common.
#[derive(ClapArgs, Debug)]
pub struct Sending {
    /// Maximum number of lines in a batch
    #[arg(long, hide_short_help = true, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub batch_lines: u32,
    /// Maximum number of batches in flight [default: 8; always 1 with --exactly-once]
    #[arg(long, hide_short_help = true, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub pipeline: Option<u32>,
    /// Start at this line, and skip all earlier lines
    #[arg(long, default_value_t = 1, value_name = "LINE", value_parser = clap::value_parser!(u64).range(1..))]
    pub resume_from: u64,
    /// Append a line to this file for each acknowledged batch
    #[arg(long, hide_short_help = true, value_name = "FILE")]
    pub ack_log: Option<PathBuf>,
}

/// The encoding of a file that people edit.
#[derive(ClapArgs, Clone, Copy, Debug, Default)]
pub struct Encoded {
    /// The encoding, such as windows-1252 or shift_jis [default: UTF-8, or what a byte-order mark
    /// names]
    #[arg(long, value_name = "NAME", value_parser = parse_encoding)]
    encoding: Option<&'static Encoding>,
}

impl Encoded {
    /// With `raw`, a file without a named encoding may have any bytes.
    pub fn decoding(self, raw: bool) -> Decoding {
        match self.encoding {
            Some(encoding) => Decoding::Text(encoding),
            None if raw => Decoding::Bytes,
            None => Decoding::UTF_8,
        }
    }
}

fn parse_encoding(label: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(label.as_bytes())
        .ok_or("expected a name such as utf-8, utf-16le, windows-1250, koi8-r, gbk, or shift_jis")
}

/// Which ends of a deleted range may be empty. An unset variable of a script is empty, too.
#[derive(ClapArgs, Clone, Copy, Debug, Default)]
pub struct OpenRange {
    /// Allow an empty START, which deletes from the first key in the database
    #[arg(long)]
    open_start: bool,
    /// Allow an empty END, which deletes up to the last key in the database
    #[arg(long)]
    open_end: bool,
}

impl OpenRange {
    /// Refuses an empty end without its flag.
    pub fn check(self, start: &[u8], end: &[u8]) -> Result<(), String> {
        let (meaning, flags) = match (start.is_empty(), end.is_empty()) {
            (true, true) if !self.open_start || !self.open_end => {
                ("START and END are empty, so every key", "--open-start --open-end")
            }
            (true, _) if !self.open_start => {
                ("START is empty, so all keys before END", "--open-start")
            }
            (_, true) if !self.open_end => {
                ("END is empty, so all keys from START on", "--open-end")
            }
            _ => return Ok(()),
        };
        Err(format!("{meaning} would be deleted. If you mean that, add {flags}"))
    }
}

/// Reads a revision or a time.
pub fn parse_moment(text: &str) -> Result<Moment, String> {
    Moment::parse(text, wall_clock().as_millis() as u64)
}

/// The same, but 0 does not stand for the present.
pub fn parse_past_moment(text: &str) -> Result<Moment, String> {
    match parse_moment(text)? {
        Moment::Revision(SequenceNumber::ZERO) => {
            Err("0 is not in the history, whose first sequence number is 1".into())
        }
        moment => Ok(moment),
    }
}

/// How long to wait for a node to catch up.
#[derive(ClapArgs, Debug, Clone, Copy)]
pub struct Wait {
    /// How long to wait until the node has caught up; progress is printed to stderr
    #[arg(long, value_parser = parse_duration, default_value = "10m")]
    pub wait: Duration,
}

/// A node and where its peers reach it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeAt {
    pub node: u64,
    /// `HOST:PORT` of its peer port.
    pub address: String,
}

/// Reads `N=HOST:PORT`.
pub fn parse_node_at(text: &str) -> Result<NodeAt, AddressError> {
    let (NodeId(node), address) = Address::parse_node(text)?;
    Ok(NodeAt { node, address: address.to_string() })
}

/// Reads `HOST:PORT` of a peer port.
pub fn parse_address(text: &str) -> Result<String, AddressError> {
    Address::parse_remote(text).map(|address| address.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_of_a_new_member_is_checked() {
        let added = NodeAt { node: 4, address: "10.0.0.4:7401".into() };
        assert_eq!(parse_node_at("4=10.0.0.4:7401"), Ok(added));
        for (text, why) in [
            ("4=10.0.0.4:7401;5=10.0.0.5:7401", "`;` after"),
            ("4=http://10.0.0.4:7401", "remove `http://`"),
            ("4=10.0.0.4:0", "port 0"),
            ("10.0.0.4:7401", "has no `=`"),
        ] {
            let error = parse_node_at(text).unwrap_err().to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
        assert_eq!(parse_address("10.0.0.4:0"), Err(AddressError::PortZero));
    }
}
