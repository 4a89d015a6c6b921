//! Snapshots move the data between BeachDB and a real etcd, in both directions.

use super::{Running, etcdctl, has_etcdctl};
use crate::certs::Authority;
use crate::users::{as_user, guarded, token};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use beachdb_base::batch::WriteBatch;
use beachdb_etcd::SnapshotFile;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use testkit::gateway::{Http, b64, number};
use testkit::small_disk::SmallDisk;
use testkit::{Daemon, has_program, http_get, or_skip, program, wait_until};

/// Sockets in the working directory of the test.
const CLIENT_URL: &str = "unix://client:0";
const PEER_URL: &str = "unix://peer:0";
const READ_ALL: [&str; 5] = ["get", "", "--prefix", "-w", "json"];

/// Runs `etcdctl` against the etcd in `dir`.
fn at_etcd(dir: &Path, args: &[&str]) -> Result<String, String> {
    let mut command = Command::new("etcdctl");
    command.env("ETCDCTL_API", "3").args(["--command-timeout=60s", "--endpoints", CLIENT_URL]);
    let output = command.args(args).current_dir(dir).output().expect("etcdctl runs");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

fn json(output: Result<String, String>) -> Value {
    serde_json::from_str(&output.expect("etcdctl succeeds")).expect("JSON")
}

fn restore(dir: &Path) -> Running {
    // This checks every page.
    at_etcd(dir, &["snapshot", "status", "keys.db"]).expect("the file is sound");
    at_etcd(dir, &["snapshot", "restore", "keys.db", "--data-dir", "etcd"]).expect("it restores");
    start_etcd(dir)
}

fn start_etcd(dir: &Path) -> Running {
    let mut etcd = Command::new("etcd");
    etcd.args(["--data-dir", "etcd", "--listen-peer-urls", PEER_URL]).current_dir(dir);
    etcd.args(["--listen-client-urls", CLIENT_URL, "--advertise-client-urls", CLIENT_URL]);
    let etcd = Running(etcd.stderr(Stdio::null()).spawn().expect("etcd runs"));
    wait_until("the start of etcd", || {
        at_etcd(dir, &["endpoint", "status"]).is_ok_and(|it| it.contains("true"))
    });
    etcd
}

#[test]
#[ignore = "long"]
fn etcd_is_restored_from_a_snapshot() {
    if !has_program("etcd", "etcd-server") || !has_etcdctl() {
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    let daemon = Daemon::start(&dir.join("beachd"), &[]);
    let ctl = |args: &[&str]| etcdctl(daemon.listen, args).expect("beachd accepts it");
    ctl(&["put", "twice", "1"]);
    // etcd loads 10,000 keys at a time. They need two levels of branches.
    let mut batch = WriteBatch::new();
    (0..12_000).for_each(|n| batch.put(format!("k{n}").as_bytes(), &[7; 20]).expect("it fits"));
    batch.put(&[0, 255], &vec![1; 1 << 20]).expect("it fits");
    daemon.connect().write(&batch).written();
    let granted = ctl(&["lease", "grant", "600"]);
    let lease = granted.split(' ').nth(1).expect("its id");
    ctl(&["put", "lock", "mine", "--lease", lease]);
    ctl(&["put", "twice", "2"]);
    let saved = json(Ok(ctl(&READ_ALL)));
    ctl(&["snapshot", "save", dir.join("keys.db").to_str().expect("text")]);

    let _etcd = restore(dir);
    let restored = json(at_etcd(dir, &READ_ALL));
    assert_eq!(restored["count"], 12_003);
    assert!(
        restored["kvs"] == saved["kvs"],
        "the keys, their versions, and their leases are equal"
    );
    let revision = saved["header"]["revision"].as_u64().expect("a revision");
    assert_eq!(restored["header"]["revision"], revision);
    let old = at_etcd(dir, &["get", "twice", "--rev", &(revision - 1).to_string()]);
    assert!(old.is_err_and(|why| why.contains("compacted")));
    let lives = at_etcd(dir, &["lease", "timetolive", lease, "--keys"]).expect("the lease");
    assert!(lives.contains("TTL(600s)") && lives.contains("[lock]"), "{lives}");

    // etcd can change the tree, and delete most of it.
    at_etcd(dir, &["del", "k", "l"]).expect("a delete");
    let put = json(at_etcd(dir, &["put", "twice", "3", "-w", "json"]));
    at_etcd(dir, &["compact", "--physical", &put["header"]["revision"].to_string()])
        .expect("a compaction");
    let rest = json(at_etcd(dir, &READ_ALL));
    assert_eq!((&rest["count"], &rest["kvs"][2]["version"]), (&3.into(), &3.into()));
}

/// The events of a watch of all keys at the etcd in `dir`, up to the put of `end`.
fn events_at_etcd(dir: &Path, from: u64) -> Vec<(String, String)> {
    let mut watch = Command::new("etcdctl");
    watch.env("ETCDCTL_API", "3").args(["--endpoints", CLIENT_URL, "watch", "", "--prefix"]);
    watch.arg(format!("--rev={from}")).current_dir(dir).stdout(Stdio::piped());
    let mut watch = Running(watch.spawn().expect("etcdctl runs"));
    let mut lines = BufReader::new(watch.0.stdout.take().expect("it is piped")).lines();
    let mut line = || lines.next().expect("the watch continues").expect("text");
    let events = std::iter::repeat_with(|| [line(), line(), line()]);
    events.map(|[kind, key, _]| (kind, key)).take_while(|(_, key)| key != "end").collect()
}

#[test]
#[ignore = "long"]
fn etcd_serves_a_watch_from_the_revision_of_a_snapshot() {
    if !has_program("etcd", "etcd-server") || !has_etcdctl() {
        return;
    }
    // The keys of the larger range do not fit into one page of the node.
    for in_range in [0, 3, 6_000] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let dir = dir.path();
        let daemon = Daemon::start(&dir.join("beachd"), &[]);
        let mut http = Http::connect(daemon.listen);
        http.put("single", "1");
        let mut deleted = Vec::from_iter((0..in_range).map(|n| format!("k{n:0500}")));
        for keys in deleted.chunks(500) {
            let mut batch = WriteBatch::new();
            keys.iter().for_each(|key| batch.put(key.as_bytes(), b"1").expect("it fits"));
            daemon.connect().write(&batch).written();
        }
        let txn = serde_json::json!({"success": [
            {"request_put": {"key": b64("new")}},
            {"request_delete_range": {"key": b64("single")}},
            {"request_delete_range": {"key": b64("k"), "range_end": b64("l")}},
        ]});
        let revision = number(&http.ok("kv/txn", &txn)["header"]["revision"]);
        let file = download(&daemon, || ());
        assert!(pairs_in(&file).into_keys().eq([b"new"]));
        std::fs::write(dir.join("keys.db"), file).expect("it is written");

        let _etcd = restore(dir);
        let end = json(at_etcd(dir, &["put", "end", "1", "-w", "json"]));
        assert_eq!(end["header"]["revision"], revision + 1);
        deleted.push("single".to_owned());
        let expected = deleted.into_iter().map(|key| ("DELETE".to_owned(), key));
        let expected = Vec::from_iter(expected.chain([("PUT".to_owned(), "new".to_owned())]));
        let mut events = events_at_etcd(dir, revision);
        events.sort();
        assert!(events == expected, "{} events, from {:?}", events.len(), events.first());

        import(dir, "kept", &["--keep-revision"]).expect("it restores");
        let kept = Daemon::start(&dir.join("kept"), &[]);
        let found = json(etcdctl(kept.listen, &READ_ALL));
        assert_eq!((&found["count"], &found["header"]["revision"]), (&1.into(), &revision.into()));
    }
}

/// With these flags, the data of a test exceeds the cache and the memory for sorting.
const LITTLE_MEMORY: [&str; 4] = ["--request-memory", "160MiB", "--cache", "1MiB"];

/// Writes keys in a scattered order, with values of these lengths in turn, and returns them.
fn scatter(daemon: &Daemon, keys: u32, lengths: &[usize]) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let pairs = Vec::from_iter((0..keys).zip(lengths.iter().cycle()).map(|(n, &length)| {
        (format!("k{:08x}", n.wrapping_mul(2_654_435_761)).into_bytes(), vec![n as u8; length])
    }));
    let mut client = daemon.connect();
    for chunk in pairs.chunks(500) {
        let mut batch = WriteBatch::new();
        chunk.iter().for_each(|(key, value)| batch.put(key, value).expect("it fits"));
        client.write(&batch).written();
    }
    pairs.into_iter().collect()
}

