//! Sizes and durations as text: `64MiB`, `1.5GiB`, `250ms`, `5min`. Every flag and setting uses the
//! same notation.
//!
//! | size | bytes | | time | |
//! |---|---|---|---|---|
//! | `64M`, `64MiB` | 64 × 1024 × 1024 | | `250ms`, `10s`, `5min` or `5m` | also `ns`, `us` |
//! | `64MB` | 64 × 1000 × 1000 | | `2h`, `1d` | days have 24 hours |
//!
//! A single letter counts by 1024, as in systemd, RocksDB, Docker, and GNU's tools; these and the
//! standards count `MB` by 1000. Redis does the reverse, and only in small letters: `64mb` and
//! `64m` are refused, so that no user gets another size than the one meant. A bare number is bytes
//! for a size; a duration must name its unit. Nothing overflows silently.

use std::time::Duration;

/// For the help of programs that take them.
pub const NOTATION: &str = "Sizes: 64M and 64MiB use powers of 1024, 64MB uses powers of 1000. Times: 250ms, 10s, \
5min, 2h, 1d. Both accept fractions: 1.5GiB.";

/// The units of sizes, as errors name them.
const SIZES: &str = "K M G T or KiB MiB GiB TiB (powers of 1024), kB MB GB TB (powers of 1000), B";
/// The units of times, as errors name them.
const TIMES: &str = "ns us ms s min h d";

/// Why a size or a duration could not be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant has its message")]
pub enum UnitError {
    #[error("`{text}` does not begin with a number")]
    NoNumber { text: String },
    #[error("`{text}`: the unit is missing, expected one of: {expected}")]
    MissingUnit { text: String, expected: &'static str },
    #[error("`{text}` has the unit `{unit}`, expected one of: {expected}")]
    UnknownUnit { text: String, unit: String, expected: &'static str },
    #[error("`{text}` is not a whole number of {smallest}s")]
    NotWhole { text: String, smallest: &'static str },
    #[error("`{text}` is too large")]
    TooLarge { text: String },
}

/// Reads a number of bytes: `4096`, `64M` or `64MiB` (by 1024), `1.5GiB`, or `10MB` (by 1000). The
/// result is rounded down to whole bytes.
pub fn parse_bytes(text: &str) -> Result<u64, UnitError> {
    let number = Number::of(text)?;
    let factor: u64 = match number.unit {
        "" | "B" => 1,
        "K" | "KiB" => 1 << 10,
        "M" | "MiB" => 1 << 20,
        "G" | "GiB" => 1 << 30,
        "T" | "TiB" => 1 << 40,
        "kB" | "KB" => 1_000,
        "MB" => 1_000_000,
        "GB" => 1_000_000_000,
        "TB" => 1_000_000_000_000,
        _ => return Err(number.unknown_unit(SIZES)),
    };
    number.times(factor, "byte")
}

/// Reads a duration: `500ns`, `10us`, `250ms`, `1.5s`, `5min` or `5m`, `1h`, `1d`.
pub fn parse_duration(text: &str) -> Result<Duration, UnitError> {
    let number = Number::of(text)?;
    let factor: u64 = match number.unit {
        "" => return Err(UnitError::MissingUnit { text: number.text.to_owned(), expected: TIMES }),
        "ns" => 1,
        "us" | "µs" => 1_000,
        "ms" => 1_000_000,
        "s" | "sec" => 1_000_000_000,
        "m" | "min" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        "d" => 86_400_000_000_000,
        _ => return Err(number.unknown_unit(TIMES)),
    };
    number.times(factor, "nanosecond").map(Duration::from_nanos)
}

/// Writes a number of bytes as [`parse_bytes`] reads it, in the largest unit that it is a whole
/// number of: `64MiB`, `1000B`.
#[must_use]
pub fn show_bytes(bytes: u64) -> String {
    let units = [(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    show(bytes, &units, "B")
}

/// Writes a duration as [`parse_duration`] reads it, in the largest unit that it is a whole number
/// of: `10m`, `250ms`. Durations are capped at 584 years.
#[must_use]
pub fn show_duration(duration: Duration) -> String {
    let units = [
        (3_600_000_000_000, "h"),
        (60_000_000_000, "m"),
        (1_000_000_000, "s"),
        (1_000_000, "ms"),
        (1_000, "us"),
    ];
    show(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX), &units, "ns")
}

fn show(number: u64, units: &[(u64, &str)], smallest: &str) -> String {
    let whole =
        units.iter().find(|(factor, _)| number >= *factor && number.is_multiple_of(*factor));
    match whole {
        Some((factor, unit)) => format!("{}{unit}", number / factor),
        None => format!("{number}{smallest}"),
    }
}

/// A number and its unit.
struct Number<'t> {
    text: &'t str,
    whole: u64,
    /// The digits after the point.
    fraction: &'t str,
    unit: &'t str,
}

impl<'t> Number<'t> {
    fn of(text: &'t str) -> Result<Self, UnitError> {
        let text = text.trim();
        let digits = |text: &'t str| {
            text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()))
        };
        let (whole, rest) = digits(text);
        if whole.is_empty() {
            return Err(UnitError::NoNumber { text: text.to_owned() });
        }
        let whole = whole.parse().map_err(|_| UnitError::TooLarge { text: text.to_owned() })?;
        let (fraction, unit) = match rest.strip_prefix('.').map(digits) {
            Some((fraction, unit)) if !fraction.is_empty() => (fraction, unit),
            _ => ("", rest),
        };
        Ok(Self { text, whole, fraction, unit: unit.trim_start() })
    }

