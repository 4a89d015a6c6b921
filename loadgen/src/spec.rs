//! Workloads as text: a file describes a workload completely, so that a report can name it.
//!
//! - `beach-loadgen --help` describes the format.
//! - `Display` writes all settings, without comments. Every report contains this text, and parsing
//!   it returns the same workload. [`Spec::id`] consists of the name, the version, and a hash of
//!   this text.
//! - The built-in workloads are such files, in `loadgen/workloads`.

use beachdb_base::hash::key_hash;
use beachdb_base::limits;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// A built-in workload.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Mix {
    /// 95 % put, 5 % get, sequential with overwrites
    A,
    /// 95 % get, 5 % put, uniform over existing keys
    B,
    /// 99 % get of missing keys, 1 % put
    C,
    /// Only puts, uniform
    Put,
    /// Only puts with the condition that the key exists, uniform
    Update,
    /// Only gets, uniform
    Get,
    /// Only scans, uniform start
    Scan,
    /// Gets, puts, and batches, values of several sizes
    Mixed,
    /// Update heavy
    YcsbA,
    /// Read mostly
    YcsbB,
    /// Read only
    YcsbC,
    /// Read latest
    YcsbD,
    /// Short ranges
    YcsbE,
    /// Read-modify-write
    YcsbF,
}

impl Mix {
    /// Its file.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::A => include_str!("../workloads/a.txt"),
            Self::B => include_str!("../workloads/b.txt"),
            Self::C => include_str!("../workloads/c.txt"),
            Self::Put => include_str!("../workloads/put.txt"),
            Self::Update => include_str!("../workloads/update.txt"),
            Self::Get => include_str!("../workloads/get.txt"),
            Self::Scan => include_str!("../workloads/scan.txt"),
            Self::Mixed => include_str!("../workloads/mixed.txt"),
            Self::YcsbA => include_str!("../workloads/ycsb-a.txt"),
            Self::YcsbB => include_str!("../workloads/ycsb-b.txt"),
            Self::YcsbC => include_str!("../workloads/ycsb-c.txt"),
            Self::YcsbD => include_str!("../workloads/ycsb-d.txt"),
            Self::YcsbE => include_str!("../workloads/ycsb-e.txt"),
            Self::YcsbF => include_str!("../workloads/ycsb-f.txt"),
        }
    }

    /// The parsed file.
    #[must_use]
    pub fn spec(self) -> Spec {
        self.text().parse().expect("a test parses all built-in workloads")
    }
}

/// How keys are chosen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Distribution {
    /// All keys are equally likely
    Uniform,
    /// A few keys are used often (theta 0.99); they are scattered over the key space, as in YCSB's
    /// scrambled zipfian
    #[value(alias = "scrambled-zipfian")]
    Zipfian,
    /// The same skew in key order: the first key is used most often, then the second
    ClusteredZipfian,
    /// The newest keys are used most often, with the same skew; each put adds a key
    Latest,
    /// 80 % of the operations use the first 20 % of the keys
    Hotspot,
    /// Keys in order, starting again with the first key after the last one
    Sequential,
}

/// An operation as the shares of a workload name it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Action {
    /// Read a key.
    Get,
    /// Read a key that does not exist.
    GetMissing,
    /// Set a key.
    Put,
    /// Set a new key.
    Insert,
    /// Read a run of keys.
    Scan,
    /// Read a key, then set it.
    ReadModifyWrite,
    /// Set several keys, all or none.
    Batch,
    /// Set a key with the condition that it exists.
    Update,
}

/// A workload.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Spec {
    /// Its name in reports.
    pub name: String,
    /// Increases with each change.
    pub version: u32,
    /// Operations and their share in percent, 100 in total.
    pub shares: Vec<(Action, u8)>,
    /// How keys are chosen.
    pub distribution: Distribution,
    /// Sizes of values in bytes, and their share in percent, 100 in total.
    pub value_sizes: Vec<(usize, u8)>,
    /// Number of entries that a scan requests.
    pub scan_length: RangeInclusive<u32>,
    /// Puts in one batch.
    pub batch_keys: u32,
}

impl Spec {
    /// The built-in workload of this name, or the workload in this file.
    pub fn named_or_file(name: &str) -> Result<Self, String> {
        if let Ok(mix) = <Mix as clap::ValueEnum>::from_str(name, false) {
            return Ok(mix.spec());
        }
        let text = crate::outputs::read_text(name.as_ref(), 1 << 20).map_err(|e| {
            format!("not a built-in workload, and reading it as a file failed: {e}")
        })?;
        text.parse()
    }

    /// Name, version, and a hash of all settings: only equal workloads have equal ids.
    #[must_use]
    pub fn id(&self) -> String {
        let hash = key_hash(self.to_string().as_bytes()) as u32;
        format!("{}/{}/{hash:08x}", self.name, self.version)
    }

    /// Whether it has operations of this kind.
    #[must_use]
    pub fn has(&self, action: Action) -> bool {
        self.shares.iter().any(|(a, _)| *a == action)
    }

