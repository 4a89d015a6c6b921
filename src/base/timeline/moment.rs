//! The notation of a point in the history, and the choice of its revision.

use super::TimeMark;
use crate::SequenceNumber;
use crate::units::parse_duration;
use jiff::{Span, SpanRelativeTo, Timestamp};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A typed time may be this far ahead, because the clocks of two machines differ.
const FUTURE_MS: u64 = 60_000;
/// If the marks' times jump back by more than this, a leader's clock was wrong.
const SKEW_MS: u64 = 2_000;
const NOTATION: &str = "expected a sequence number, a time with its zone such as \
                        2026-03-01T02:00Z or 2026-03-01T03:00+01:00, or an age such as '10m ago'";
const AGE_NOTATION: &str =
    "expected an age such as '10 minutes ago' or '1h30m ago', in units up to weeks";

/// A point in the history, as a person names it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Moment {
    /// A sequence number.
    Revision(SequenceNumber),
    /// In milliseconds since 1970.
    Time(u64),
}

impl Moment {
    /// Reads `4711`, `2026-03-01T02:00Z`, `2026-03-01 02:00 UTC`, `1h30m ago`, or `2 hours ago`.
    pub fn parse(text: &str, now_ms: u64) -> Result<Self, String> {
        if let Ok(seq) = text.parse() {
            return Ok(Self::Revision(SequenceNumber(seq)));
        }
        if let Some(age) = text.strip_suffix("ago") {
            let age = parse_age(age.trim()).ok_or(AGE_NOTATION)?;
            return Ok(Self::Time(now_ms.saturating_sub(age.as_millis() as u64)));
        }

        let time = parse_time(text).ok_or(NOTATION)?;
        let unix_ms = u64::try_from(time.as_millisecond()).unwrap_or(0);
        if unix_ms > now_ms + FUTURE_MS {
            return Err(format!("this time is in the future; it is now {}", show_time(now_ms)));
        }
        Ok(Self::Time(unix_ms))
    }

    /// The argument of the [view](crate::query::Query::Timeline) that resolves it.
    #[must_use]
    pub const fn viewed_seq(self) -> SequenceNumber {
        match self {
            Self::Revision(seq) => seq,
            Self::Time(_) => SequenceNumber::ZERO,
        }
    }
}

/// Months and years are refused, because their length varies.
fn parse_age(text: &str) -> Option<Duration> {
    // Only the notation of settings has fractions of days.
    if let Ok(age) = parse_duration(text) {
        return Some(age);
    }
    let span: Span = text.parse().ok()?;
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
}

/// Also reads the forms of git and Go, which end with `+0100` and `+0100 CET`.
fn parse_time(text: &str) -> Option<Timestamp> {
    let is_offset = |word: &str| word.starts_with(['+', '-']);
    let words: Vec<&str> = text.split_whitespace().collect();
    let (time, offset) = match &words[..] {
        [time @ .., offset] if is_offset(offset) => (time, *offset),
        [time @ .., offset, _zone] if is_offset(offset) => (time, *offset),
        // The names of other zones are ambiguous.
        [time @ .., "UTC" | "utc" | "GMT"] => (time, "Z"),
        time => (time, ""),
    };
    (time.join(" ") + offset).parse().ok()
}

/// A time in UTC, as [`Moment::parse`] reads it.
#[must_use]
pub fn show_time(unix_ms: u64) -> String {
    let time = Timestamp::from_millisecond(unix_ms.try_into().unwrap_or(i64::MAX));
    format!("{:.3}", time.unwrap_or(Timestamp::MAX))
}

/// What a node or a backup knows about the times and the batches of its history.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
pub struct TimelineView {
    /// Times and batches are recorded after this sequence number; `None` if they are not recorded.
    pub since: Option<u64>,
    /// Later changes have no stored mark yet.
    pub dated_to: Option<u64>,
    /// The oldest sequence number that can be read.
    pub oldest: u64,
    /// The state that a read at the viewed sequence number sees.
    pub whole: u64,
    /// The marks from `oldest` on. Their numbers ascend, but a wrong clock can disorder the times.
    pub marks: Vec<TimeMark>,
}

/// The revision for a [`Moment`], and what the person should know about this choice.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Choice {
    /// The chosen revision.
    pub seq: SequenceNumber,
    /// Why it may differ from what the person meant.
    pub note: Option<String>,
}

impl TimelineView {
    /// The earliest time at which this change is known to have been applied.
    #[must_use]
    pub fn time_of(&self, seq: SequenceNumber) -> Option<u64> {
        if seq.0 <= self.since? || seq.0 < self.oldest {
            return None;
        }
        Some(self.marks.get(self.marks.partition_point(|mark| mark.seq < seq.0))?.unix_ms)
    }

    /// Chooses a state that has no later change, and no part of a batch.
    pub fn choose(&self, moment: Moment) -> Result<Choice, String> {
        let (seq, note) = match moment {
            Moment::Time(unix_ms) => {
                let TimeMark { seq, unix_ms: marked_ms } = self.mark_before(unix_ms)?;
                let [asked, marked] = [unix_ms, marked_ms].map(show_time);
                (seq, Some(format!("using revision {seq}, written at {marked}, for {asked}")))
            }
            Moment::Revision(seq) => (self.whole, self.note_on(seq.0)),
        };
        Ok(Choice { seq: SequenceNumber(seq), note })
    }

