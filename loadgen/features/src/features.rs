//! The features, each with the workload that measures it.
//!
//! The work of each workload is proportional to its size. Keys and values have random lengths and
//! contents, which depend only on the name of the feature.

use crate::op::{Command, Op};
use crate::table::Size;
use beachdb_client::LeaseId;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::hash::{DefaultHasher, Hash, Hasher};

/// The keys of the database that exceeds the memory. Together they have 400 MB.
const COLD_KEYS: usize = 200_000;
const COLD_VALUE_BYTES: usize = 2_000;

/// The system on which a feature runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Setting {
    OneNode,
    ThreeNodesWithTls,
    /// One node with [`cold_data`], in the cgroup.
    BeyondMemory,
}

/// How a client sends the operations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pace {
    /// Each one follows the reply to the last.
    Lone,
    /// [`CROWD`](crate::interfaces::CROWD) threads or tasks each send their share in this way.
    Crowd,
    /// All are written to one connection or pipe, without a wait for replies.
    Piped,
}

pub struct Feature {
    pub name: &'static str,
    pub setting: Setting,
    pub pace: Pace,
    pub is_read_only: bool,
    /// The smaller of its two sizes.
    size: usize,
    build: fn(&mut Inputs) -> Workload,
}

/// The steps of one measurement, in order. Only `ops` are timed.
#[derive(Default)]
pub struct Workload {
    /// The content of the file `input`.
    pub file: String,
    pub before_mark: Vec<Op>,
    pub after_mark: Vec<Op>,
    /// Whether BeachDB then moves its data to sstables.
    pub is_flushed: bool,
    pub ops: Vec<Op>,
    /// The number of items that the results of `ops` must have together.
    pub items: u64,
}

impl Workload {
    /// Operations that have one item each.
    fn of(ops: impl IntoIterator<Item = Op>) -> Self {
        let ops = Vec::from_iter(ops);
        Self { items: ops.len() as u64, ops, ..Self::default() }
    }

    /// An operation with this many items, which is repeated.
    fn repeating(op: Op, times: usize, items: usize) -> Self {
        Self::of(vec![op; times]).with_items(times * items)
    }

    fn with_items(self, items: usize) -> Self {
        Self { items: items as u64, ..self }
    }

    fn after(self, before_mark: Vec<Op>) -> Self {
        Self { before_mark, ..self }
    }

    fn flushed(self) -> Self {
        Self { is_flushed: true, ..self }
    }
}

/// The source of a workload's keys, values, and leases.
pub struct Inputs {
    size: usize,
    prefix: String,
    rng: StdRng,
}

impl Inputs {
    /// Each `owner` and size has keys of its own.
    pub fn new(feature: &Feature, size: Size, owner: usize) -> Self {
        let mut hasher = DefaultHasher::new();
        (feature.name, size, owner).hash(&mut hasher);
        let mut rng = StdRng::seed_from_u64(hasher.finish());
        let prefix = format!("k{}/", Alphanumeric.sample_string(&mut rng, 7));
        Self { size: feature.size * size.factor(), prefix, rng }
    }

    /// The inputs of a tiny workload, which shows the kinds of its operations.
    pub fn sample() -> Self {
        Self { size: 100, prefix: "sample/".to_owned(), rng: StdRng::seed_from_u64(0) }
    }

    fn text(&mut self, least: usize, most: usize) -> String {
        let len = self.rng.random_range(least..=most);
        Alphanumeric.sample_string(&mut self.rng, len)
    }

    fn key(&mut self) -> String {
        let name = self.text(10, 40);
        format!("{}{name}", self.prefix)
    }

    fn value(&mut self) -> String {
        self.text(20, 400)
    }

    fn pairs(&mut self, count: usize) -> Vec<(String, String)> {
        (0..count).map(|_| (self.key(), self.value())).collect()
    }

    /// As many new pairs as the size, and the writes that store them.
    fn stored(&mut self) -> (Vec<(String, String)>, Vec<Op>) {
        let pairs = self.pairs(self.size);
        let writes = batches(&pairs, LeaseId::ZERO);
        (pairs, writes)
    }

    fn lease(&mut self) -> LeaseId {
        LeaseId(self.rng.random_range(1..1 << 62))
    }

    /// As many new leases as the size, and the writes that grant them.
    fn granted(&mut self) -> (Vec<LeaseId>, Vec<Op>) {
        let ids = Vec::from_iter((0..self.size).map(|_| self.lease()));
        let grants = ids.iter().copied().map(Op::Grant).collect();
        (ids, grants)
    }

