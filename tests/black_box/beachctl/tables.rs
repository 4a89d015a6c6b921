//! `beachctl table`, and the library's tables.

use super::{Beachd, Ran, on_terminal, write};
use beachdb_base::batch::WriteBatch;
use beachdb_client::table::{Part, Row, Table};
use std::io::Write;
use std::process::Stdio;
use std::time::Duration;
use testkit::client;
use testkit::let_time_pass;

/// Runs `beachctl table` with words that contain no spaces.
fn table(daemon: &Beachd, words: &str) -> Ran {
    daemon.ctl(&["table"].into_iter().chain(words.split(' ')).collect::<Vec<_>>())
}

fn with_readings() -> Beachd {
    let daemon = Beachd::start();
    table(&daemon, "create readings --key station:text,at:int").ok();
    daemon
}

#[test]
#[ignore = "long"]
fn row_is_stored_changed_and_deleted() {
    let daemon = with_readings();
    table(&daemon, r#"put readings oslo 1719878400 {"c":17.50,"wind":3,"old":1}"#).ok();
    table(&daemon, "set readings oslo 1719878400 wind=4 zip=0150 --unset old --exactly-once").ok();
    let row = "{\"c\": 17.50, \"wind\": 4, \"zip\": \"0150\"}\n";
    assert_eq!(table(&daemon, "get readings oslo 1719878400").ok(), row);
    let key = r"readings/oslo\x00\x00\x80\x00\x00\x00\x66\x83\x43\x00";
    assert_eq!(daemon.ctl(&["get", "--escapes", key]).ok(), row);
    assert_eq!(table(&daemon, "describe readings").ok(), "readings\tstation:text,at:int\n");

    table(&daemon, "put readings oslo 1719878400 {} --if-absent").fails(1, "nothing was written");
    table(&daemon, "put readings oslo {}").fails(2, "(station:text,at:int)");
    table(&daemon, "put readings oslo noon {}").fails(2, "\"noon\" is not a whole number");
    table(&daemon, "put readings oslo 1 [1]").fails(2, "must be a JSON object");
    table(&daemon, "set readings oslo 1 at=2").fails(2, "is a part of the key");
    table(&daemon, "get nothing x").fails(1, "table nothing does not exist");
    assert_eq!(table(&daemon, "scan readings --count").ok(), "1\n");

    table(&daemon, "del readings oslo 1719878400").ok();
    table(&daemon, "get readings oslo 1719878400").fails(1, "has no row oslo 1719878400");
    // A script takes JSON as a shell does.
    let script = br#"table put readings a -1 '{"t": "x\n\"y\\"}'
table get readings a -1"#;
    assert!(daemon.ctl_with(&[], script).ok().ends_with("{\"t\": \"x\\n\\\"y\\\\\"}\n"));
}

#[test]
#[ignore = "long"]
fn scan_selects_rows_and_prints_three_forms() {
    let daemon = with_readings();
    let rows = r#"{"station": "oslo", "at": -5, "c": -1.5}
{"station": "oslo", "at": 10, "note": "=1+1", "c": 2}
{"station": "oslo2", "at": 0, "note": "\u001b[2J"}
{"station": "東京", "at": 0, "note": "a, b", "c": 30}
"#;
    daemon.ctl_with(&["table", "load", "readings"], rows.as_bytes()).ok();
    assert_eq!(table(&daemon, "scan readings --ndjson").ok(), rows);
    let aligned = "\
station  at  note     c
oslo     -5           -1.5
oslo     10  =1+1     2
oslo2    0   \\x1b[2J
東京     0   a, b     30
";
    assert_eq!(table(&daemon, "scan readings").ok(), aligned);
    for (options, values) in [
        ("oslo", "-5\n10\n"),
        ("oslo --reverse --limit 1", "10\n"),
        ("oslo --from -4", "10\n"),
        ("oslo --from -5 --to 10", "-5\n"),
        ("oslo 10", "10\n"),
        ("--from oslo2", "0\n0\n"),
        ("bergen", ""),
    ] {
        let printed = table(&daemon, &format!("scan readings {options} --columns at")).ok();
        assert_eq!(printed, format!("at\n{values}"), "{options}");
    }
    let csv = table(&daemon, "scan readings --csv --bom").ok();
    assert!(
        csv.starts_with("\u{feff}station,at,note,c\noslo,-5,,-1.5\noslo,10,\"'=1+1\",2\n"),
        "{csv}"
    );
    table(&daemon, "create copy --key station,at:int").ok();
    daemon.ctl_with(&["table", "load", "copy"], csv.as_bytes()).ok();
    assert_eq!(table(&daemon, "scan copy --json").ok(), rows);
}

#[test]
#[ignore = "long"]
fn load_writes_nothing_in_a_dry_run_or_from_an_invalid_file() {
    let daemon = with_readings();
    let path = daemon.scratch().join("rows.csv");
    let rows: String = (0..500).map(|at| format!("oslo;{at};17,5\r\n")).collect();
    let file = write(&path, &format!("Weather\r\nStation;At;c\r\n{rows}"));
    let dry = table(&daemon, &format!("load readings {file} --dry-run")).ok();
    for line in [
        "separated by ';', header in line 2, decimal commas",
        "  c: number\n",
        "oslo     4   17.5\nvalid rows: 500;",
    ] {
        assert!(dry.contains(line), "{dry}");
    }
    let bad = format!("station;at;c\n{rows}oslo;late;1\n");
    daemon.ctl_with(&["table", "load", "readings"], bad.as_bytes()).fails(1, "stdin line 502: ");
    assert_eq!(table(&daemon, "scan readings --count").ok(), "0\n");

    let loaded = table(&daemon, &format!("load readings {file} --resume-from 403")).ok();
    assert!(loaded.starts_with("loaded 100 lines"), "{loaded}");
    assert_eq!(
        table(&daemon, "scan readings --limit 1 --csv").ok(),
        "station,at,c\noslo,400,17.5\n"
    );
}

#[test]
fn existing_keys_are_never_taken_or_dropped_by_accident() {
    let daemon = Beachd::start();
    for (key, value) in
        [("users/ada", r#"{"name": "ada"}"#), ("users/bob", "text"), ("users0", "kept")]
    {
        daemon.ctl(&["put", key, value]).ok();
    }
    table(&daemon, "create users --key name").fails(1, "such as users/ada");
    table(&daemon, "create users --key name --adopt").fails(1, "users/bob is not a row");
    table(&daemon, "drop users").fails(1, "does not exist");
    daemon.ctl(&["del", "users/bob"]).ok();
    table(&daemon, "create users --key name --adopt").ok();
    table(&daemon, "create users --key id:int").fails(1, "exists already");
    table(&daemon, "set users ada age=36").ok();

    daemon.ctl(&["put", "users/abe", "text"]).ok();
    let scan = table(&daemon, "scan users");
    assert_eq!(scan.stdout, "name  age\nada   36\n");
    scan.fails(1, "users/abe is not a row");
    table(&daemon, "drop users").ok();
    assert_eq!(daemon.ctl(&["keys"]).ok(), "users0\n");
}

#[test]
fn list_finds_tables_among_other_keys() {
    let daemon = Beachd::start();
    let names = ["a", "a-b", "a0", "m", "z"];
    let (mut client, mut batch) = (client(&daemon.listen), WriteBatch::new());
    for name in names {
        table(&daemon, &format!("create {name} --key k")).ok();
    }
    for n in 0..2_000 {
        for key in [format!("a/{n}"), format!("b/{n}"), format!("key{n}"), format!("m.x/{n}")] {
            batch.put(key.as_bytes(), b"{}").unwrap();
        }
    }
    batch.put(b"b/", b"not a description").unwrap();
    client.write(&batch).unwrap();
    let listed = table(&daemon, "list").ok();
    assert_eq!(listed, "a-b\tk:text\na\tk:text\na0\tk:text\nm\tk:text\nz\tk:text\n");
}

#[test]
fn concurrent_updates_lose_no_change() {
    const UPDATES: u64 = 40;
    let daemon = with_readings();
    let readings = Table::open(&mut client(&daemon.listen), "readings").unwrap();
    let key = [Part::from("oslo"), Part::from(1)];
    let add =
        |row: &mut Row, column| row.set(column, row.get::<u64>(column).unwrap().unwrap_or(0) + 1);
    // The other client writes between the read and the write, both of a new row and of an existing
    // one.
    let (mut other, mut calls) = (client(&daemon.listen), 0);
    let interrupted = readings.update(&mut client(&daemon.listen), &key, |row| {
        calls += 1;
        if calls <= 2 {
            readings.update(&mut other, &key, |row| add(row, "b")).unwrap();
        }
        add(row, "a");
    });
    assert_eq!((interrupted.map(drop), calls), (Ok(()), 3));
    std::thread::scope(|threads| {
        for column in ["a", "b"] {
            let (mut client, readings, key) = (client(&daemon.listen), &readings, &key);
            threads.spawn(move || {
                for _ in 0..UPDATES {
                    readings.update(&mut client, key, |row| add(row, column)).unwrap();
                }
            });
        }
    });
    let row = readings.get(&mut other, &key).unwrap().unwrap().row;
    assert_eq!((row.get("a"), row.get("b")), (Ok(Some(UPDATES + 1)), Ok(Some(UPDATES + 2))));
}

#[test]
#[ignore = "long"]
fn prefix_grant_gives_access_to_one_table() {
    let daemon = with_readings();
    table(&daemon, "create readings2 --key k").ok();
    let user = |name: &'static str, rights: &[&str]| {
        let token = daemon.ctl(&[&["user", "add", name], rights].concat()).ok();
        let (file, daemon) = (write(&daemon.scratch().join(name), &token), &daemon);
        move |words: &str| {
            let login = ["--user", name, "--token-file", &file];
            daemon.ctl(&login.into_iter().chain(words.split(' ')).collect::<Vec<_>>())
        }
    };
    let root = user("root", &["--admin"]);
    let app = user("app", &["--read", "readings/", "--write", "readings/"]);
    root("auth enable").ok();
    app("table set readings oslo 1 c=2").ok();
    assert_eq!(app("table scan readings --csv").ok(), "station,at,c\noslo,1,2\n");
    for denied in ["table scan readings2", "table drop readings2", "table list"] {
        app(denied).fails(1, "PERMISSION_DENIED");
    }
    app("table drop readings").ok();
    app("table create readings --key k").ok();
}

#[test]
fn hidden_characters_are_escaped_for_people() {
    let daemon = Beachd::start();
    let hidden = ['\u{202e}', '\u{2066}', '\u{200b}', '\u{2028}', '\u{e0041}'];
    let text = String::from_iter(hidden);
    table(&daemon, &format!("create t --key k{text}")).ok();
    let csv = format!("k{text},c{text}\nr{text},ü{text}\nr{text}, ü{text}\n");
    let file = write(&daemon.scratch().join("rows.csv"), &csv);
    for words in [
        &format!("load t {file} --dry-run --keep-last"),
        &format!("load t {file} --keep-last"),
        &format!("load t {file} --columns a,b"),
        &format!("get t missing{text}"),
        "get t too many",
        "put t {}",
        "scan t",
        "list",
    ] {
        let Ran { stdout, stderr, .. } = table(&daemon, words);
        let shown = stdout + &stderr;
        assert!(shown.contains("202e") && !shown.contains(hidden), "{words}: {shown:?}");
    }
    for words in [
        &format!("load t {file} --dry-run --keep-last --json"),
        &format!("get t r{text}"),
        &format!("get t r{text} --json"),
        "scan t --ndjson",
        "describe t --json",
    ] {
        assert!(table(&daemon, words).ok().contains(&text), "{words}: a pipe gets the data");
        if let Some(shown) = on_terminal(&daemon, &format!("table {words}"), "xterm", "") {
            assert!(shown.contains("\\u202e") && !shown.contains(hidden), "{words}: {shown:?}");
        }
    }
    let row = Row::parse(table(&daemon, "scan t --ndjson").ok().as_bytes()).unwrap();
    assert_eq!(row.get(&format!("c{text}")), Ok(Some(format!("ü{text}"))));
    assert!(table(&daemon, "scan t --csv").ok().contains(&text), "a pipe gets the data");
    if let Some(shown) = on_terminal(&daemon, "table scan t --csv", "xterm", "") {
        assert!(shown.contains("ü\\u{202e}") && !shown.contains(hidden), "{shown:?}");
    }
}

#[test]
fn load_shows_progress_while_it_checks() {
    let daemon = with_readings();
    let rows: String = (0..10_000).map(|at| format!("oslo,{at},17.5\n")).collect();
    let file = write(&daemon.scratch().join("rows.csv"), &format!("station,at,c\n{rows}"));
    let load = format!("table load readings {file} --dry-run");
    if let Some(shown) = on_terminal(&daemon, &load, "xterm", "") {
        assert!(shown.contains(" checked ") && shown.contains("valid rows: 10000"), "{shown}");
    }
}

#[test]
#[ignore = "long"]
fn load_shows_progress_of_a_slow_pipe() {
    let daemon = with_readings();
    let mut load = testkit::program(testkit::beachctl_program());
    load.args(["--endpoints", &daemon.listen, "--timeout", "20s"]);
    load.args(["table", "load", "readings", "--dry-run"]);
    load.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = load.spawn().unwrap();
    // This is more than a pipe holds, so the reading has begun before the pause.
    let rows = format!("station,at,note\noslo,1,{}\n", "x".repeat(200_000));
    child.stdin.as_mut().unwrap().write_all(rows.as_bytes()).unwrap();
    let_time_pass(Duration::from_millis(1_100));
    let said = String::from_utf8(child.wait_with_output().unwrap().stderr).unwrap();
    assert!(said.contains(&format!("load: {} bytes read", rows.len())), "{said}");
}