/// Downloads a snapshot, and calls `meanwhile` before it reads the first bytes.
fn download(daemon: &Daemon, meanwhile: impl FnOnce()) -> Vec<u8> {
    let mut stream = Http::connect(daemon.listen);
    stream.begin("maintenance/snapshot", &serde_json::json!({}));
    assert_eq!(stream.response().0, 200);
    meanwhile();

    let mut file = Vec::new();
    let mut is_checksum = false;
    loop {
        let message = stream.next();
        let blob = message["blob"].as_str().expect("the download continues");
        STANDARD.decode_vec(blob, &mut file).expect("base64");
        if is_checksum {
            return file;
        }
        is_checksum = message["remaining_bytes"].is_null();
    }
}

fn pairs_in(file: &[u8]) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut pairs = BTreeMap::new();
    let read = SnapshotFile::open(file).expect("it is whole").read_history::<String>(|change| {
        if let Some((_, value)) = change.put {
            assert!(pairs.insert(change.key.to_vec(), value.to_vec()).is_none());
        }
        Ok(())
    });
    read.expect("the records are in order");
    pairs
}

/// Guarantee: R5
#[test]
fn download_outlasts_a_compaction() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(dir.path(), &LITTLE_MEMORY);
    // The small records need a temporary file. The large ones fill the sockets during their scan.
    let pairs = scatter(&daemon, 8_000, &[0, 1_500, 1_900, 7_000]);
    let file = download(&daemon, || {
        let mut http = Http::connect(daemon.listen);
        http.ok("kv/deleterange", &serde_json::json!({"key": "AA==", "range_end": "AA=="}));
        let revision = http.put("later", "1");
        http.ok("kv/compaction", &serde_json::json!({"revision": revision}));
        http.ok("maintenance/defragment", &serde_json::json!({}));
    });
    assert!(pairs_in(&file) == pairs);
}

