//! `beachctl load`: order, bad lines, and crashes in mid-load.

use super::{Beachd, serve, write};
use beachdb_base::{LogIndex, SequenceNumber};
use beachdb_proto::{Effect, ErrorCode, ErrorReply, Response};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Lines};
use std::process::Child;
use testkit::{Ability, skip};

const UNICODE_DATA: &str = "/usr/share/unicode/UnicodeData.txt";

#[test]
fn load_keeps_the_order_names_bad_lines_and_resumes() {
    let daemon = Beachd::start();
    // One key many times: the last line must win, however the batches are cut and pipelined.
    let text: String = (0..5000).map(|i| format!("k{}\t{i}\n", i % 7)).collect();
    let file = write(&daemon.scratch().join("many.tsv"), &text);
    let load = ["load", "--tsv", "--keep-last", "--batch-lines", "3", "--pipeline", "64", &file];
    let loaded = daemon.ctl(&load).ok();
    assert!(loaded.starts_with("loaded 5000 lines in 1667 batches"), "{loaded}");
    let mut expected = BTreeMap::new();
    for i in 0..5000 {
        expected.insert(format!("k{}", i % 7), i.to_string());
    }
    let shown: String = expected.iter().map(|(k, v)| format!("{k}\t{v}\n")).collect();
    assert_eq!(daemon.ctl(&["scan"]).ok(), shown);

    let bad = write(&daemon.scratch().join("bad.tsv"), "x1\t1\nx2\t2\nno tab here\nx4\t4\n");
    let ran = daemon.ctl(&["--json", "load", "--tsv", &bad]);
    assert_eq!(ran.code, Some(1));
    assert!(ran.stderr.contains("line 3: no tab"), "{ran:?}");
    assert_eq!(daemon.ctl(&["scan", "--prefix", "x"]).ok(), "", "nothing is written");
    daemon.ctl(&["load", "--tsv", "--resume-from", "4", &bad]).ok();
    assert_eq!(daemon.ctl(&["scan", "--prefix", "x"]).ok(), "x4\t4\n");

    daemon.ctl_with(&["load", "--tsv", "--escapes", "-"], b"y\\x00\t\\x09\nyz\tend").ok();
    assert_eq!(daemon.ctl(&["scan", "--prefix", "y"]).ok(), "y\\x00\t\\x09\nyz\tend\n");
    assert!(daemon.ctl_with(&["load", "--tsv", "-"], b"").ok().starts_with("loaded 0 lines"));
}

/// A load retries after a refusal, however long it has waited for its input.
#[test]
#[ignore = "long"]
fn a_load_tries_again_however_long_its_input_took() {
    let busy = ErrorReply::new(ErrorCode::Busy, Effect::NotApplied, "scripted");
    let (index, first_seq, last_seq) = (LogIndex(7), SequenceNumber(9), SequenceNumber(9));
    let written = Response::Written { index, first_seq, last_seq };
    let mut answers = [Response::Error(busy), written].into_iter();
    let endpoint = serve(move |_| answers.next());
    let beachctl = testkit::beachctl_program().display();
    let load = format!("'{beachctl}' --endpoints {endpoint} --timeout 3s load --tsv -");
    let slowly = format!("(sleep 4; printf 'k\\tv\\n') | {load}");
    let output = testkit::program("sh").args(["-c", &slowly]).output().expect("sh");
    assert!(output.status.success(), "{output:?}");
}

/// The file as `load --tsv` takes it, by key: what README's `awk` makes of it.
fn unicode_data() -> Option<(String, BTreeMap<String, String>)> {
    let Ok(text) = std::fs::read_to_string(UNICODE_DATA) else {
        skip(Ability::Package("unicode-data"), UNICODE_DATA);
        return None;
    };
    let tsv: String = text.lines().map(|l| l.replacen(';', "\t", 1) + "\n").collect();
    let rows = tsv
        .lines()
        .map(|l| l.split_once('\t').expect("two fields"))
        .map(|(k, v)| (k.to_owned(), v.to_owned()))
        .collect();
    Some((tsv, rows))
}

fn scan_rows(daemon: &Beachd, args: &[&str]) -> BTreeMap<String, String> {
    let args = [&["--timeout", "20s", "scan"][..], args].concat();
    let text = daemon.ctl(&args).ok();
    let rows = text.lines().map(|l| l.split_once('\t').expect("a tab"));
    rows.map(|(k, v)| (k.to_owned(), v.to_owned())).collect()
}

#[test]
fn unicode_data_comes_back_by_range_and_by_prefix() {
    let Some((tsv, rows)) = unicode_data() else { return };
    let daemon = Beachd::start();
    let file = write(&daemon.scratch().join("unicode.tsv"), &tsv);
    let loaded = daemon.ctl(&["--timeout", "20s", "load", "--tsv", &file]).ok();
    assert!(loaded.starts_with(&format!("loaded {} lines", rows.len())), "{loaded}");
    assert!(scan_rows(&daemon, &[]) == rows, "the whole file");
    let of = |keep: &dyn Fn(&str) -> bool| -> BTreeMap<String, String> {
        rows.iter().filter(|(k, _)| keep(k)).map(|(k, v)| (k.clone(), v.clone())).collect()
    };
    assert!(scan_rows(&daemon, &["0041", "005B"]) == of(&|k| ("0041".."005B").contains(&k)));
    assert!(scan_rows(&daemon, &["--prefix", "1F6"]) == of(&|k| k.starts_with("1F6")));
    assert!(!of(&|k| k.starts_with("1F6")).is_empty());
    assert_eq!(daemon.ctl(&["get", "1F30A"]).ok(), format!("{}\n", rows["1F30A"]));
}