    fn cold_key(&mut self) -> String {
        cold_key(self.rng.random_range(0..COLD_KEYS))
    }
}

fn batches(pairs: &[(String, String)], lease: LeaseId) -> Vec<Op> {
    pairs.chunks(100).map(|chunk| Op::Batch(chunk.to_vec(), lease)).collect()
}

fn keys_of(pairs: Vec<(String, String)>) -> Vec<String> {
    pairs.into_iter().map(|(key, _)| key).collect()
}

fn cold_key(number: usize) -> String {
    format!("cold/{:03}/{number}", number % 997)
}

/// The writes that fill the system of [`Setting::BeyondMemory`].
pub fn cold_data() -> Vec<Op> {
    let mut inputs = Inputs::sample();
    let pair = |number| (cold_key(number), inputs.text(COLD_VALUE_BYTES, COLD_VALUE_BYTES));
    batches(&Vec::from_iter((0..COLD_KEYS).map(pair)), LeaseId::ZERO)
}

impl Feature {
    pub fn workload(&self, mut inputs: Inputs) -> Workload {
        (self.build)(&mut inputs)
    }

    const fn on(self, setting: Setting) -> Self {
        Self { setting, ..self }
    }
}

type Build = fn(&mut Inputs) -> Workload;

const fn write(name: &'static str, pace: Pace, size: usize, build: Build) -> Feature {
    Feature { name, setting: Setting::OneNode, pace, is_read_only: false, size, build }
}

const fn read(name: &'static str, pace: Pace, size: usize, build: Build) -> Feature {
    Feature { is_read_only: true, ..write(name, pace, size, build) }
}

/// All features. Those of one [`Setting`] are adjacent.
pub fn all() -> Vec<Feature> {
    use Pace::{Crowd, Lone, Piped};
    use Setting::{BeyondMemory, ThreeNodesWithTls};
    vec![
        write("put, lone", Lone, 100, puts),
        write("put", Crowd, 1_000, puts),
        write("put, piped", Piped, 2_000, puts),
        write("put of 20 KB", Lone, 50, large_puts),
        write("put if absent", Crowd, 500, creates),
        write("transaction", Crowd, 500, replacements),
        write("batch of 100", Lone, 30, batch_writes),
        write("delete", Crowd, 500, deletes),
        write("small prefix delete", Lone, 100, small_prefix_deletes),
        write("large prefix delete", Lone, 5_000, large_prefix_delete),
        read("get, lone", Lone, 200, gets),
        read("get", Crowd, 1_000, gets),
        read("get, piped", Piped, 2_000, gets),
        read("historical get", Crowd, 500, historical_gets),
        read("get of 20 keys", Lone, 100, multi_gets),
        read("page of 20", Lone, 100, pages),
        read("scan", Lone, 5_000, |it| listing(it, Op::Scan)),
        read("scan, flushed", Lone, 5_000, |it| listing(it, Op::Scan).flushed()),
        read("keys", Lone, 5_000, |it| listing(it, Op::Keys).flushed()),
        read("count", Lone, 5_000, |it| listing(it, Op::Count).flushed()),
        read("watch of old changes", Lone, 3_000, replay),
        read("watch of old changes, flushed", Lone, 3_000, |it| replay(it).flushed()),
        read("watch with prev_kv of a large delete", Lone, 5_000, previous_values),
        read("resumed watches", Lone, 300, resumed_watches),
        read("progress requests", Lone, 200, progress_requests),
        write("20 watchers", Lone, 100, fan_out),
        write("lease grant", Crowd, 500, |it| {
            Workload::of(vec![Op::Grant(LeaseId::ZERO); it.size])
        }),
        write("put with a lease", Crowd, 500, leased_puts),
        read("lease renewal, lone", Lone, 5, renewals),
        read("lease renewal", Crowd, 40, renewals),
        write("lease revocation", Crowd, 200, revocations),
        write("revocation of a large lease", Lone, 3_000, |it| large_lease(it, Op::Revoke)),
        read("keys of a lease", Lone, 5_000, lease_keys),
        write("lock and unlock", Lone, 20, locks),
        read("status", Lone, 50, |it| Workload::of(vec![Op::Status; it.size])),
        read("lease list", Lone, 500, lease_list),
        read("one command", Lone, 3, one_command),
        write("user add", Lone, 3, users),
        read("history of a key", Lone, 200, history),
        read("export", Lone, 5_000, |it| {
            on_data(it, "export PREFIX", Some("get --prefix PREFIX -w json"))
        }),
        read("usage", Lone, 5_000, |it| on_data(it, "usage PREFIX", None)),
        write("backup", Lone, 5_000, |it| on_data(it, BACKUP, Some(SNAPSHOT))),
        write("compact", Lone, 5_000, |it| on_data(it, "compact", Some("defrag"))),
        read("verify", Lone, 5_000, |it| on_data(it, "verify", None).flushed()),
        write("import", Lone, 5_000, |it| import(it, "import input")),
        write("import if absent", Lone, 5_000, |it| import(it, "import --if-absent input")),
        write("load", Lone, 5_000, load),
        write("table load and scan", Lone, 5_000, table),
        write("verify a backup", Lone, 5_000, verify_backup),
        write("restore", Lone, 5_000, restore),
        write("dump the sstables", Lone, 5_000, |it| {
            dump(it, "sst_dump data0/engine/*.sst").flushed()
        }),
        write("dump the log", Lone, 5_000, |it| dump(it, "wal_dump data0/raft")),
        write("three nodes: put, lone", Lone, 50, puts).on(ThreeNodesWithTls),
        write("three nodes: put", Crowd, 500, puts).on(ThreeNodesWithTls),
        write("three nodes: transaction", Crowd, 500, replacements).on(ThreeNodesWithTls),
        read("three nodes: get", Crowd, 1_000, gets).on(ThreeNodesWithTls),
        read("three nodes: scan", Lone, 3_000, |it| listing(it, Op::Scan)).on(ThreeNodesWithTls),
        write("beyond memory: get", Crowd, 300, cold_gets).on(BeyondMemory),
        write("beyond memory: page of 20", Lone, 20, cold_pages).on(BeyondMemory),
        write("beyond memory: put", Crowd, 300, |it| cold_writes(it, Op::Put)).on(BeyondMemory),
        write("beyond memory: transaction", Crowd, 300, |it| cold_writes(it, Op::Replace))
            .on(BeyondMemory),
    ]
}

