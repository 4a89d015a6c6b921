//! Generates the operations of a run, with their keys and values.
//!
//! - A key is `key:` (or another prefix) and the number of the key in decimal, zero-padded to the
//!   key size. So the order of keys is the order of their numbers. With 16 bytes, the keys are the
//!   same as those of `redis-benchmark -r`. A *missing* key is an existing key followed by `!`. It
//!   sorts between two existing keys, so that only a filter or a lookup can detect that it is
//!   missing.
//! - A value begins with its key, so that a reader can identify it. The rest consists of slices of
//!   a pool of random, incompressible bytes.
//! - With `--check`, values are made from a [`Stamp`] instead, so that no two writes of any run
//!   have the same value.
//! - A workload ([`Spec`]) determines the operations and how keys are chosen ([`crate::draw`]).
//!   Inserted keys follow the last key. Reads of the latest keys skip inserts that have no reply
//!   yet.
//! - The same seed gives the same sequence of operations.

use crate::draw::{self, Zipfian};
pub use crate::spec::{Action, Distribution, Mix, Spec};
use crate::stamp::Stamp;
use beachdb_base::region::KeyRange;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, RngExt, SeedableRng};
use std::collections::BTreeSet;

/// Size of the pool of random bytes for values.
const FILLER_BYTES: usize = 1 << 20;
/// Default prefix of every key.
pub const KEY_PREFIX: &str = "key:";

/// A kind of operation, for which latencies are recorded separately.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum OpKind {
    /// Set one key.
    Put,
    /// Read one key.
    Get,
    /// Read a run of keys.
    Scan,
    /// Read one key and then set it: two requests, one latency.
    ReadModifyWrite,
    /// Set several keys atomically, with one request.
    Batch,
    /// Set one key with the condition that it exists.
    Update,
}

impl OpKind {
    /// All kinds, in the order of their numbers.
    pub const ALL: [Self; 6] =
        [Self::Put, Self::Get, Self::Scan, Self::ReadModifyWrite, Self::Batch, Self::Update];

    /// The name in reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::Scan => "scan",
            Self::ReadModifyWrite => "rmw",
            Self::Batch => "batch",
            Self::Update => "update",
        }
    }

    /// Whether one operation handles several records.
    #[must_use]
    pub const fn moves_several(self) -> bool {
        matches!(self, Self::Scan | Self::Batch)
    }
}

impl From<Action> for OpKind {
    fn from(action: Action) -> Self {
        match action {
            Action::Get | Action::GetMissing => Self::Get,
            Action::Put | Action::Insert => Self::Put,
            Action::Scan => Self::Scan,
            Action::ReadModifyWrite => Self::ReadModifyWrite,
            Action::Batch => Self::Batch,
            Action::Update => Self::Update,
        }
    }
}

/// One operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Op {
    /// Its kind.
    pub kind: OpKind,
    /// The number of the key; for a batch, of the first key.
    pub key: u64,
    /// Whether the operation uses the missing neighbour of that key.
    pub missing: bool,
}

/// The keys of a workload.
#[derive(Clone, Copy, Debug)]
pub struct Keys {
    /// Their number.
    pub keys: u64,
    /// Bytes in each.
    pub key_size: usize,
    /// Seed of all random choices.
    pub seed: u64,
    /// Whether all keys exist from the start.
    pub preloaded: bool,
}

/// Options of [`Workload::new`]: a built-in workload, and values of one size.
#[derive(Clone, Copy, Debug)]
pub struct WorkloadOptions {
    /// The workload.
    pub mix: Mix,
    /// Number of keys.
    pub keys: u64,
    /// Bytes in a key.
    pub key_size: usize,
    /// Bytes in a value.
    pub value_size: usize,
    /// Seed of every choice.
    pub seed: u64,
    /// Whether all keys exist from the start.
    pub preloaded: bool,
}

/// The stamps of a run with `--check`.
#[derive(Debug)]
struct Stamps {
    /// The stamp of the last value.
    last: Stamp,
    /// The keys with stamped values.
    keys: BTreeSet<u64>,
}