#[test]
#[ignore = "long"]
fn many_records_need_few_reads() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    let daemon = Daemon::start(&dir.join("beachd"), &LITTLE_MEMORY);
    let pairs = scatter(&daemon, 60_000, &[10, 150, 400, 900]);
    Http::connect(daemon.listen).ok("maintenance/defragment", &serde_json::json!({}));
    let reads = || -> usize {
        let io = std::fs::read_to_string(format!("/proc/{}/io", daemon.pid())).expect("it runs");
        io.lines().find_map(|line| line.strip_prefix("syscr: ")?.parse().ok()).expect("a count")
    };

    let before = reads();
    let file = download(&daemon, || ());
    let reads = reads() - before;
    assert!(reads < pairs.len() / 2, "{reads} reads");
    assert!(pairs_in(&file) == pairs);

    if !has_program("etcd", "etcd-server") || !has_etcdctl() {
        return;
    }
    std::fs::write(dir.join("keys.db"), file).expect("it is written");
    let _etcd = restore(dir);
    let read = ["get", "k1", "--prefix", "-w", "json"];
    assert!(json(at_etcd(dir, &read))["kvs"] == json(etcdctl(daemon.listen, &read))["kvs"]);

    // etcd can change this tree.
    let deleted = json(at_etcd(dir, &["del", "k2", "l", "-w", "json"]));
    at_etcd(dir, &["compact", "--physical", &deleted["header"]["revision"].to_string()])
        .expect("a compaction");
    at_etcd(dir, &["defrag"]).expect("a defragmentation");
    assert!(json(at_etcd(dir, &read))["kvs"] == json(etcdctl(daemon.listen, &read))["kvs"]);
}