// Keys

fn puts(inputs: &mut Inputs) -> Workload {
    Workload::of(inputs.pairs(inputs.size).into_iter().map(|(key, value)| Op::Put(key, value)))
}

fn large_puts(inputs: &mut Inputs) -> Workload {
    Workload::of((0..inputs.size).map(|_| Op::Put(inputs.key(), inputs.text(10_000, 30_000))))
}

fn creates(inputs: &mut Inputs) -> Workload {
    Workload::of(inputs.pairs(inputs.size).into_iter().map(|(key, value)| Op::Create(key, value)))
}

fn replacements(inputs: &mut Inputs) -> Workload {
    let (pairs, writes) = inputs.stored();
    Workload::of(pairs.into_iter().map(|(key, _)| Op::Replace(key, inputs.value()))).after(writes)
}

fn batch_writes(inputs: &mut Inputs) -> Workload {
    Workload::of(batches(&inputs.pairs(100 * inputs.size), LeaseId::ZERO))
}

fn deletes(inputs: &mut Inputs) -> Workload {
    let (pairs, writes) = inputs.stored();
    Workload::of(keys_of(pairs).into_iter().map(Op::Delete)).after(writes)
}

/// Folders with this many keys each, and the writes that store them.
fn folders(inputs: &mut Inputs, count: usize, keys: usize) -> (Vec<String>, Vec<Op>) {
    let folders = Vec::from_iter((0..count).map(|_| inputs.key() + "/"));
    let names = folders.iter().flat_map(|folder| (0..keys).map(move |n| format!("{folder}{n}")));
    let pairs = Vec::from_iter(names.map(|key| (key, inputs.value())));
    (folders, batches(&pairs, LeaseId::ZERO))
}

fn small_prefix_deletes(inputs: &mut Inputs) -> Workload {
    let (folders, writes) = folders(inputs, 4 * inputs.size, 5);
    Workload::of(folders.into_iter().step_by(4).map(Op::DeletePrefix)).after(writes).flushed()
}

fn large_prefix_delete(inputs: &mut Inputs) -> Workload {
    Workload::of([Op::DeletePrefix(inputs.prefix.clone())]).after(inputs.stored().1).flushed()
}

fn gets(inputs: &mut Inputs) -> Workload {
    let (pairs, writes) = inputs.stored();
    Workload::of(keys_of(pairs).into_iter().map(Op::Get)).after(writes)
}

fn historical_gets(inputs: &mut Inputs) -> Workload {
    let (pairs, writes) = inputs.stored();
    let newer = Vec::from_iter(pairs.iter().map(|(key, _)| (key.clone(), inputs.value())));
    let reads = Workload::of(keys_of(pairs).into_iter().map(Op::GetAtMark));
    Workload { after_mark: batches(&newer, LeaseId::ZERO), ..reads.after(writes).flushed() }
}