/// A stream of operations with their keys and values.
#[derive(Debug)]
pub struct Workload {
    spec: Spec,
    keys: Keys,
    /// 100 entries, one for each percent.
    actions: Vec<Action>,
    rng: Xoshiro256PlusPlus,
    zipfian: Option<Zipfian>,
    /// Counts of sequential puts and gets.
    next_put: u64,
    next_get: u64,
    /// The next key to insert.
    next_insert: u64,
    /// All inserts below this have a reply. Later inserts with a reply are in `answered`.
    newest: u64,
    answered: BTreeSet<u64>,
    /// Bytes of the prefix at the front of `key_buf`.
    prefix_bytes: usize,
    key_buf: Vec<u8>,
    value_buf: Vec<u8>,
    filler: Vec<u8>,
    next_filler: usize,
    stamps: Option<Stamps>,
    /// The first key of each region after the first one.
    borders: Vec<u64>,
}

impl Workload {
    /// A built-in workload. An error is one line for the user.
    pub fn new(options: WorkloadOptions) -> Result<Self, String> {
        let WorkloadOptions { keys, key_size, seed, preloaded, .. } = options;
        let mut spec = options.mix.spec();
        spec.value_sizes = vec![(options.value_size, 100)];
        Self::of(spec, Keys { keys, key_size, seed, preloaded })
    }

    /// Checks the workload with these keys and returns its operations. An error is one line for the
    /// user.
    pub fn of(spec: Spec, keys: Keys) -> Result<Self, String> {
        spec.check()?;
        if keys.keys == 0 {
            return Err("--keys must be at least 1".into());
        }
        check_key_size(KEY_PREFIX, keys)?;
        let largest = spec.max_value_size();
        let batch_bytes = spec.batch_keys as usize * (largest + keys.key_size + 16);
        if spec.has(Action::Batch) && batch_bytes > beachdb_base::limits::MAX_BATCH_BYTES {
            return Err(format!(
                "a batch of {} puts of {largest} bytes is over the limit of {} bytes",
                spec.batch_keys,
                beachdb_base::limits::MAX_BATCH_BYTES
            ));
        }
        let entries = *spec.scan_length.end() as usize;
        let entry = keys.key_size + largest;
        // A reply contains only the entries that fit, and at least one. Such a short scan would
        // count like a complete one.
        if spec.has(Action::Scan)
            && entries > 1
            && entries * entry > beachdb_base::limits::MAX_SCAN_BYTES
        {
            return Err(format!(
                "a scan of {entries} entries of {entry} bytes is over the limit of {} bytes in a reply",
                beachdb_base::limits::MAX_SCAN_BYTES
            ));
        }
        let zipfian = match spec.distribution {
            Distribution::Zipfian => Some(Zipfian::for_scrambling()),
            Distribution::ClusteredZipfian | Distribution::Latest => Some(Zipfian::new(keys.keys)),
            Distribution::Uniform | Distribution::Hotspot | Distribution::Sequential => None,
        };
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(keys.seed);
        let mut filler = vec![0; FILLER_BYTES + largest];
        rng.fill_bytes(&mut filler);
        let mut key_buf = KEY_PREFIX.as_bytes().to_vec();
        key_buf.resize(keys.key_size, b'0');
        let percent = |(action, percent): &(Action, u8)| vec![*action; usize::from(*percent)];
        Ok(Self {
            actions: spec.shares.iter().flat_map(percent).collect(),
            spec,
            keys,
            rng,
            zipfian,
            next_put: 0,
            next_get: 0,
            next_insert: keys.keys,
            borders: Vec::new(),
            newest: keys.keys,
            answered: BTreeSet::new(),
            prefix_bytes: KEY_PREFIX.len(),
            key_buf,
            value_buf: vec![0; largest],
            filler,
            next_filler: 0,
            stamps: None,
        })
    }

