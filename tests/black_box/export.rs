//! `beachctl export` and `import`.

use beachdb::client::ScanOptions;
use beachdb_base::limits::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use serde_json::Value;
use testkit::Beachd;
use testkit::client;
use testkit::cluster::{Cluster, Place};

fn pairs(node: &Beachd) -> Vec<[Vec<u8>; 2]> {
    let mut client = client(&node.listen);
    let entries = client.scan(ScanOptions::default()).map(Result::unwrap);
    entries.map(|entry| [entry.key.to_vec(), entry.value.to_vec()]).collect()
}

fn line(key: &str, value: &str) -> String {
    format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}\n")
}

#[test]
fn bytes_survive_a_move() {
    let (source, target) = (Beachd::start(), Beachd::start());
    let all: Vec<u8> = (0..=255).collect();
    let texts = ["C:\\x41 \"a\"\r\n", "\u{feff}Köln 🏖\u{9b}", " "].map(str::as_bytes);
    let mut old = client(&source.listen);
    for bytes in texts.into_iter().chain([&all[..], &all[..128], b"\xff"]) {
        old.put(bytes, bytes).unwrap();
    }
    old.put(b"empty", b"").unwrap();
    assert_eq!(source.ctl(&["export", "--prefix", "em"]).ok(), line("empty", ""));
    let binary = "{\"key_base64\":\"/w==\",\"value_base64\":\"/w==\"}\n";
    assert_eq!(source.ctl(&["export", "\\xff", "--escapes"]).ok(), binary);

    let file = source.scratch().join("all.ndjson");
    std::fs::write(&file, source.ctl(&["export"]).ok()).unwrap();
    let result = target.ctl(&["import", file.to_str().unwrap()]).ok();
    assert!(result.starts_with("imported 7 lines in 1 batches"), "{result}");
    assert_eq!(pairs(&target), pairs(&source));
}

#[test]
fn stale_export_does_not_make_a_lock_permanent() {
    let (source, target) = (Beachd::start(), Beachd::start());
    source.ctl(&["put", "lock", "held", "--ttl", "10m"]).ok();
    let stale = source.ctl(&["export", "--stale"]).ok();

    for import in [&["import", "-"][..], &["import", "--skip-leased", "-"]] {
        target.ctl_with(import, stale.as_bytes()).fails(1, "--drop-leases");
    }
    assert!(pairs(&target).is_empty());
    target.ctl_with(&["import", "--drop-leases", "-"], stale.as_bytes()).ok();
    assert_eq!(pairs(&target), pairs(&source));
}

#[test]
#[ignore = "long"]
fn longest_line_is_imported() {
    let node = Beachd::start();
    let text = line(&"\\u0001".repeat(MAX_KEY_BYTES), &"\\u0000".repeat(MAX_VALUE_BYTES));
    node.ctl_with(&["import", "--if-absent", "-"], text.as_bytes()).ok();
    assert!(pairs(&node) == [[vec![1; MAX_KEY_BYTES], vec![0; MAX_VALUE_BYTES]]]);
}

#[test]
fn deleted_keys_are_recovered() {
    let node = Beachd::start();
    let lines: String = (0..250).map(|n| line(&format!("user/{n:03}"), "old")).collect();
    node.ctl_with(&["import", "-"], lines.as_bytes()).ok();
    let before = client(&node.listen).put(b"zone", b"1").unwrap().last_seq.to_string();
    node.ctl(&["del", "--prefix", "user/"]).ok();
    node.ctl(&["put", "user/007", "new"]).ok();
    let deleted = node.ctl(&["export", "user/", "--snapshot", &before]).ok();
    assert_eq!(deleted, lines);

    let absent = ["--json", "import", "--if-absent", "--batch-lines", "1000", "-"];
    for skipped in [1, 250] {
        let result: Value = node.ctl_with(&absent, deleted.as_bytes()).ok().parse().unwrap();
        assert_eq!((&result["lines"], &result["skipped"]), (&250.into(), &skipped.into()));
        let expected = lines.replace(&line("user/007", "old"), &line("user/007", "new"));
        assert_eq!(node.ctl(&["export", "user/"]).ok(), expected);
    }
    node.ctl_with(&["import", "-"], deleted.as_bytes()).ok();
    assert_eq!(node.ctl(&["export", "user/"]).ok(), lines);

    let last = client(&node.listen).put(b"zone", b"2").unwrap().last_seq;
    client(&node.listen).trim_history(last).unwrap();
    let ran = node.ctl(&["export", "user/", "--snapshot", &before]);
    assert_eq!((ran.code, ran.stdout.as_str()), (Some(1), ""), "{ran:?}");
    assert!(ran.stderr.contains("SNAPSHOT_TOO_OLD"), "{ran:?}");
}