/// Guarantee: F2
#[test]
#[ignore = "long"]
fn full_node_saves_a_snapshot_without_a_temporary_file() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = or_skip(SmallDisk::new(&dir.path().join("small"), 256)) else { return };
    let wrap = disk.wrap();
    let wrap = Vec::from_iter(wrap.iter().map(String::as_str));
    let daemon = Daemon::start_under(&wrap, disk.at(), &LITTLE_MEMORY);
    let pairs = scatter(&daemon, 20_000, &[10, 900, 1_500, 3_000]);
    let file = download(&daemon, || ());
    assert!(pairs_in(&file) == pairs && !daemon.log().contains("repeated scans"));

    disk.fill(0);
    assert!(download(&daemon, || ()) == file);
    wait_until("the warning", || daemon.log().contains("repeated scans"));
}

/// Guarantee: F2
#[test]
#[ignore = "long"]
fn snapshot_never_ends_at_a_revision_whose_deletes_were_dropped() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = or_skip(SmallDisk::new(&dir.path().join("small"), 256)) else { return };
    let wrap = disk.wrap();
    let wrap = Vec::from_iter(wrap.iter().map(String::as_str));
    let daemon = Daemon::start_under(&wrap, disk.at(), &["--compression", "none"]);
    scatter(&daemon, 2_000, &[10_000]);
    let mut http = Http::connect(daemon.listen);
    let revision_of = |file: Vec<u8>| {
        let file = SnapshotFile::open(&file[..]).expect("it is a snapshot");
        file.read_history::<String>(|_| Ok(())).expect("it is whole").end().0
    };

    disk.fill(0);
    let all = serde_json::json!({"key": "AA==", "range_end": "AA=="});
    let deleted = number(&http.ok("kv/deleterange", &all)["header"]["revision"]);
    // The log names only the first cut of a minute.
    wait_until("the node drops the delete", || {
        let response = http_get(daemon.http, "/status");
        let body = response.split_once("\r\n\r\n").expect("a body").1;
        let status: Value = serde_json::from_str(body).expect("a document");
        status["history_cut"]["before_seq"].as_u64().is_some_and(|cut| cut > deleted)
    });

    let saved = revision_of(download(&daemon, || ()));
    assert!(saved > deleted, "{saved}");
    assert_eq!(number(&http.ok("kv/range", &all)["header"]["revision"]), saved);
}