/// The `--ack-log` of a running load. It is a pipe, so the load cannot run more than about 3,000
/// batches ahead of the test.
struct AckLog {
    lines: Lines<BufReader<File>>,
    /// The first and last line, and the first and last sequence number of each batch.
    batches: Vec<Vec<u64>>,
}

impl AckLog {
    fn of_load(daemon: &Beachd, args: &[&str]) -> (Child, AckLog) {
        let path = daemon.scratch().join("acknowledged");
        assert!(testkit::program("mkfifo").arg(&path).status().unwrap().success());
        let child = daemon.ctl_spawn(&[args, &["--ack-log", path.to_str().unwrap()]].concat());
        let lines = BufReader::new(File::open(&path).unwrap()).lines();
        (child, AckLog { lines, batches: Vec::new() })
    }

    /// Reads until `line` is acknowledged, or the load has ended. Returns the last such line.
    fn read_through(&mut self, line: u64) -> u64 {
        for text in self.lines.by_ref() {
            let batch: Vec<u64> = text.unwrap().split('\t').map(|n| n.parse().unwrap()).collect();
            let enough = batch[1] >= line;
            self.batches.push(batch);
            if enough {
                break;
            }
        }
        self.batches.last().map_or(0, |batch| batch[1])
    }
}

#[test]
#[ignore = "long"]
fn every_acknowledged_line_survives_a_kill_in_mid_load() {
    let Some((tsv, rows)) = unicode_data() else { return };
    let mut daemon = Beachd::start();
    let file = write(&daemon.scratch().join("unicode.tsv"), &tsv);
    let load = ["--json", "--timeout", "20s", "load", "--tsv", &file];
    let load = [&load[..], &["--batch-lines", "5", "--pipeline", "16"]].concat();
    let (child, mut log) = AckLog::of_load(&daemon, &load);
    assert_eq!(log.read_through(2000), 2000);
    daemon.kill();
    let logged = log.read_through(u64::MAX);
    let output = child.wait_with_output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    let document: Value = serde_json::from_slice(&output.stdout).unwrap();
    // By whether a batch was on its way.
    let code = if document["error"]["effect"] == "unknown" { 4 } else { 3 };
    assert_eq!(output.status.code(), Some(code), "{document}{stderr}");
    let acknowledged = document["acknowledged_through"].as_u64().unwrap();
    assert_eq!(acknowledged, logged, "{document}");
    assert_eq!(document["resume_from"], acknowledged + 1);
    assert!(stderr.contains(&format!("--resume-from {}", acknowledged + 1)), "{stderr}");

    daemon.restart();
    let found = scan_rows(&daemon, &[]);
    let sent = document["sent_through"].as_u64().unwrap();
    for (number, line) in (1u64..).zip(tsv.lines()) {
        let (key, value) = line.split_once('\t').unwrap();
        match found.get(key) {
            Some(there) => assert!(there == value && number <= sent, "line {number}: {there}"),
            None => assert!(number > acknowledged, "line {number} of {acknowledged} is lost"),
        }
    }
    // Batches are atomic: the lines that are there end at a batch's end.
    assert_eq!(found.len() % 5, 0, "{} lines", found.len());

    // A second recovery gives the same state.
    daemon.kill();
    daemon.restart();
    assert!(scan_rows(&daemon, &[]) == found, "the second recovery differs");

    let resume = (acknowledged + 1).to_string();
    let rest = ["--timeout", "20s", "load", "--tsv", "--resume-from", &resume, &file];
    assert!(daemon.ctl(&rest).ok().starts_with("loaded "));
    assert!(scan_rows(&daemon, &[]) == rows, "after resuming the file is complete");
    assert_eq!(daemon.stop(), Some(0));
}

#[test]
#[ignore = "long"]
fn a_load_exactly_once_goes_on_through_a_kill_and_applies_each_line_once() {
    let mut daemon = Beachd::start();
    let text: String = (0..100_000).map(|i| format!("k{}\t{i}\n", i % 7)).collect();
    let file = write(&daemon.scratch().join("many.tsv"), &text);
    let load = ["--json", "--exactly-once", "--timeout", "60s", "load", "--tsv", &file];
    let load = [&load[..], &["--batch-lines", "10", "--keep-last"]].concat();
    let (child, mut log) = AckLog::of_load(&daemon, &load);
    for line in [300, 50_000] {
        assert_eq!(log.read_through(line), line);
        daemon.kill();
        daemon.restart();
    }
    log.read_through(u64::MAX);
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
    let document: Value = serde_json::from_slice(&output.stdout).unwrap();
    let field = |name: &str| document[name].as_u64().unwrap();
    assert_eq!(
        (field("lines"), field("batches"), field("acknowledged_through")),
        (100_000, 10_000, 100_000)
    );
    // Every operation that is applied takes a number. Between two batches there are but the
    // session's own rows: a batch that was applied twice would have taken ten more.
    assert_eq!(log.batches.len(), 10_000);
    for pair in log.batches.windows(2) {
        assert_eq!(pair[0][1] + 1, pair[1][0], "every line, in order");
        assert!(pair[1][2] - pair[0][3] < 10, "{pair:?}");
    }
    let last: BTreeMap<_, _> = (0..100_000).map(|i| (format!("k{}", i % 7), i)).collect();
    let shown: String = last.iter().map(|(k, v)| format!("{k}\t{v}\n")).collect();
    assert_eq!(daemon.ctl(&["scan"]).ok(), shown, "the last line of each key wins");

    let both = daemon.ctl(&["--exactly-once", "load", "--tsv", "--pipeline", "4", &file]);
    assert_eq!(both.code, Some(2), "{both:?}");
    assert!(both.stderr.contains("remove --pipeline"), "{both:?}");
}