#[test]
fn first_of_many_absent_lines_wins() {
    let node = Beachd::start();
    let lines = |value| String::from_iter((0..1_500).map(|n| line(&format!("{n:04}"), value)));
    let text = lines("first") + &line("1499", "second") + &lines("third");
    let result = node.ctl_with(&["--json", "import", "--if-absent", "-"], text.as_bytes());
    assert_eq!(result.ok().parse::<Value>().unwrap()["skipped"], 1_501);
    assert_eq!(node.ctl(&["export"]).ok(), lines("first"));
}

#[test]
fn refused_import_of_absent_keys_names_the_line_to_resume_from() {
    let node = Beachd::start();
    let login = |name: &str, rights: &[&str]| {
        let file = node.scratch().join(name);
        std::fs::write(&file, node.ctl(&[&["user", "add", name], rights].concat()).ok()).unwrap();
        [format!("--user={name}"), format!("--token-file={}", file.display())]
    };
    let root = login("root", &["--admin"]);
    let app = login("app", &["--read", "own/", "--write", "own/"]);
    node.ctl(&[&root[0], &root[1], "auth", "enable"]).ok();

    let own = String::from_iter((0..400).map(|n| line(&format!("own/{n}"), "v")));
    let text = own + &line("foreign", "v");
    let ran = node.ctl_with(&[&app[0], &app[1], "import", "--if-absent", "-"], text.as_bytes());
    ran.fails(1, "lines 301 to 401 were sent; they were not applied");
    assert_eq!(node.ctl(&[&app[0], &app[1], "keys", "own/", "--count"]).ok(), "300\n");
}

#[test]
fn files_of_editors_are_read() {
    let node = Beachd::start();
    let text = format!("\u{feff}{}\n  \n{}", line("a", "1"), line("b", "2").trim_end());
    node.ctl_with(&["import", "-"], text.replace('\n', "\r\n").as_bytes()).ok();
    let wide = format!("\u{feff}{}", line("c", "ö"));
    let wide: Vec<u8> = wide.encode_utf16().flat_map(u16::to_le_bytes).collect();
    node.ctl_with(&["import", "-"], &wide).ok();
    assert_eq!(node.ctl(&["export"]).ok(), line("a", "1") + &line("b", "2") + &line("c", "ö"));
}

#[test]
fn bad_line_stops_the_import() {
    let node = Beachd::start();
    node.ctl(&["put", "a", "1"]).ok();
    let of_scan = node.ctl(&["--json", "scan"]).ok();
    for (bad, fault) in [
        ("{\"key\":\"b\",\"val\n", "incomplete"),
        (&line("", "1"), "empty key"),
        (&line("\\u0000beach\\u0000x", "1"), "reserved"),
        (&of_scan, "unknown field"),
    ] {
        let text = format!("{}\n{bad}{}", line("a", "2"), line("z", "1"));
        let ran = node.ctl_with(&["import", "-"], text.as_bytes());
        assert_eq!(ran.code, Some(1), "{ran:?}");
        for part in ["stdin line 3: ", fault, "nothing was written"] {
            assert!(ran.stderr.contains(part), "{part}: {ran:?}");
        }
        assert_eq!(node.ctl(&["export"]).ok(), line("a", "1"));
    }
}

#[test]
#[ignore = "long"]
fn regions_are_crossed() {
    let mut cluster = Cluster::at([Place::for_regions()]);
    cluster.form();
    cluster.ctl(&["region", "split", "--yes", "m"]).ok();
    let file = cluster.dir.path().join("keys.ndjson");
    let import = |lines: &[(&str, &str)], options: &[&str]| {
        let text: String = lines.iter().map(|(key, value)| line(key, value)).collect();
        std::fs::write(&file, text).unwrap();
        cluster.ctl(&[&["import", file.to_str().unwrap()], options].concat()).ok()
    };
    import(&[("x", "1"), ("a", "1")], &[]);
    let lines = [("a", "2"), ("y", "2"), ("b", "2"), ("b", "3"), ("x", "2")];
    let result = import(&lines, &["--if-absent", "--exactly-once"]);
    assert!(result.starts_with("imported 2 lines") && result.contains("skipped 3"), "{result}");

    let ran = cluster.ctl(&["export"]);
    assert!(ran.stderr.contains("4 keys from 2 regions"), "{ran:?}");
    assert_eq!(ran.ok(), [line("a", "1"), line("b", "2"), line("x", "1"), line("y", "2")].concat());
}