    /// Multiplies the number by `factor`, to convert it to the smallest unit. A number that is
    /// given in that unit must be whole.
    fn times(&self, factor: u64, smallest: &'static str) -> Result<u64, UnitError> {
        let text = || self.text.to_owned();
        if factor == 1 && !self.fraction.is_empty() {
            return Err(UnitError::NotWhole { text: text(), smallest });
        }
        // Further digits are too small to change the result.
        let mut part = 0_u128;
        let mut scale = 1_u128;
        for digit in self.fraction.bytes().take(18) {
            part = part * 10 + u128::from(digit - b'0');
            scale *= 10;
        }
        let part = u128::from(factor) * part / scale;
        let all = u128::from(self.whole) * u128::from(factor) + part;
        u64::try_from(all).map_err(|_| UnitError::TooLarge { text: text() })
    }

    fn unknown_unit(&self, expected: &'static str) -> UnitError {
        UnitError::UnknownUnit { text: self.text.to_owned(), unit: self.unit.to_owned(), expected }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_durations_read_as_written() {
        assert_eq!(parse_bytes("4096"), Ok(4096));
        assert_eq!(parse_bytes("64MiB"), Ok(64 << 20));
        assert_eq!(parse_bytes("2 GiB"), Ok(2 << 30));
        assert_eq!(parse_bytes("10kB"), Ok(10_000));
        assert_eq!(parse_duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(parse_duration("1h"), Ok(Duration::from_secs(3600)));
        assert_eq!(parse_duration("0s"), Ok(Duration::ZERO));
    }

    #[test]
    fn units_of_other_programs() {
        for (text, bytes) in [
            ("64M", 64 << 20),
            ("64K", 64 << 10),
            ("64MB", 64_000_000),
            ("64KB", 64_000),
            ("2T", 2 << 40),
            ("1.5GiB", 3 << 29),
            ("1.5 GB", 1_500_000_000),
            ("0.1K", 102),
            ("15.999999999999999999999999T", (16 << 40) - 1),
        ] {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
        for (text, seconds) in
            [("5min", 300.0), ("5m", 300.0), ("1d", 86_400.0), ("1.5h", 5_400.0), ("0.25s", 0.25)]
        {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs_f64(seconds)), "{text}");
        }
    }

    #[test]
    fn what_is_shown_is_read_back() {
        for bytes in [0, 1, 1000, 1024, 1536, 64 << 20, 3 << 30, 1 << 40, u64::MAX] {
            assert_eq!(parse_bytes(&show_bytes(bytes)), Ok(bytes));
        }
        for ns in [0, 7, 1_500, 250_000_000, 90_000_000_000, 600_000_000_000, 7_200_000_000_000] {
            let duration = Duration::from_nanos(ns);
            assert_eq!(parse_duration(&show_duration(duration)), Ok(duration));
        }
        assert_eq!((show_bytes(64 << 20), show_bytes(1000)), ("64MiB".into(), "1000B".into()));
        assert_eq!(show_duration(Duration::from_secs(600)), "10m");
    }

    #[test]
    fn wrong_ones_say_what_is_wrong() {
        assert!(matches!(parse_bytes("MiB"), Err(UnitError::NoNumber { .. })));
        assert!(matches!(parse_bytes("-1"), Err(UnitError::NoNumber { .. })));
        assert!(matches!(parse_bytes("64mib"), Err(UnitError::UnknownUnit { .. })));
        assert!(matches!(parse_bytes("99999999999TiB"), Err(UnitError::TooLarge { .. })));
        for size in ["64m", "64mb", "1,5GiB", "1.GiB", "1.5.5GiB"] {
            assert!(matches!(parse_bytes(size), Err(UnitError::UnknownUnit { .. })), "{size}");
        }
        assert!(matches!(parse_bytes("17179869184G"), Err(UnitError::TooLarge { .. })));
        for (said, error) in [
            (
                "`10`: the unit is missing, expected one of: ns us ms s min h d",
                parse_duration("10"),
            ),
            (
                "`10 fort` has the unit `fort`, expected one of: ns us ms s min h d",
                parse_duration("10 fort"),
            ),
            ("`1.5ns` is not a whole number of nanoseconds", parse_duration("1.5ns")),
        ] {
            assert_eq!(error.unwrap_err().to_string(), said);
        }
        let part = parse_bytes("1.5").unwrap_err().to_string();
        assert_eq!(part, "`1.5` is not a whole number of bytes");
    }
}
