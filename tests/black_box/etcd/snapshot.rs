//! Snapshots move the data between BeachDB and a real etcd, in both directions.

use super::{Running, etcdctl, has_etcdctl};
use beachdb::base::batch::WriteBatch;
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Stdio};
use testkit::{Daemon, has_program, program, wait_until};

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
    // The file lacks the deletes of its revision, so this revision must count as compacted.
    let revision = saved["header"]["revision"].as_u64().expect("a revision");
    assert_eq!(restored["header"]["revision"], revision + 1);
    let old = at_etcd(dir, &["get", "twice", "--rev", &revision.to_string()]);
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

/// Guarantee: B12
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
    let mut watch = super::json::Http::watch(kept.listen, &create);
    etcdctl(kept.listen, &["lease", "revoke", &lease]).expect("the lease exists");
    let mut events = Vec::new();
    while events.len() < 7 {
        events.extend(watch.next()["events"].as_array().into_iter().flatten().cloned());
    }
    let revisions = events.iter().map(|event| event["kv"]["mod_revision"].as_str());
    assert!(revisions.eq(["3", "4", "5", "6", "7", "8", "9"].map(Some)), "{events:?}");
    assert_eq!(events[3]["type"], "DELETE");
    assert_eq!(events[6]["prev_kv"]["value"], super::json::b64("mine"));

    for (name, flags, revision) in [("jumped", &[][..], "8"), ("rewound", &["--at", "5"], "5")] {
        import(dir, name, flags).expect("it restores");
        let daemon = Daemon::start(&dir.join(name), &[]);
        let found = json(etcdctl(daemon.listen, &READ_ALL));
        assert!(found["kvs"] == json(at_etcd(dir, &at(revision)))["kvs"], "{name}");
        assert!(found["header"]["revision"].as_u64() > Some(1 << 40), "{name}");
        assert!(etcdctl(daemon.listen, &at("8")).is_err_and(|why| why.contains("compacted")));
    }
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
fn own_snapshot_keeps_grants_and_warns_of_lost_logins() {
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