    /// Sets the prefix of all keys. An error is one line for the user.
    pub fn with_prefix(mut self, prefix: &str) -> Result<Self, String> {
        if prefix.is_empty() {
            return Err("--key-prefix must not be empty".into());
        }
        check_key_size(prefix, self.keys)?;
        self.prefix_bytes = prefix.len();
        self.key_buf.truncate(self.keys.key_size);
        self.key_buf[..prefix.len()].copy_from_slice(prefix.as_bytes());
        Ok(self)
    }

    /// The range of all keys that it can write: the first key, and the end of the range (excluded).
    pub fn range(&mut self) -> (Vec<u8>, Vec<u8>) {
        let end = match self.inserts() {
            // `:` sorts after every digit.
            true => [&self.key_buf[..self.prefix_bytes], b":"].concat(),
            false => self.key_at(1, 1),
        };
        (self.key_at(0, 1), end)
    }

    /// Whether it adds keys after those that it begins with.
    fn inserts(&self) -> bool {
        self.spec.has(Action::Insert)
            || (self.spec.distribution == Distribution::Latest && self.spec.has(Action::Put))
    }

    /// The lowest of its keys in `range`.
    pub fn first_key_in(&mut self, range: &KeyRange) -> Option<u64> {
        let digits = u32::try_from(self.keys.key_size - self.prefix_bytes).unwrap_or(u32::MAX);
        let end = if self.inserts() { 10_u64.saturating_pow(digits) } else { self.keys.keys };
        let get = |key| Op { kind: OpKind::Get, key, missing: false };
        let (mut low, mut high) = (0, end);
        while low < high {
            let middle = low.midpoint(high);
            match *self.key(&get(middle)) < *range.start {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        (low < end && range.contains(self.key(&get(low)))).then_some(low)
    }

    /// Sets the first key of each region after the first one, in ascending order.
    pub fn set_borders(&mut self, borders: Vec<u64>) {
        self.borders = borders;
    }

    /// The position of the region that has `key`.
    #[must_use]
    pub fn region_of(&self, key: u64) -> usize {
        self.borders.partition_point(|first| *first <= key)
    }

    /// Folds `key` into the region of `other`, because a batch cannot span regions.
    fn beside(&self, other: u64, key: u64) -> u64 {
        let region = self.region_of(other);
        if self.region_of(key) == region {
            return key;
        }
        let first = region.checked_sub(1).map_or(0, |before| self.borders[before]);
        let end = self.borders.get(region).copied().unwrap_or(self.next_insert);
        first + key % (end.min(self.next_insert).max(other + 1) - first)
    }

    /// The key at the position `part / parts` of all keys.
    pub fn key_at(&mut self, part: u64, parts: u64) -> Vec<u8> {
        let key = (u128::from(self.keys.keys) * u128::from(part) / u128::from(parts)) as u64;
        self.key(&Op { kind: OpKind::Get, key, missing: false }).to_vec()
    }

    /// Whether a key in its [range](Self::range) is one that it can write.
    #[must_use]
    pub fn writes(&self, key: &[u8]) -> bool {
        key.len() == self.keys.key_size && key[self.prefix_bytes..].iter().all(u8::is_ascii_digit)
    }

    /// Whether this program wrote the value of one of its keys, in this run or an earlier one.
    #[must_use]
    pub fn wrote(&self, key: &[u8], value: &[u8]) -> bool {
        if value.is_empty() {
            return self.spec.value_sizes.iter().any(|(size, _)| *size == 0);
        }
        let named = value.len().min(key.len());
        value[..named] == key[..named]
            || Stamp::of(value).is_some_and(|stamp| stamp.check(value).is_ok())
    }

    /// Bytes of its values, on average.
    #[must_use]
    pub fn mean_value_size(&self) -> usize {
        self.spec.mean_value_size()
    }

    /// Makes every value unique from now on. An error is one line for the user.
    pub fn stamp_values(&mut self, run: u64) -> Result<(), String> {
        let sizes = self.spec.value_sizes.iter().map(|(size, _)| *size);
        match sizes.min() {
            Some(least) if least < Stamp::BYTES => Err(format!(
                "--check requires values of at least {} bytes, and the workload has values of {least} bytes",
                Stamp::BYTES
            )),
            _ => {
                let last = Stamp { run, number: 0 };
                self.stamps = Some(Stamps { last, keys: BTreeSet::new() });
                Ok(())
            }
        }
    }

    /// All keys with stamped values; empty if values are not stamped.
    #[must_use]
    pub fn stamped_keys(&self) -> Vec<u64> {
        self.stamps.iter().flat_map(|stamps| &stamps.keys).copied().collect()
    }

    /// Seed of all random choices.
    #[must_use]
    pub const fn seed(&self) -> u64 {
        self.keys.seed
    }

    /// The next operation.
    pub fn next_op(&mut self) -> Op {
        let action = self.actions[(self.rng.next_u64() % 100) as usize];
        let key = match action {
            Action::Put | Action::Batch => self.put_key(),
            Action::Insert => self.insert_key(),
            _ => self.read_key(),
        };
        Op { kind: action.into(), key, missing: action == Action::GetMissing }
    }

    /// `op` has its reply or its error. Reads of the latest keys may now use a key that it
    /// inserted.
    pub fn answered(&mut self, op: &Op) {
        if op.kind == OpKind::Put && op.key >= self.newest {
            self.answered.insert(op.key);
            while self.answered.remove(&self.newest) {
                self.newest += 1;
            }
        }
    }

    const fn insert_key(&mut self) -> u64 {
        self.next_insert += 1;
        self.next_insert - 1
    }

    fn put_key(&mut self) -> u64 {
        match self.spec.distribution {
            Distribution::Sequential => {
                self.next_put += 1;
                (self.next_put - 1) % self.keys.keys
            }
            Distribution::Latest => self.insert_key(),
            _ => self.read_key(),
        }
    }

    fn read_key(&mut self) -> u64 {
        let keys = self.keys.keys;
        let rank = self.zipfian.as_ref().map_or(0, |zipfian| zipfian.draw(&mut self.rng));
        match self.spec.distribution {
            Distribution::Uniform => self.rng.random_range(0..keys),
            Distribution::Zipfian => draw::scrambled(rank, keys),
            Distribution::ClusteredZipfian => rank,
            Distribution::Latest => self.newest - 1 - rank,
            Distribution::Hotspot => draw::hotspot(keys, &mut self.rng),
            Distribution::Sequential => {
                let there = if self.keys.preloaded { keys } else { self.next_put.clamp(1, keys) };
                self.next_get += 1;
                (self.next_get - 1) % there
            }
        }
    }

    /// Number of entries that the next scan requests.
    pub fn scan_length(&mut self) -> u32 {
        self.rng.random_range(self.spec.scan_length.clone())
    }

    /// Number of puts in a batch.
    #[must_use]
    pub const fn batch_keys(&self) -> u32 {
        self.spec.batch_keys
    }

    /// Calls `put` with the key and value of each put of a batch.
    pub fn batch(&mut self, op: &Op, mut put: impl FnMut(&[u8], &[u8])) {
        let mut key = op.key;
        for i in 0..self.spec.batch_keys {
            if i > 0 {
                let drawn = self.put_key();
                key = self.beside(op.key, drawn);
            }
            let (key, value) = self.key_value(&Op { kind: OpKind::Put, key, missing: false });
            put(key, value);
        }
    }

    /// The key's bytes, valid until the next call.
    pub fn key(&mut self, op: &Op) -> &[u8] {
        self.key_buf.truncate(self.keys.key_size);
        write_number(&mut self.key_buf[self.prefix_bytes..], op.key);
        if op.missing {
            self.key_buf.push(b'!');
        }
        &self.key_buf
    }

    /// The bytes of the key and of a new value for it, valid until the next call.
    pub fn key_value(&mut self, op: &Op) -> (&[u8], &[u8]) {
        self.key(op);
        let size = self.value_size();
        if let Some(stamps) = &mut self.stamps {
            stamps.last.number += 1;
            stamps.last.write(&mut self.value_buf[..size]);
            stamps.keys.insert(op.key);
            return (&self.key_buf, &self.value_buf[..size]);
        }
        // Use consecutive slices, because the processor prefetches them. The steps are odd, so that
        // the slices differ in each pass.
        let at = self.next_filler;
        self.next_filler = (at + (size | 1)) % FILLER_BYTES;
        let value = &mut self.value_buf[..size];
        let named = size.min(self.key_buf.len());
        value[..named].copy_from_slice(&self.key_buf[..named]);
        value[named..].copy_from_slice(&self.filler[at..at + size - named]);
        (&self.key_buf, value)
    }

    fn value_size(&mut self) -> usize {
        if let [(size, _)] = self.spec.value_sizes[..] {
            return size;
        }
        let mut percent = self.rng.random_range(0..100);
        for (size, share) in &self.spec.value_sizes {
            if percent < *share {
                return *size;
            }
            percent -= share;
        }
        unreachable!("`Spec::check` requires that the shares add up to 100")
    }
}

/// Writes `number` in decimal at the end of `digits`, zero-padded.
fn write_number(digits: &mut [u8], mut number: u64) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

fn check_key_size(prefix: &str, keys: Keys) -> Result<(), String> {
    let digits = keys.keys.to_string().len() + 1; // one more for inserted keys
    let least = prefix.len() + digits;
    let most = beachdb_base::limits::MAX_KEY_BYTES - 1;
    if (least..=most).contains(&keys.key_size) {
        return Ok(());
    }
    let Keys { keys, key_size, .. } = keys;
    Err(format!("--key-size {key_size} is not between {least} (needed for {keys} keys) and {most}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::ValueEnum;

    fn options(mix: Mix, keys: u64) -> WorkloadOptions {
        WorkloadOptions { mix, keys, key_size: 16, value_size: 100, seed: 7, preloaded: true }
    }

    #[test]
    fn keys_sort_by_number_and_missing_ones_lie_between() {
        let mut w = Workload::new(options(Mix::Put, 1_000_000)).unwrap();
        let mut key = |key, missing| w.key(&Op { kind: OpKind::Get, key, missing }).to_vec();
        assert_eq!(key(42, false), b"key:000000000042");
        let a = key(42, false);
        let missing = key(42, true);
        let b = key(43, false);
        assert!(a < missing && missing < b);
        assert!(key(9, false) < key(10, false) && key(99_999, false) < key(100_000, false));
    }

    #[test]
    fn values_begin_with_their_key_and_have_the_size() {
        for size in [0, 5, 16, 100, 5_000] {
            let mut w =
                Workload::new(WorkloadOptions { value_size: size, ..options(Mix::Put, 10) })
                    .unwrap();
            let op = w.next_op();
            let (key, value) = w.key_value(&op);
            assert_eq!(value.len(), size);
            let named = size.min(key.len());
            assert_eq!(value[..named], key[..named]);
        }
    }

    #[test]
    fn own_keys_and_values_are_known() {
        let mut w = Workload::new(options(Mix::Put, 1000)).unwrap().with_prefix("load/").unwrap();
        assert_eq!(w.range(), (b"load/00000000000".to_vec(), b"load/00000001000".to_vec()));
        let op = Op { kind: OpKind::Put, key: 7, missing: false };
        let (key, value) = w.key_value(&op);
        let key = key.to_vec();
        let value = value.to_vec();
        assert_eq!(key, b"load/00000000007");
        assert!(w.writes(&key) && w.wrote(&key, &value) && w.wrote(&key, &key[..3]));
        assert!(!w.wrote(&key, b"of others") && !w.wrote(&key, b""));
        assert!(!w.writes(b"load/00000000007!") && !w.writes(b"load/0000000000x"));
        w.stamp_values(9).unwrap();
        let value = w.key_value(&op).1.to_vec();
        assert!(w.wrote(&key, &value));
        for prefix in ["", "longer than that"] {
            assert!(Workload::new(options(Mix::Put, 9)).unwrap().with_prefix(prefix).is_err());
        }
        let inserts = Workload::new(options(Mix::YcsbD, 1000)).unwrap().range().1;
        assert_eq!(inserts, b"key::");
    }

    #[test]
    fn the_seed_decides() {
        let run = |seed| {
            let mut w = Workload::new(WorkloadOptions { seed, ..options(Mix::B, 1000) }).unwrap();
            (0..100).map(|_| w.next_op()).collect::<Vec<_>>()
        };
        assert_eq!(run(1), run(1));
        assert_ne!(run(1), run(2));
    }

    #[test]
    fn operations_have_their_shares() {
        for mix in Mix::value_variants() {
            let mut w = Workload::new(options(*mix, 1000)).unwrap();
            let n = 50_000;
            let ops: Vec<Op> = (0..n).map(|_| w.next_op()).collect();
            for kind in OpKind::ALL {
                for missing in [false, true] {
                    let of_this = |action: Action| {
                        OpKind::from(action) == kind && (action == Action::GetMissing) == missing
                    };
                    let shares = w.spec.shares.iter().filter(|(action, _)| of_this(*action));
                    let expected = shares.map(|(_, p)| f64::from(*p)).sum::<f64>() / 100.0;
                    let got = ops.iter().filter(|o| (o.kind, o.missing) == (kind, missing)).count();
                    let off = got as f64 / f64::from(n) - expected;
                    assert!(off.abs() < 0.01, "{mix:?} {kind:?} {missing}: {off:+} off");
                }
            }
        }
    }

    #[test]
    fn operations_fall_on_keys_as_each_distribution_says() {
        const OPS: u32 = 100_000;
        // The part of each tenth of the keys: what the ranks of draw.rs add up to, in order or
        // scattered by their hash.
        let in_order = [0.696, 0.091, 0.053, 0.038, 0.030, 0.024, 0.021, 0.018, 0.016, 0.014];
        let scattered = [0.098, 0.098, 0.086, 0.083, 0.091, 0.095, 0.119, 0.110, 0.133, 0.087];
        let [mut from_the_last, mut hot] = [in_order, [0.025; 10]];
        from_the_last.reverse();
        hot[..2].fill(0.4);
        for distribution in Distribution::value_variants() {
            // With that of the most popular key.
            let (tenths, most) = match distribution {
                Distribution::Uniform | Distribution::Sequential => ([0.1; 10], 0.001),
                Distribution::Zipfian => (scattered, 0.039),
                Distribution::ClusteredZipfian => (in_order, 0.129),
                Distribution::Latest => (from_the_last, 0.129),
                Distribution::Hotspot => (hot, 0.004),
            };
            let spec = Spec { distribution: *distribution, ..Mix::Get.spec() };
            let keys = Keys { keys: 1000, key_size: 16, seed: 7, preloaded: true };
            let mut w = Workload::of(spec, keys).unwrap();
            let mut parts = [0.0; 1000];
            (0..OPS).for_each(|_| parts[w.next_op().key as usize] += 1.0 / f64::from(OPS));
            for (tenth, expected) in parts.chunks(100).zip(tenths) {
                let off = tenth.iter().sum::<f64>() - expected;
                assert!(off.abs() < 0.01, "{distribution:?}: {off:+} off {expected}");
            }
            // By chance one key of a thousand alike has about 1.4 times its part.
            let times = parts.iter().copied().fold(0.0, f64::max) / most;
            assert!((0.8..1.6).contains(&times), "{distribution:?}: {times} times {most}");
        }
    }

    #[test]
    fn value_sizes_and_scan_lengths_have_their_shares() {
        let spec =
            Spec { value_sizes: vec![(10, 75), (500, 25)], scan_length: 1..=4, ..Mix::Put.spec() };
        let keys = Keys { keys: 10, key_size: 8, seed: 3, preloaded: false };
        let mut w = Workload::of(spec, keys).unwrap();
        let mut large = 0;
        let mut lengths = [0; 5];
        for _ in 0..40_000 {
            let op = w.next_op();
            let size = w.key_value(&op).1.len();
            assert!(size == 10 || size == 500);
            large += i32::from(size == 500);
            lengths[w.scan_length() as usize] += 1;
        }
        assert!((large - 10_000).abs() < 400, "{large}");
        assert!(lengths[0] == 0 && lengths[1..].iter().all(|n: &i32| (n - 10_000).abs() < 400));
    }

    #[test]
    fn inserts_are_new_keys_and_latest_reads_only_what_was_answered() {
        let mut w = Workload::new(options(Mix::YcsbD, 1000)).unwrap();
        let mut inserted = 1000;
        let mut open = Vec::new();
        let mut gets_of_the_newest = 0;
        for _ in 0..20_000 {
            let op = w.next_op();
            if op.kind == OpKind::Put {
                assert_eq!(op.key, inserted);
                inserted += 1;
                open.push(op);
                if open.len() == 8 {
                    // Answers come in any order.
                    open.drain(..).rev().for_each(|op| w.answered(&op));
                }
            } else {
                assert!(open.iter().all(|put| op.key < put.key), "{op:?} {open:?}");
                gets_of_the_newest += i32::from(op.key + 108 >= inserted);
            }
        }
        assert!(gets_of_the_newest > 19_000 / 2, "{gets_of_the_newest}");
    }

    #[test]
    fn a_batch_has_its_puts_and_must_fit_the_limit() {
        let spec = "name=x\nversion=1\nbatch=100\nbatch-keys=5\ndistribution=sequential";
        let spec: Spec = spec.parse().unwrap();
        let keys = Keys { keys: 100, key_size: 8, seed: 1, preloaded: false };
        let mut w = Workload::of(spec.clone(), keys).unwrap();
        let mut written = Vec::new();
        for _ in 0..2 {
            let op = w.next_op();
            w.batch(&op, |key, _| written.push(String::from_utf8(key.to_vec()).unwrap()));
        }
        let expected: Vec<String> = (0..10).map(|n| format!("key:{n:04}")).collect();
        assert_eq!(written, expected);
        let large = Spec { value_sizes: vec![(8 << 20, 100)], ..spec };
        assert!(Workload::of(large, keys).unwrap_err().contains("a batch of 5 puts"));
    }

    #[test]
    fn a_scan_must_fit_into_a_reply() {
        let keys = Keys { keys: 100, key_size: 16, seed: 1, preloaded: false };
        let scans = |length, value_size| {
            let scan_length = 1..=length;
            let value_sizes = vec![(value_size, 100)];
            Workload::of(Spec { scan_length, value_sizes, ..Mix::Scan.spec() }, keys).map(drop)
        };
        assert_eq!(scans(4096, 1008), Ok(()), "just the limit");
        let error = scans(4097, 1008).unwrap_err();
        assert!(error.starts_with("a scan of 4097 entries of 1024 bytes is over"), "{error}");
        assert_eq!(scans(1, 5 << 20), Ok(()), "one entry always fits");
    }

    #[test]
    fn sequential_wraps_and_reads_only_what_was_written() {
        let mut w =
            Workload::new(WorkloadOptions { preloaded: false, ..options(Mix::A, 10) }).unwrap();
        let mut written = 0;
        for _ in 0..1000 {
            let op = w.next_op();
            match op.kind {
                OpKind::Put => {
                    assert_eq!(op.key, written % 10);
                    written += 1;
                }
                _ => assert!(op.key < written.clamp(1, 10)),
            }
        }
    }

    #[test]
    fn a_key_too_short_for_the_number_of_keys_is_refused() {
        let error = Workload::new(WorkloadOptions { key_size: 8, ..options(Mix::Put, 1_000_000) })
            .unwrap_err();
        assert!(error.contains("--key-size 8"), "{error}");
    }
}