fn multi_gets(inputs: &mut Inputs) -> Workload {
    let pairs = inputs.pairs(20 * inputs.size);
    let writes = batches(&pairs, LeaseId::ZERO);
    let reads =
        keys_of(pairs).chunks(20).map(|keys| Op::MultiGet(keys.to_vec())).collect::<Vec<_>>();
    Workload::of(reads).with_items(20 * inputs.size).after(writes)
}

fn pages(inputs: &mut Inputs) -> Workload {
    let (folders, writes) = folders(inputs, inputs.size, 30);
    let reads = Workload::of(folders.into_iter().map(|folder| Op::Page(folder, 20)));
    reads.with_items(20 * inputs.size).after(writes).flushed()
}

fn listing(inputs: &mut Inputs, op: fn(String) -> Op) -> Workload {
    Workload::repeating(op(inputs.prefix.clone()), 3, inputs.size).after(inputs.stored().1)
}

// Watches

fn replay(inputs: &mut Inputs) -> Workload {
    let watch = Op::Replay(inputs.prefix.clone(), inputs.size as u64);
    Workload { after_mark: inputs.stored().1, ..Workload::repeating(watch, 1, inputs.size) }
}

fn previous_values(inputs: &mut Inputs) -> Workload {
    let watch = Op::ReplayWithPrevious(inputs.prefix.clone(), inputs.size as u64);
    let watches = Workload::repeating(watch, 1, inputs.size).after(inputs.stored().1).flushed();
    Workload { after_mark: vec![Op::DeletePrefix(inputs.prefix.clone())], ..watches }
}

/// Each watch has missed one change of its key, and 30 times as many other changes as there are
/// watches.
fn resumed_watches(inputs: &mut Inputs) -> Workload {
    let others = inputs.pairs(30 * inputs.size);
    let (watched, writes) = inputs.stored();
    Workload {
        // A node keeps many changes in memory only after it has had a watch.
        before_mark: vec![Op::Progress(vec![inputs.key()], 0)],
        after_mark: [batches(&others, LeaseId::ZERO), writes].concat(),
        ..Workload::repeating(Op::Resume(keys_of(watched)), 1, inputs.size)
    }
}

fn progress_requests(inputs: &mut Inputs) -> Workload {
    Workload::repeating(Op::Progress(keys_of(inputs.pairs(inputs.size)), 100), 1, 100)
}

fn fan_out(inputs: &mut Inputs) -> Workload {
    let op = Op::FanOut(inputs.prefix.clone(), 20, inputs.pairs(inputs.size));
    Workload::repeating(op, 1, 20 * inputs.size)
}

// Leases

fn leased_puts(inputs: &mut Inputs) -> Workload {
    let ids = Vec::from_iter((0..20).map(|_| inputs.lease()));
    let size = inputs.size;
    let put = |_| {
        let id = *ids.choose(&mut inputs.rng).expect("there are leases");
        Op::PutLeased(inputs.key(), inputs.value(), id)
    };
    let puts = Workload::of((0..size).map(put));
    puts.after(ids.into_iter().map(Op::Grant).collect())
}

fn renewals(inputs: &mut Inputs) -> Workload {
    let (ids, grants) = inputs.granted();
    Workload::of(ids.into_iter().map(Op::Renew)).after(grants)
}

fn revocations(inputs: &mut Inputs) -> Workload {
    let (ids, grants) = inputs.granted();
    let puts = ids.iter().map(|id| Op::PutLeased(inputs.key(), inputs.value(), *id)).collect();
    Workload { after_mark: puts, ..Workload::of(ids.into_iter().map(Op::Revoke)).after(grants) }
}

fn large_lease(inputs: &mut Inputs, op: fn(LeaseId) -> Op) -> Workload {
    let id = inputs.lease();
    let after_mark = batches(&inputs.pairs(inputs.size), id);
    Workload { after_mark, ..Workload::of([op(id)]).after(vec![Op::Grant(id)]).flushed() }
}

fn lease_keys(inputs: &mut Inputs) -> Workload {
    large_lease(inputs, Op::LeaseKeys).with_items(inputs.size)
}

/// A list has at least the leases of its workload, and those of the smaller size.
fn lease_list(inputs: &mut Inputs) -> Workload {
    Workload::repeating(Op::Leases, 10, inputs.size).after(inputs.granted().1)
}