/// Runs `beachd restore` from `keys.db` into the directory `name`, and returns what it prints.
fn import(dir: &Path, name: &str, flags: &[&str]) -> Result<String, String> {
    let mut restore = program(env!("CARGO_BIN_EXE_beachd"));
    restore.args(["restore", "--no-start", "--from", "keys.db", "--data-dir", name]).args(flags);
    let output = restore.current_dir(dir).output().expect("beachd runs");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// Fills an etcd with the revisions 2 to 8, compacts it at 3, and saves it. Returns a lease.
fn fill_etcd(dir: &Path) -> String {
    let ctl = |args: &str| at_etcd(dir, &Vec::from_iter(args.split(' '))).expect(args);
    let lease = ctl("lease grant 600").split(' ').nth(1).expect("its id").to_owned();
    for args in ["put old 1", "put old 2", "put gone 1", "put old 3", "del gone", "compact 3"] {
        ctl(args);
    }
    ctl(&format!("put app/lock mine --lease {lease}"));
    ctl(&format!("put app/large {}", "v".repeat(100_000)));
    ctl("snapshot save keys.db");
    lease
}

/// Guarantee: B3, B12
#[test]
#[ignore = "long"]
fn etcd_snapshot_keeps_its_revisions() {
    if !has_program("etcd", "etcd-server") || !has_etcdctl() {
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    let _etcd = start_etcd(dir);
    let lease = fill_etcd(dir);
    let at = |revision: &'static str| [&READ_ALL[..], &["--rev", revision]].concat();

    import(dir, "kept", &["--keep-revision"]).expect("it restores");
    let kept = Daemon::start(&dir.join("kept"), &[]);
    for revision in ["3", "4", "5", "6", "7", "8", "0"] {
        let found = json(etcdctl(kept.listen, &at(revision)));
        assert!(found["kvs"] == json(at_etcd(dir, &at(revision)))["kvs"], "at {revision}");
        assert_eq!(found["header"]["revision"], 8);
    }
    assert!(etcdctl(kept.listen, &at("2")).is_err_and(|why| why.contains("compacted")));
    let create = serde_json::json!({"key": "AA==", "range_end": "AA==", "start_revision": 3, "prev_kv": true});
    let mut watch = Http::watch(kept.listen, &create);
    etcdctl(kept.listen, &["lease", "revoke", &lease]).expect("the lease exists");
    let mut events = Vec::new();
    while events.len() < 7 {
        events.extend(watch.next()["events"].as_array().into_iter().flatten().cloned());
    }
    let revisions = events.iter().map(|event| event["kv"]["mod_revision"].as_str());
    assert!(revisions.eq(["3", "4", "5", "6", "7", "8", "9"].map(Some)), "{events:?}");
    assert_eq!(events[3]["type"], "DELETE");
    assert_eq!(events[6]["prev_kv"]["value"], b64("mine"));

    for (name, flags, revision) in [("jumped", &[][..], "8"), ("rewound", &["--at", "5"], "5")] {
        import(dir, name, flags).expect("it restores");
        let daemon = Daemon::start(&dir.join(name), &[]);
        let found = json(etcdctl(daemon.listen, &READ_ALL));
        assert!(found["kvs"] == json(at_etcd(dir, &at(revision)))["kvs"], "{name}");
        assert!(found["header"]["revision"].as_u64() > Some(1 << 40), "{name}");
        assert!(etcdctl(daemon.listen, &at("8")).is_err_and(|why| why.contains("compacted")));

        download(&daemon, || ());
        let after = json(etcdctl(daemon.listen, &READ_ALL));
        assert_eq!(after["header"]["revision"], found["header"]["revision"], "{name}");
    }
}

#[test]
#[ignore = "long"]
fn advice_for_a_directory_of_etcd_moves_its_data() {
    if !has_program("etcd", "etcd-server") || !has_etcdctl() {
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    let _etcd = start_etcd(dir);
    at_etcd(dir, &["put", "k", "of etcd"]).expect("a put");

    // Each indented line has a command, and then a remark.
    let (_, advice) = testkit::refused(&dir.join("etcd"), &[]);
    let lines = advice.lines().filter_map(|line| line.strip_prefix("  ")?.split("   ").next());
    let programs = testkit::beachd_program().parent().expect("a directory").display();
    let mut shell = program("sh");
    shell.env("PATH", format!("{programs}:{}", std::env::var("PATH").expect("it is set")));
    shell.env("ETCDCTL_API", "3").env("ETCDCTL_ENDPOINTS", CLIENT_URL).current_dir(dir);
    let output = shell.args(["-ec", &Vec::from_iter(lines).join("\n")]).output().expect("it runs");
    assert!(output.status.success(), "{output:?}");

    let moved = Daemon::start(&dir.join("NEW"), &[]);
    assert_eq!(etcdctl(moved.listen, &["get", "k"]).expect("a get"), "k\nof etcd\n");
}

/// Guarantee: B12
#[test]
#[ignore = "long"]
fn etcd_snapshot_refusals_leave_nothing() {
    if !has_program("etcd", "etcd-server") || !has_etcdctl() {
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    let _etcd = start_etcd(dir);
    fill_etcd(dir);
    let refused = |flags: &[&str], why: &str| {
        let error = import(dir, "new", flags).expect_err(why);
        assert!(error.contains("keys.db") && error.contains(why), "{error}");
        assert!(!dir.join("new").exists(), "{why}");
    };
    refused(&["--at", "2"], "revisions 3 to 8");
    let path = dir.join("keys.db");
    let whole = std::fs::read(&path).expect("it was saved");
    std::fs::write(&path, &whole[..whole.len() - 100]).expect("it is written");
    refused(&[], "truncated");
    std::fs::write(&path, [&whole[..9_000], &[!whole[9_000]], &whole[9_001..]].concat())
        .expect("it is written");
    refused(&[], "damaged");
    at_etcd(dir, &["put", &format!("long{}", "g".repeat(9_000)), "1"]).expect("etcd accepts it");
    at_etcd(dir, &["snapshot", "save", "keys.db"]).expect("it is saved");
    refused(&[], "key \"longgg");
}

#[test]
#[ignore = "long"]
fn etcd_users_move_in_and_out() {
    if !has_program("etcd", "etcd-server") || !has_etcdctl() {
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (dir, back) = (dir.path(), dir.path().join("back"));
    let words = |args: &'static str| Vec::from_iter(args.split(' '));
    let check = |ctl: &dyn Fn(&[&str]) -> Result<String, String>| {
        assert_eq!(ctl(&words("--user app:sand put app/a 1")).as_deref(), Ok("OK\n"));
        for (args, why) in [
            ("--user app:sand put other 1", "permission denied"),
            ("--user app:stone get app/a", "authentication failed"),
            ("get app/a", "user name is empty"),
        ] {
            assert!(ctl(&words(args)).is_err_and(|error| error.contains(why)), "{args}");
        }
        assert_eq!(ctl(&words("--user root:shell user list")).as_deref(), Ok("app\nroot\n"));
    };
    let _etcd = start_etcd(dir);
    for args in [
        "user add root:shell",
        "user add app:sand",
        "role add writer",
        "role grant-permission writer readwrite --prefix app/",
        "user grant-role app writer",
        "auth enable",
        "--user root:shell snapshot save keys.db",
    ] {
        at_etcd(dir, &words(args)).expect(args);
    }

    import(dir, "beachd", &[]).expect("it restores");
    let daemon = Daemon::start(&dir.join("beachd"), &[]);
    check(&|args| etcdctl(daemon.listen, args));

    std::fs::create_dir(&back).expect("a directory");
    let file = back.join("keys.db").display().to_string();
    etcdctl(daemon.listen, &["--user", "root:shell", "snapshot", "save", &file])
        .expect("it is saved");
    testkit::wait_until("the download's log line", || {
        let log = daemon.log();
        log.lines().any(|line| line.contains("download begins") && line.ends_with("by=\"root\""))
    });
    let _back = restore(&back);
    check(&|args| at_etcd(&back, args));

    // BeachDB reads its own snapshots, too.
    import(&back, "again", &[]).expect("it restores");
    let again = Daemon::start(&back.join("again"), &[]);
    let read = words("--user app:sand get app/a -w json");
    assert_eq!(
        json(etcdctl(again.listen, &read))["kvs"],
        json(etcdctl(daemon.listen, &read))["kvs"]
    );
}

#[test]
#[ignore = "long"]
fn own_snapshot_keeps_grants_and_warns_if_logins_are_off() {
    if !has_etcdctl() {
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    let daemon = Daemon::start(&dir.join("beachd"), &[]);
    let mut add = program(env!("CARGO_BIN_EXE_beachctl"));
    add.args(["--endpoints", &daemon.listen.to_string(), "user", "add", "app", "--read", "app/"]);
    assert!(add.output().expect("beachctl runs").status.success());
    etcdctl(daemon.listen, &["snapshot", "save", dir.join("keys.db").to_str().expect("text")])
        .expect("it is saved");
    let said = import(dir, "again", &[]).expect("it restores");
    assert!(said.contains("logins are off"), "{said}");
    let again = Daemon::start(&dir.join("again"), &[]);
    let role = etcdctl(again.listen, &["role", "get", "user:app"]).expect("the role exists");
    assert!(role.contains("[app/, app0)"), "{role}");
}

/// Runs `etcdctl` with the words of `line`.
fn at_beachd(daemon: &Daemon, line: &str) -> Result<String, String> {
    etcdctl(daemon.listen, &Vec::from_iter(line.split(' ')))
}

/// The flag with which a user of [`guarded`] logs in.
fn login(name: &str) -> String {
    format!("--user={name}:{}", token(name).reveal())
}

#[track_caller]
fn assert_refused(result: Result<String, String>, why: &str) {
    assert!(result.as_ref().is_err_and(|error| error.contains(why)), "{why}: {result:?}");
}

/// Guarantee: U7
#[test]
#[ignore = "long"]
fn own_snapshot_keeps_logins() {
    if !has_etcdctl() {
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    let mut daemon = guarded(&dir.join("beachd"));
    // The only admin has a slow verifier, and is not named `root`. The other verifiers are fast.
    for line in ["user add boss:sand", "user grant-role boss root"] {
        at_beachd(&daemon, &format!("{} {line}", login("root"))).expect(line);
    }
    let delete = beachdb_base::access::AccessChange::Delete("root".into());
    as_user(daemon.listen, "root").change_users(&delete).expect("another admin exists");

    for name in ["first", "second"] {
        let save = format!("--user=boss:sand snapshot save {}/keys.db", dir.display());
        at_beachd(&daemon, &save).expect("it is saved");
        let said = import(dir, name, &[]).expect("it restores");
        assert!(!said.contains("logins are off"), "{said}");
        daemon = Daemon::start(&dir.join(name), &[]);

        let put = |login: &str| at_beachd(&daemon, &format!("{login} put his/a 1"));
        put("--user=boss:sand").expect("the password works");
        put(&login("writer")).expect("the token works");
        assert_refused(put(&login("reader")), "permission denied");
        assert_refused(put("--user=boss:stone"), "authentication failed");
        assert_refused(at_beachd(&daemon, "get his/a"), "user name is empty");
    }
}

/// Guarantee: U7
#[test]
fn logins_stay_on_in_etcd() {
    if !has_program("etcd", "etcd-server") || !has_etcdctl() {
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    let daemon = guarded(&dir.join("beachd"));
    let save = format!("snapshot save {}/keys.db", dir.display());
    for line in ["user add app:sand", "user grant-role app root", &save] {
        at_beachd(&daemon, &format!("{} {line}", login("root"))).expect(line);
    }
    // The login of `root` has replaced its verifier with a bcrypt hash.
    let names_them = |line: &str| line.contains("WARN") && line.contains("\"both,reader,writer\"");
    wait_until("a warning names the users with tokens", || daemon.log().lines().any(names_them));

    let _etcd = restore(dir);
    assert_refused(at_etcd(dir, &["get", "his/a"]), "user name is empty");
    assert_refused(at_etcd(dir, &[&login("reader"), "get", "his/a"]), "authentication failed");
    at_etcd(dir, &[&login("root"), "get", "his/a"]).expect("the token works");
    at_etcd(dir, &["--user=app:sand", "get", "his/a"]).expect("the password works");
}

/// Guarantee: U7
#[test]
#[ignore = "long"]
fn logins_changed_in_etcd_stay_changed() {
    if !has_program("etcd", "etcd-server") || !has_etcdctl() {
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    let daemon = guarded(&dir.join("beachd"));
    for line in ["user add boss:sand", "user grant-role boss root"] {
        at_beachd(&daemon, &format!("{} {line}", login("root"))).expect(line);
    }
    at_beachd(&daemon, &format!("{} snapshot save {}/keys.db", login("root"), dir.display()))
        .expect("it is saved");
    let _etcd = restore(dir);
    let ctl = |line: &str| at_etcd(dir, &Vec::from_iter(line.split(' ')));
    ctl("--user=boss:sand auth disable").expect("the password works in etcd");

    std::fs::write(dir.join("password"), "shell\n").expect("it is written");
    let mut passwd = Command::new("etcdctl");
    passwd.args(["--endpoints", CLIENT_URL, "--command-timeout=60s"]).current_dir(dir);
    passwd.args(["user", "passwd", "root", "--interactive=false"]);
    passwd.stdin(std::fs::File::open(dir.join("password")).expect("it exists"));
    assert!(passwd.output().expect("etcdctl runs").status.success());
    for line in [
        "user delete reader",
        "user delete writer",
        "user add writer --no-password",
        "user revoke-role both user:both",
        "user grant-role both user:reader",
        "defrag",
        "auth enable",
        "--user=root:shell snapshot save keys.db",
    ] {
        ctl(line).expect(line);
    }
    assert_refused(ctl(&format!("{} get his/a", login("both"))), "authentication failed");

    import(dir, "again", &[]).expect("it restores");
    let again = Daemon::start(&dir.join("again"), &[]);
    let run = |name, line| at_beachd(&again, &format!("{} {line}", login(name)));
    at_beachd(&again, "--user=root:shell get his/a").expect("the new password works");
    for name in ["root", "reader", "writer"] {
        assert_refused(run(name, "get his/a"), "authentication failed");
    }
    run("both", "get his/a").expect("a change of roles keeps the token");
    assert_refused(run("both", "put his/a 1"), "permission denied");
}

/// Guarantee: U6
#[test]
#[ignore = "long"]
fn certificate_users_are_the_same_after_a_restore() {
    if !has_program("etcd", "etcd-server") || !has_etcdctl() {
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    // Each user may write the key with its name.
    let add = |ctl: &dyn Fn(&str) -> Result<String, String>, name| {
        for line in [
            "user add @ --no-password",
            "role add @",
            "role grant-permission @ write @",
            "user grant-role @ @",
        ] {
            ctl(&line.replace('@', name)).expect(line);
        }
    };
    let _etcd = start_etcd(dir);
    for name in ["root", "imported"] {
        add(&|line| at_etcd(dir, &Vec::from_iter(line.split(' '))), name);
    }
    at_etcd(dir, &["snapshot", "save", "keys.db"]).expect("it is saved");

    let ca = Authority::new(dir, "ca");
    let server = ca.issue("server", &["127.0.0.1"]);
    let [cert, key, ca_file] =
        [&server.cert, &server.key, &ca.file].map(|file| file.to_str().expect("UTF-8"));
    let start = |name| {
        import(dir, name, &[]).expect("it restores");
        let tls = ["--tls-cert", cert, "--tls-key", key, "--tls-client-ca", ca_file];
        Daemon::start(&dir.join(name), &tls)
    };
    // All of `names` are DNS names, and the first one is also the common name.
    let by_etcdctl = |daemon: &Daemon, names: &[&str], line: &str| {
        let client = ca.issue("client", names);
        let (cert, key) = (client.cert.display(), client.key.display());
        at_beachd(daemon, &format!("--cacert={ca_file} --cert={cert} --key={key} {line}"))
    };
    let by_beachctl = |daemon: &Daemon, names: &[&str], line: &str| {
        let client = ca.issue("client", names);
        let mut beachctl = program(env!("CARGO_BIN_EXE_beachctl"));
        beachctl.args(["--endpoints", &daemon.listen.to_string(), "--tls-ca", ca_file]);
        beachctl.arg("--tls-cert").arg(&client.cert).arg("--tls-key").arg(&client.key);
        beachctl.args(line.split(' ')).output().expect("beachctl runs").status.success()
    };
    let check = |daemon: &Daemon| {
        for (names, user) in [
            (&["imported", "app"][..], Some("imported")),
            (&["App", "root", "imported"], Some("App")),
            (&["app"], Some("app")),
            (&["nobody", "root", "imported", "app", "native"], None),
            (&["nobody", "host.example"], Some("native")),
            (&["app", "host.example"], Some("native")),
        ] {
            for key in ["imported", "app", "App", "native"] {
                let put = format!("put {key} 1");
                let accepted =
                    [by_etcdctl(daemon, names, &put).is_ok(), by_beachctl(daemon, names, &put)];
                assert_eq!(accepted, [user == Some(key); 2], "{names:?}: {put}");
            }
        }
    };

    let first = start("first");
    let as_root = |line: &str| by_etcdctl(&first, &["root"], line);
    add(&as_root, "app");
    add(&as_root, "App");
    as_root("auth enable").expect("root is an admin");
    let native = "user add native --certificate host.example --write native";
    assert!(by_beachctl(&first, &["root"], native));
    check(&first);

    as_root(&format!("snapshot save {}/keys.db", dir.display())).expect("it is saved");
    check(&start("second"));
}