    /// Whether it reads keys that must be written before the run.
    #[must_use]
    pub fn wants_preload(&self) -> bool {
        let writes = [Action::Put, Action::Insert, Action::Batch];
        self.distribution != Distribution::Sequential
            && self.shares.iter().any(|(action, _)| !writes.contains(action))
    }

    /// Bytes of its largest value.
    #[must_use]
    pub fn max_value_size(&self) -> usize {
        self.value_sizes.iter().map(|(size, _)| *size).max().unwrap_or(0)
    }

    /// Bytes of a value, on average.
    #[must_use]
    pub fn mean_value_size(&self) -> usize {
        self.value_sizes.iter().map(|(size, percent)| size * usize::from(*percent)).sum::<usize>()
            / 100
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        match key {
            "name" => value.clone_into(&mut self.name),
            "version" => self.version = number(value)?,
            "distribution" => self.distribution = choice(value)?,
            "value-size" => self.value_sizes = value_sizes(value)?,
            "scan-length" => {
                let (least, most) = value.split_once("..").unwrap_or((value, value));
                self.scan_length = number(least)?..=number(most)?;
            }
            "batch-keys" => self.batch_keys = number(value)?,
            _ => {
                let action =
                    choice(key).map_err(|e| format!("unknown setting or operation: {e}"))?;
                match number(value)? {
                    0 => {}
                    percent => self.shares.push((action, percent)),
                }
            }
        }
        Ok(())
    }

    /// Checks the workload as a whole. An error is one line for the user.
    pub fn check(&self) -> Result<(), String> {
        let plain = |c: char| c.is_ascii_alphanumeric() || c == '-';
        if self.name.is_empty() || !self.name.chars().all(plain) {
            return Err(format!("name = {:?}: expected letters, digits, and -", self.name));
        }
        if self.version == 0 {
            return Err("version is missing or 0: it must be at least 1".into());
        }
        let sum = |shares: &mut dyn Iterator<Item = u8>| shares.map(u32::from).sum::<u32>();
        let operations = sum(&mut self.shares.iter().map(|(_, percent)| *percent));
        if operations != 100 {
            return Err(format!("the operations add up to {operations} %, not 100 %"));
        }
        let sizes = sum(&mut self.value_sizes.iter().map(|(_, percent)| *percent));
        if sizes != 100 {
            return Err(format!("the value sizes add up to {sizes} %, not 100 %"));
        }
        let largest = self.max_value_size();
        if largest > limits::MAX_VALUE_BYTES {
            return Err(format!(
                "a value size of {largest} bytes is over the limit of {}",
                limits::MAX_VALUE_BYTES
            ));
        }
        let least = *self.scan_length.start();
        let most = *self.scan_length.end();
        if least == 0 || least > most || most as usize > limits::MAX_SCAN_ENTRIES {
            return Err(format!(
                "scan-length = {least}..{most}: expected a range between 1 and {}",
                limits::MAX_SCAN_ENTRIES
            ));
        }
        if self.distribution == Distribution::Latest && self.has(Action::Batch) {
            return Err(
                "batch cannot be used with distribution = latest: only put and insert add keys"
                    .into(),
            );
        }
        let batch = self.batch_keys as usize;
        if batch == 0 || batch > limits::MAX_BATCH_OPS {
            return Err(format!(
                "batch-keys = {batch}: expected a number between 1 and {}",
                limits::MAX_BATCH_OPS
            ));
        }
        Ok(())
    }
}

impl FromStr for Spec {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut spec = Self {
            name: String::new(),
            version: 0,
            shares: Vec::new(),
            distribution: Distribution::Uniform,
            value_sizes: vec![(256, 100)],
            scan_length: 100..=100,
            batch_keys: 10,
        };
        let mut seen = Vec::new();
        for (i, line) in text.lines().enumerate() {
            let at = |e: String| format!("line {}: {e}", i + 1);
            let line = line.split('#').next().unwrap_or_default().trim();
            if line.is_empty() {
                continue;
            }
            let (key, value) =
                line.split_once('=').ok_or_else(|| at("expected `setting = value`".into()))?;
            let key = key.trim();
            if seen.contains(&key) {
                return Err(at(format!("{key} is set twice")));
            }
            seen.push(key);
            spec.set(key, value.trim()).map_err(at)?;
        }
        spec.shares.sort_by_key(|(action, _)| *action as u8);
        spec.check()?;
        Ok(spec)
    }
}

impl fmt::Display for Spec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "name = {}\nversion = {}", self.name, self.version)?;
        for (action, percent) in &self.shares {
            writeln!(f, "{} = {percent}", name_of(*action))?;
        }
        writeln!(f, "distribution = {}", name_of(self.distribution))?;
        let sizes: Vec<String> =
            self.value_sizes.iter().map(|(size, percent)| format!("{size}:{percent}")).collect();
        writeln!(f, "value-size = {}", sizes.join(", "))?;
        writeln!(f, "scan-length = {}..{}", self.scan_length.start(), self.scan_length.end())?;
        writeln!(f, "batch-keys = {}", self.batch_keys)
    }
}

