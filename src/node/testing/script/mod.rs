//! Runs the scripts in `../scripts`, whose `README.md` explains the commands and their outcomes.

mod show;

use super::Cluster;
use crate::test_requests::{get_request, put_batch, txn_request, write_request};
use crate::{Event, Origin};
use beachdb_base::batch::WriteBatch;
use beachdb_base::txn::{Compare, CompareIs, CompareTarget, Txn, TxnOp};
use beachdb_base::{LeaseId, SequenceNumber};
use beachdb_env::Lane;
use beachdb_proto::{KeyList, LeaseIds, LeaseRequest, Request, ScanRange, ScanRequest};
use std::path::Path;

/// Time passes in steps of this length.
const STEP_MS: u64 = 10;
/// A watch waits this long for a change.
const WATCH_WAIT_MS: u32 = 5_000;

struct Script {
    cluster: Cluster,
    /// The connection of the next requests.
    conn: u64,
    /// The deadline of the next requests.
    deadline_ms: u64,
    /// The requests without a reply, oldest first, each with its node.
    open: Vec<(u64, Origin)>,
    /// The nodes whose drain has not ended.
    draining: Vec<u64>,
    leaders: Vec<u64>,
    /// The outcome of the current command.
    lines: Vec<String>,
}

impl Script {
    /// An idle cluster that node 1 leads. It has no block caches, so flushed data needs the disk.
    fn new(nodes: u64) -> Self {
        let elected = |seed| {
            let mut cluster = Cluster::seeded(seed, nodes, |config| config.cache_bytes = 0);
            (cluster.elect() == 1).then_some(cluster)
        };
        let mut cluster = (0..100).find_map(elected).expect("node 1 wins an election");
        cluster.pass(1_000);
        Self {
            cluster,
            conn: 1,
            deadline_ms: 10_000,
            open: Vec::new(),
            draining: Vec::new(),
            leaders: vec![1],
            lines: Vec::new(),
        }
    }

    /// Carries out a line, and returns its outcome.
    fn run(&mut self, words: &[&str]) -> Vec<String> {
        match words {
            ["quiet", command @ ..] => drop(self.run(command)),
            ["mid-turn", command @ ..] => self.act(command),
            ["pass", ms] => {
                for _ in 0..number(ms) / STEP_MS {
                    self.cluster.advance(STEP_MS);
                    self.cluster.settle();
                    self.note_results();
                }
            }
            command => {
                self.act(command);
                self.exchange_messages();
            }
        }
        std::mem::take(&mut self.lines)
    }

    fn act(&mut self, words: &[&str]) {
        let cluster = &mut self.cluster;
        match *words {
            ["connection", conn] => self.conn = number(conn),
            ["deadline", ms] => self.deadline_ms = number(ms),
            ["close", node] => {
                cluster.driver(number(node)).event(Event::ConnectionClosed { conn: self.conn });
            }
            ["drain", node] => {
                cluster.drain(number(node));
                self.draining.push(number(node));
            }
            ["flush", node] => cluster.driver(number(node)).flush(),
            ["hold", node, name] => cluster.hold(number(node), lane(name), true),
            ["release", node, name] => cluster.hold(number(node), lane(name), false),
            ["isolate", node] => cluster.cut_off(number(node)),
            ["block", from, to] => cluster.cut(number(from), number(to)),
            ["heal"] => cluster.heal(),
            ["freeze", ms] => cluster.advance(number(ms)),
            ["unanswered"] => {
                let ids = self.open.iter().map(|(_, origin)| format!("#{}", origin.request_id));
                self.lines.push(show::list(ids));
            }
            [command, node, ref args @ ..] => self.request(command, number(node), args),
            _ => panic!("no such command"),
        }
    }

    fn request(&mut self, command: &str, node: u64, args: &[&str]) {
        let mut submit = |request: Request<'_>| self.submit(node, request);
        match (command, args) {
            ("put", [key, value]) => submit(write_request(&put_batch(key, value))),
            ("get", [key]) => submit(get_request(key)),
            ("multi-get", keys) => {
                let keys = KeyList::of(keys.iter().map(|key| key.as_bytes())).unwrap();
                submit(Request::MultiGet(keys.as_request(SequenceNumber::ZERO)));
            }
            ("scan", [prefix, "limit", limit, page @ ..]) => {
                let mut scan = ScanRequest::new(ScanRange::Prefix(prefix.as_bytes()));
                scan.limit = number(limit) as u32;
                match page {
                    [] => {}
                    ["from", key, "at", seq] => {
                        scan.resume = key.as_bytes();
                        scan.snapshot = SequenceNumber(number(seq));
                    }
                    _ => panic!("no such page"),
                }
                submit(Request::Scan(scan));
            }
            ("txn", words) => submit(txn_request(&WriteBatch::txn(&txn(words)).unwrap())),
            ("watch", [key, "from", seq]) => submit(Request::Watch {
                from: SequenceNumber(number(seq)),
                wait_ms: WATCH_WAIT_MS,
                max_bytes: 0,
                start: key.as_bytes(),
                end: format!("{key}\0").as_bytes(),
            }),
            ("grant", [id, ttl_ms]) => {
                let grant = LeaseRequest::Grant { id: LeaseId(number(id)), ttl_ms: number(ttl_ms) };
                submit(Request::Lease(grant));
            }
            ("renew", [id]) => {
                let ids = [number(id).to_be_bytes()];
                submit(Request::Lease(LeaseRequest::Renew(LeaseIds::new(&ids))));
            }
            _ => panic!("no such command"),
        }
    }