fn locks(inputs: &mut Inputs) -> Workload {
    Workload::of((0..inputs.size).map(|_| Op::Lock(inputs.key())))
}

// Commands

const BACKUP: &str = "backup --rate off PREFIXbackup";
const SNAPSHOT: &str = "snapshot save PREFIXbackup";

impl Inputs {
    /// `PREFIX` stands for the workload's prefix, without its slash.
    fn command(&self, ours: &str, etcdctl: Option<&str>, is_offline: bool) -> Op {
        let fill = |line: &str| line.replace("PREFIX", self.prefix.trim_end_matches('/'));
        Op::Command(Command { ours: fill(ours), etcdctl: etcdctl.map(fill), is_offline })
    }
}

fn on_data(inputs: &mut Inputs, ours: &str, etcdctl: Option<&str>) -> Workload {
    Workload::of([inputs.command(ours, etcdctl, false)]).after(inputs.stored().1)
}

fn one_command(inputs: &mut Inputs) -> Workload {
    let get = inputs.command("get PREFIX/key", Some("get PREFIX/key"), false);
    let put = Op::Put(format!("{}key", inputs.prefix), inputs.value());
    Workload::of(vec![get; inputs.size]).after(vec![put])
}

fn users(inputs: &mut Inputs) -> Workload {
    Workload::of((0..inputs.size).map(|n| {
        let add = format!("user add PREFIX{n}");
        inputs.command(&add, Some(&format!("{add} --no-password")), false)
    }))
}

fn history(inputs: &mut Inputs) -> Workload {
    let key = inputs.key();
    let list = inputs.command(&format!("history {key} --limit {}", inputs.size), None, false);
    Workload::of([list])
        .after((0..inputs.size).map(|_| Op::Put(key.clone(), inputs.value())).collect())
}

/// Some commands, and a file with a line for each new pair.
fn with_file(inputs: &mut Inputs, commands: &[&str], line: fn(&str, &str) -> String) -> Workload {
    let file =
        inputs.pairs(inputs.size).iter().map(|(key, value)| line(key, value) + "\n").collect();
    Workload { file, ..Workload::of(commands.iter().map(|it| inputs.command(it, None, false))) }
}

fn import(inputs: &mut Inputs, command: &str) -> Workload {
    with_file(inputs, &[command], |key, value| format!(r#"{{"key":"{key}","value":"{value}"}}"#))
}

fn load(inputs: &mut Inputs) -> Workload {
    with_file(inputs, &["load --tsv --no-header input"], |key, value| format!("{key}\t{value}"))
}

fn table(inputs: &mut Inputs) -> Workload {
    let commands = [
        "table create PREFIX --key id:text",
        "table load PREFIX --ndjson input",
        "table scan PREFIX --csv",
    ];
    with_file(inputs, &commands, |key, value| format!(r#"{{"id":"{key}","text":"{value}"}}"#))
}

fn on_backup(inputs: &mut Inputs, ours: &str, etcdctl: &str) -> Workload {
    let after_mark = vec![inputs.command(BACKUP, Some(SNAPSHOT), false)];
    let command = inputs.command(ours, Some(etcdctl), true);
    Workload { after_mark, ..Workload::of([command]).after(inputs.stored().1) }
}

fn verify_backup(inputs: &mut Inputs) -> Workload {
    on_backup(inputs, "beachd verify PREFIXbackup", "snapshot status PREFIXbackup")
}

fn restore(inputs: &mut Inputs) -> Workload {
    on_backup(
        inputs,
        "beachd restore --no-start --cluster-id new --from PREFIXbackup --data-dir PREFIX",
        "snapshot restore PREFIXbackup --data-dir PREFIX",
    )
}

fn dump(inputs: &mut Inputs, command: &str) -> Workload {
    Workload::of([inputs.command(command, None, true)]).after(inputs.stored().1)
}

// Data beyond memory

fn cold_gets(inputs: &mut Inputs) -> Workload {
    Workload::of((0..inputs.size).map(|_| Op::Get(inputs.cold_key())))
}

fn cold_pages(inputs: &mut Inputs) -> Workload {
    let folder = |key: String| key[.."cold/000/".len()].to_owned();
    let reads = Workload::of((0..inputs.size).map(|_| Op::Page(folder(inputs.cold_key()), 20)));
    reads.with_items(20 * inputs.size)
}

fn cold_writes(inputs: &mut Inputs, op: fn(String, String) -> Op) -> Workload {
    Workload::of((0..inputs.size).map(|_| op(inputs.cold_key(), inputs.value())))
}