fn number<N: FromStr>(text: &str) -> Result<N, String> {
    text.trim().parse().map_err(|_| format!("`{text}` is not a number, or is too large"))
}

fn choice<T: clap::ValueEnum>(text: &str) -> Result<T, String> {
    T::from_str(text, false).map_err(|_| {
        let names: Vec<String> = T::value_variants().iter().map(|v| name_of(v.clone())).collect();
        format!("`{text}` is not one of {}", names.join(", "))
    })
}

fn name_of<T: clap::ValueEnum>(value: T) -> String {
    value.to_possible_value().map_or_else(String::new, |v| v.get_name().to_owned())
}

/// `100`, or `100:80, 4096:20`.
fn value_sizes(text: &str) -> Result<Vec<(usize, u8)>, String> {
    if !text.contains(':') {
        return Ok(vec![(number(text)?, 100)]);
    }
    let pair = |part: &str| {
        let (size, percent) =
            part.split_once(':').ok_or_else(|| format!("`{part}`: expected bytes:percent"))?;
        Ok((number(size)?, number(percent)?))
    };
    text.split(',').map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::ValueEnum;

    #[test]
    fn a_workload_that_comes_with_the_program_changes_only_with_its_version() {
        let ids: Vec<String> = Mix::value_variants().iter().map(|mix| mix.spec().id()).collect();
        assert_eq!(
            ids,
            [
                "a/1/746c6552",
                "b/1/0b152540",
                "c/1/ac02a43c",
                "put/1/789d873d",
                "update/1/243891fa",
                "get/1/a725db14",
                "scan/1/beeff4df",
                "mixed/1/6c9698dc",
                "ycsb-a/1/4aecf4de",
                "ycsb-b/1/f5fe468f",
                "ycsb-c/1/09ec3c67",
                "ycsb-d/1/9094d037",
                "ycsb-e/1/183f5796",
                "ycsb-f/1/81c19ed0",
            ]
        );
    }

    #[test]
    fn each_file_has_the_name_that_it_is_asked_for_by() {
        for mix in Mix::value_variants() {
            assert_eq!(mix.spec().name, name_of(*mix));
            assert_eq!(Spec::named_or_file(&mix.spec().name), Ok(mix.spec()));
        }
    }

    #[test]
    fn the_text_in_a_report_is_the_same_workload_again() {
        let text = "name=x # short\nversion=3\nbatch=10\nget=90\nget-missing=0\nvalue-size = 10:25, 7000:75\n\
                    scan-length=1..9\nbatch-keys=7\ndistribution=hotspot";
        let spec: Spec = text.parse().unwrap();
        assert_eq!(spec.shares, [(Action::Get, 90), (Action::Batch, 10)]);
        assert_eq!(
            (spec.value_sizes.clone(), spec.scan_length.clone()),
            (vec![(10, 25), (7000, 75)], 1..=9)
        );
        let again: Spec = spec.to_string().parse().unwrap();
        assert_eq!((&again, again.id()), (&spec, spec.id()));
        assert_ne!(Spec { batch_keys: 8, ..again }.id(), spec.id());
    }

    #[test]
    fn what_is_wrong_is_said_with_its_line() {
        let error = |text: &str| text.parse::<Spec>().unwrap_err();
        let head = "name = x\nversion = 1\n";
        for (text, expected) in [
            (
                "\nspeed = 3",
                "line 4: unknown setting or operation: `speed` is not one of get, get-missing",
            ),
            ("get = 50", "add up to 50 %, not 100 %"),
            ("get = 100\nget = 0", "line 4: get is set twice"),
            ("get = 300", "line 3: `300` is not a number"),
            ("get", "line 3: expected `setting = value`"),
            ("get = 100\ndistribution = zipf", "line 4: `zipf` is not one of uniform, zipfian"),
            ("get = 100\nvalue-size = 1:50, 2:40", "value sizes add up to 90 %"),
            ("get = 100\nvalue-size = 9000000", "9000000 bytes is over the limit"),
            ("scan = 100\nscan-length = 5..4", "scan-length = 5..4"),
            ("batch = 100\nbatch-keys = 0", "batch-keys = 0"),
            ("batch = 100\ndistribution = latest", "only put and insert add keys"),
        ] {
            let error = error(&format!("{head}{text}"));
            assert!(error.contains(expected), "{text:?}: {error}");
        }
        assert!(error("version = 1\nget = 100").starts_with("name = \"\""));
        assert!(error("name = x\nget = 100").starts_with("version"));
    }

    #[test]
    fn only_reads_of_what_was_not_written_want_a_preload() {
        let wants = |mix: Mix| mix.spec().wants_preload();
        assert!(!wants(Mix::A) && !wants(Mix::Put));
        assert!(
            wants(Mix::B)
                && wants(Mix::C)
                && wants(Mix::Update)
                && wants(Mix::YcsbD)
                && wants(Mix::YcsbF)
        );
    }
}