    fn submit(&mut self, node: u64, request: Request<'_>) {
        let origin = Origin { conn: self.conn, request_id: self.cluster.next_request() };
        self.lines.push(format!("#{} arrives", origin.request_id));
        self.cluster.driver(node).request(origin, request, self.deadline_ms);
        self.open.push((node, origin));
    }

    /// Delivers messages round by round until all nodes are idle. No time passes.
    fn exchange_messages(&mut self) {
        for _ in 0..1_000 {
            self.cluster.intercept(|_| true);
            self.cluster.settle();
            let messages = self.cluster.intercept(|_| false);
            self.note_results();
            if messages.is_empty() {
                return;
            }
            for message in messages {
                self.lines.push(show::message(&message));
                self.cluster.deliver(message);
            }
        }
        panic!("the messages do not end");
    }

    /// Adds a new leader, the new replies, and the finished drains to the outcome.
    fn note_results(&mut self) {
        let leaders = self.cluster.leaders();
        for leader in leaders.iter().filter(|leader| !self.leaders.contains(leader)) {
            self.lines.push(format!("node {leader} leads"));
        }
        self.leaders = leaders;

        self.open.retain(|&(node, origin)| {
            let Some(reply) = self.cluster.reply(node, origin) else { return true };
            self.lines.push(format!("#{}: {}", origin.request_id, show::reply(&reply)));
            false
        });
        for node in self.draining.extract_if(.., |node| self.cluster.is_drained(*node)) {
            self.lines.push(format!("node {node} has drained"));
        }
    }
}

fn number(word: &str) -> u64 {
    word.parse().unwrap_or_else(|_| panic!("{word:?} is not a number"))
}

fn lane(name: &str) -> Lane {
    match name {
        "log" => Lane::Log,
        "reads" => Lane::Read,
        _ => panic!("no such lane: {name}"),
    }
}

fn txn(words: &[&str]) -> Txn {
    match *words {
        ["if", key, "=", value, "then", ref branches @ ..] => {
            let target = CompareTarget::Value(value.into());
            let compare = Compare { start: key.into(), end: None, target, is: CompareIs::Equal };
            let mut branches = branches.split(|word| *word == "else").map(txn_ops);
            let then_ops = branches.next().unwrap_or_default();
            let else_ops = branches.next().unwrap_or_default();
            Txn { compares: vec![compare], then_ops, else_ops }
        }
        _ => Txn { then_ops: txn_ops(words), ..Txn::default() },
    }
}

fn txn_ops(mut words: &[&str]) -> Vec<TxnOp> {
    let mut ops = Vec::new();
    loop {
        let op;
        (op, words) = match *words {
            [] => return ops,
            ["put", key, value, "lease", id, ref rest @ ..] => {
                let lease = LeaseId(number(id));
                (TxnOp::Put { key: key.into(), value: value.into(), lease }, rest)
            }
            ["put", key, value, ref rest @ ..] => (TxnOp::put(key, value), rest),
            ["get", key, ref rest @ ..] => {
                let read = TxnOp::Read {
                    start: key.into(),
                    end: None,
                    limit: 0,
                    keys_only: false,
                    count: false,
                    snapshot: SequenceNumber::ZERO,
                };
                (read, rest)
            }
            _ => panic!("no such operation: {words:?}"),
        };
        ops.push(op);
    }
}

/// The script with its current outcomes.
fn rerun(text: &str) -> String {
    let mut script = None;
    let mut out = String::new();
    for line in text.lines().filter(|line| !line.starts_with(' ')) {
        out += &format!("{line}\n");
        if line.is_empty() || line.starts_with('#') {
            continue;
        }

        // If a command panics, it is the last line of the test's output.
        println!("{line}");
        let words: Vec<&str> = line.split_whitespace().collect();
        if let ["cluster", nodes] = words[..] {
            script = Some(Script::new(number(nodes)));
            continue;
        }
        for outcome in script.as_mut().expect("the first command is `cluster`").run(&words) {
            out += &format!("    {outcome}\n");
        }
    }
    out
}

#[test]
#[expect(clippy::disallowed_methods, reason = "golden files")]
fn scripts_have_their_recorded_outcomes() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("testing/scripts");
    let mut paths: Vec<_> =
        std::fs::read_dir(directory).unwrap().map(|it| it.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "txt"));
    paths.sort();
    assert!(!paths.is_empty());

    let mut differences = String::new();
    for path in paths {
        println!("{}", path.display());
        let recorded = std::fs::read_to_string(&path).unwrap();
        let current = rerun(&recorded);
        let pairs = recorded.lines().chain([""]).zip(current.lines().chain([""]));
        if std::env::var_os("BEACH_BLESS").is_some() {
            std::fs::write(&path, &current).unwrap();
        } else if let Some((line, (was, is))) = (1..).zip(pairs).find(|(_, (was, is))| was != is) {
            differences +=
                &format!("{}:{line}\n  recorded {was}\n  current  {is}\n", path.display());
        }
    }
    assert!(differences.is_empty(), "BEACH_BLESS=1 rewrites these outcomes:\n{differences}");
}