    fn note_on(&self, seq: u64) -> Option<String> {
        if self.whole != seq {
            return Some(format!("using revision {}, because {seq} is inside a batch", self.whole));
        }
        let is_unrecorded = seq >= self.oldest && self.since.is_none_or(|since| seq < since);
        is_unrecorded.then(|| {
            format!(
                "warning: revision {seq} may include only a part of a batch, because the cluster \
                 did not record batches at that time"
            )
        })
    }

    fn mark_before(&self, unix_ms: u64) -> Result<TimeMark, String> {
        let Some(first) = self.marks.first() else {
            return Err("the history has no recorded times; use a revision instead. An upgraded \
                        cluster begins to record them after one hour"
                .into());
        };
        let asked = show_time(unix_ms);
        if let Some(marks) = self.dispute(unix_ms) {
            let [ahead, behind] = marks
                .map(|mark| format!("revision {} is dated {}", mark.seq, show_time(mark.unix_ms)));
            return Err(format!(
                "{asked} is ambiguous, because a leader's clock was wrong: {ahead}, but {behind}. \
                 Find the change with beachctl history --times, and pass a revision"
            ));
        }

        let mark = self.marks.iter().take_while(|mark| mark.unix_ms <= unix_ms).last();
        mark.copied().ok_or_else(|| {
            let earliest = show_time(first.unix_ms);
            format!("{asked} is before the earliest time in the history, which is {earliest}")
        })
    }

    /// Two marks whose clocks disagree about this time. A slow clock would select later changes,
    /// and a fast one would lose earlier ones, but the marks cannot show which clock was right.
    fn dispute(&self, unix_ms: u64) -> Option<[TimeMark; 2]> {
        let at = self.marks.iter().rposition(|mark| mark.unix_ms <= unix_ms)?;
        let ahead = *self.marks[..at].iter().max_by_key(|mark| mark.unix_ms)?;
        let behind = self.marks[at];
        (ahead.unix_ms.saturating_sub(behind.unix_ms) > SKEW_MS).then_some([ahead, behind])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO_AM: u64 = 1_772_330_400_000;

    #[test]
    fn notations_name_the_same_time() {
        let parse = |text| Moment::parse(text, TWO_AM + 600_000);
        let shown = show_time(TWO_AM);
        for text in [
            "2026-03-01T02:00Z",
            "2026-03-01 03:00:00+01:00",
            "2026-03-01 02:00:00 UTC",
            "2026-03-01T02:00 UTC",
            "2026-03-01 01:00:00 -0100",
            "2026-03-01 02:00:00.000 +0000 UTC",
            "2026-03-01 03:00:00 +0100 CET",
            "10m ago",
            "10 minutes ago",
            "9m60s ago",
            "0 weeks 0 days 10 mins ago",
            &shown,
        ] {
            assert_eq!(parse(text), Ok(Moment::Time(TWO_AM)), "{text}");
        }
        assert_eq!(parse("7"), Ok(Moment::Revision(SequenceNumber(7))));
        for text in [
            "2026-03-01T02:00",
            "2026-03-01T03:00Z",
            "2026-03-01 02:00 CET",
            "1 month ago",
            "1M ago",
            "-10m ago",
            "10 ago",
            "10m",
            "-1",
            "",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn time_that_two_clocks_dispute_is_refused() {
        let marks = [(2, 50), (3, 60), (4, 10), (5, 20), (6, 80), (7, 90), (8, 89)];
        let marks = marks.map(|(seq, seconds)| TimeMark { seq, unix_ms: seconds * 1_000 });
        let view = TimelineView { marks: marks.into(), ..TimelineView::default() };
        for unix_ms in [15_000, 55_000, 70_000] {
            assert!(view.choose(Moment::Time(unix_ms)).unwrap_err().contains("is ambiguous"));
        }
        let chosen = [89_500, 95_000].map(|ms| view.choose(Moment::Time(ms)).unwrap().seq.0);
        assert_eq!(chosen, [6, 8]);
    }

    #[test]
    fn time_selects_no_later_change() {
        let marks = [(10, 1_000), (20, 2_000)].map(|(seq, unix_ms)| TimeMark { seq, unix_ms });
        let view = TimelineView {
            since: Some(5),
            dated_to: Some(20),
            oldest: 1,
            whole: 3,
            marks: marks.into(),
        };
        let chosen =
            [999, 1_000, 1_999, 9_000].map(|ms| Some(view.choose(Moment::Time(ms)).ok()?.seq.0));
        assert_eq!(chosen, [None, Some(10), Some(10), Some(20)]);

        let times = [5, 6, 11, 21].map(|seq| view.time_of(SequenceNumber(seq)));
        assert_eq!(times, [None, Some(1_000), Some(2_000), None]);
        assert!(view.note_on(3).unwrap().contains("only a part of a batch"));
    }
}
