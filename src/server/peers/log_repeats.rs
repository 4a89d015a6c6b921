//! Suppresses repeated log lines. A line is logged at most once a minute, with the number of
//! suppressed repeats.

use beachdb_base::Nanos;
use std::collections::BTreeMap;

/// A line is repeated after this long, if it still happens.
const REPEAT_NS: u64 = 60_000_000_000;
/// The most lines that are remembered. Any node on the network can cause new ones.
const MAX_LINES: usize = 64;

/// The recent lines, each with its time and its number of suppressed repeats.
#[derive(Debug, Default)]
pub struct LogRepeats {
    logged: BTreeMap<String, (Nanos, u64)>,
}

impl LogRepeats {
    /// Returns the text to log for `line`: the line itself, the line with a count, or nothing.
    pub fn filter(&mut self, now: Nanos, line: &str) -> Option<String> {
        if let Some((at, held_back)) = self.logged.get_mut(line) {
            if now.since(*at) < REPEAT_NS {
                *held_back += 1;
                return None;
            }
            let times = std::mem::take(held_back);
            *at = now;
            return Some(match times {
                0 => line.to_owned(),
                _ => format!("{line} held_back={times}"),
            });
        }
        if self.logged.len() >= MAX_LINES {
            let oldest = self.logged.iter().min_by_key(|(_, (at, _))| *at).map(|(l, _)| l.clone());
            oldest.map(|line| self.logged.remove(&line));
        }
        self.logged.insert(line.to_owned(), (now, 0));
        Some(line.to_owned())
    }

    /// Forgets a line, so that its next occurrence is logged at once.
    pub fn forget(&mut self, line: &str) {
        self.logged.remove(line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_said_once_a_minute_with_how_often_it_was_held_back() {
        let mut quiet = LogRepeats::default();
        let at = |s: u64| Nanos(s * 1_000_000_000);
        assert_eq!(quiet.filter(at(0), "a").as_deref(), Some("a"));
        for s in 1..60 {
            assert_eq!(quiet.filter(at(s), "a"), None);
        }
        assert_eq!(quiet.filter(at(61), "a").as_deref(), Some("a held_back=59"));
        quiet.forget("a");
        assert_eq!(quiet.filter(at(62), "a").as_deref(), Some("a"));
    }

    #[test]
    fn a_peer_with_many_lines_takes_no_memory() {
        let mut quiet = LogRepeats::default();
        for n in 0..10_000 {
            quiet.filter(Nanos(n), &n.to_string());
        }
        assert!(quiet.logged.len() <= MAX_LINES);
    }
}
