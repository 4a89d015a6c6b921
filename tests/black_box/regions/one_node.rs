//! One node with several regions.

use super::harness::{Node, router};
use beachdb_base::batch::WriteBatch;
use beachdb_base::region::{KeyRange, Region};
use beachdb_base::{NodeId, RegionId, SequenceNumber};
use beachdb_client::{Client, ClientOptions, ErrorCode, RegionRequest, Regions, Scan, ScanOptions};
use nix::fcntl::{OFlag, open};
use nix::pty::{posix_openpt, ptsname_r, unlockpt};
use nix::sys::stat::Mode;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;
use tempfile::TempDir;
use testkit::{beachctl, beachd_program, program, wait_until};

/// A node with the keys `a` to `z`.
pub fn node(args: &[&str]) -> (TempDir, Node) {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), 1);
    node.start(args);
    let lines: String = ('a'..='z').map(|key| format!("{key}\t{key}{key}\n")).collect();
    node.ctl_with(&["load", "--tsv", "-"], lines.as_bytes()).ok();
    (directory, node)
}

fn keys(scan: &mut Scan<'_>) -> (String, Option<ErrorCode>) {
    let mut keys = String::new();
    for entry in scan {
        match entry {
            Ok(entry) => keys += str::from_utf8(&entry.key).unwrap(),
            Err(error) => return (keys, error.code()),
        }
    }
    (keys, None)
}

fn exchange(address: &str, request: &str) -> String {
    let (mut stream, mut reply) = (TcpStream::connect(address).unwrap(), String::new());
    stream.write_all(request.as_bytes()).unwrap();
    stream.read_to_string(&mut reply).unwrap();
    reply
}

const ALPHABET: &str = "abcdefghijklmnopqrstuvwxyz";

#[test]
#[ignore = "long"]
fn routers_and_older_clients_find_every_key_after_splits() {
    let (_directory, mut node) = node(&[]);
    let (mut early, mut plain) =
        (router(&[node.address(1)]), Client::connect(&node.address(1)).unwrap());
    let mut of_session = Client::connect(&node.address(1)).unwrap();
    let mut session = of_session.session().unwrap();
    early.put(b"a", b"1").unwrap();
    assert!(!node.data.join("regions").exists() && plain.server().unwrap().region().is_none());
    for key in ["m", "t", "g"] {
        node.ctl(&["region", "split", "--yes", key]).ok();
    }
    let bounds: Vec<String> =
        node.regions().iter().map(|line| format!("{}{}", line["region"], line["start"])).collect();
    assert_eq!(bounds, [r#"1"""#, r#"4"g""#, r#"2"m""#, r#"3"t""#]);

    // A router that connected before the first split.
    early.put(b"u", b"2").unwrap();
    let mut scan = early.scan(ScanOptions { page_entries: 4, ..ScanOptions::default() });
    assert_eq!(keys(&mut scan), (ALPHABET.into(), None));
    assert_eq!(
        scan.snapshots().iter().map(|(region, _)| region.0).collect::<Vec<_>>(),
        [1, 4, 2, 3]
    );
    let reverse = ScanOptions { reverse: true, page_entries: 2, ..ScanOptions::range(b"f", b"u") };
    assert_eq!(keys(&mut early.scan(reverse)), ("tsrqponmlkjihgf".into(), None));
    let mut across = WriteBatch::new();
    ["f", "g"].iter().for_each(|key| across.delete(key.as_bytes()).unwrap());
    assert_eq!(early.write(&across).unwrap_err().code(), Some(ErrorCode::CrossRegion));

    // A client without a router is redirected. Its scan ends at the boundary, with an error.
    for key in [b"z", b"b", b"n", b"h"] {
        plain.put(key, b"3").unwrap();
        session.put(key, b"4").unwrap();
        assert_eq!(plain.get(key).unwrap().unwrap().value, "4");
    }
    assert_eq!(
        keys(&mut plain.scan(ScanOptions::range(b"c", b""))),
        ("cdef".into(), Some(ErrorCode::Moved))
    );
    assert_eq!(plain.get_at(b"z", SequenceNumber(2)).unwrap_err().code(), Some(ErrorCode::Moved));
    let text = exchange(&node.address(1), "GET z\nREGIONS\nGET z\nQUIT\n");
    let refusal = format!("effect=none the key belongs to region 3 at {}", node.address(3));
    assert!(
        text.contains(&format!("NOT_LEADER {refusal}"))
            && text.contains(&format!("MOVED {refusal}")),
        "{text}"
    );

    node.kill();
    node.start(&[]);
    assert_eq!(node.ctl(&["keys"]).ok().replace('\n', ""), ALPHABET);
    assert_eq!(node.ctl(&["--cluster", "beachdb", "get", "u"]).ok(), "2\n");
    assert_eq!(node.stop("TERM"), Some(0));
    let child = node.data.join("regions/2");
    assert!(
        program(beachd_program())
            .args(["verify", "--data-dir"])
            .arg(&child)
            .output()
            .unwrap()
            .status
            .success()
    );
    recover(&child, &[]);
    node.start(&[]);
    assert_eq!(node.ctl(&["get", "n"]).ok(), "4\n");
}

#[test]
#[ignore = "long"]
fn tables_are_loaded_read_and_dropped_across_regions() {
    let (_directory, node) = node(&[]);
    node.ctl(&["table", "create", "readings", "--key", "station:text,at:int"]).ok();
    node.ctl(&["region", "split", "--yes", "--table", "readings", "oslo"]).ok();
    let row = |n: usize| {
        format!("{{\"station\":\"{}\",\"at\":{n},\"c\":1}}\n", ["rome", "bern", "oslo"][n % 3])
    };
    node.ctl_with(
        &["table", "load", "readings"],
        (0..3_000).map(row).collect::<String>().as_bytes(),
    )
    .ok();
    node.ctl(&["table", "set", "readings", "rome", "0", "c=2"]).ok();
    assert_eq!(node.ctl(&["table", "get", "readings", "rome", "0"]).ok(), "{\"c\": 2}\n");
    assert_eq!(node.ctl(&["--json", "table", "scan", "readings"]).ok().lines().count(), 3_000);
    let mut second = Client::connect(&node.address(2)).unwrap();
    assert_eq!(second.scan(ScanOptions::range(b"readings/oslo\0\0", b"readings0")).count(), 2_000);
    node.ctl(&["del", "--prefix", "readings/"]).fails(1, "CROSS_REGION");
    node.ctl(&["table", "drop", "readings"]).ok();
    assert_eq!(node.ctl(&["keys"]).ok().replace('\n', ""), ALPHABET);
}

/// A call of etcd's API at the port of a region.
fn post(node: &Node, region: u64, call: &str, body: &str) -> String {
    let head = format!(
        "POST /v3/{call} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}",
        body.len()
    );
    exchange(&node.address(region), &format!("{head}\r\n\r\n{body}"))
}

#[test]
#[ignore = "long"]
fn roles_and_alarms_stay_in_the_first_region() {
    let (_directory, node) = node(&[]);
    let ok = |call, body| assert!(post(&node, 1, call, body).starts_with("HTTP/1.1 200"), "{call}");
    ok("auth/user/add", r#"{"name":"app","password":"shell"}"#);
    ok("auth/role/add", r#"{"name":"reader"}"#);
    ok("auth/role/grant", r#"{"name":"reader","perm":{"key":"YQ==","range_end":"AA=="}}"#);
    ok("auth/user/grant", r#"{"user":"app","role":"reader"}"#);
    ok("maintenance/alarm", r#"{"action":"ACTIVATE","alarm":"NOSPACE"}"#);
    assert!(node.ctl(&["doctor"]).stdout.contains("a client has raised an alarm"));
    node.ctl(&["region", "split", "--yes", "m"]).ok();
    let [first, second] =
        ["1", "2"].map(|region| node.ctl(&["--region", region, "user", "list"]).ok());
    assert!(first.contains("role reader") && first.contains("read from \"a\""), "{first}");
    assert!(second.contains("app") && !second.contains("reader"), "{second}");
    assert!(
        exchange(&node.address(1), "PUT a 1\nQUIT\n").contains("a client has raised the alarm")
    );
    node.ctl(&["put", "z", "1"]).ok();
    assert!(
        post(&node, 1, "auth/user/delete", r#"{"name":"app"}"#)
            .contains("would reach only region 1")
    );
    ok("auth/user/revoke", r#"{"name":"app","role":"reader"}"#);
}

#[test]
#[ignore = "long"]
fn first_role_can_be_added_after_a_split() {
    let (_directory, node) = node(&[]);
    node.ctl(&["region", "split", "--yes", "m"]).ok();
    let response = post(&node, 1, "auth/role/add", r#"{"name":"reader"}"#);
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[test]
#[ignore = "long"]
fn transactions_watches_and_leases_belong_to_one_region() {
    let (_directory, node) = node(&[]);
    let etcd = |region, key: &str| {
        post(&node, region, "kv/put", &format!(r#"{{"key":"{key}","value":"eA=="}}"#))
    };
    // The first version of the key "pp".
    assert!(etcd(1, "cHA=").starts_with("HTTP/1.1 200"));
    node.ctl(&["region", "split", "--yes", "m"])
        .fails(1, "a transaction or the etcd API has written");
    node.ctl(&["compact"]).ok();
    node.ctl(&["region", "split", "m", "--dry-run"])
        .fails(1, "a transaction or the etcd API has written");
    node.ctl(&["put", "pp", "plain"]).ok();
    let mut plain = Client::connect(&node.address(1)).unwrap();
    let lease = plain.grant_lease(Duration::from_secs(600)).unwrap().id;
    node.ctl(&["put", "b", "leased", "--lease", &lease.to_string()]).ok();
    let mut watching = TcpStream::connect(node.address(1)).unwrap();
    watching.write_all(b"WATCH a z\n").unwrap();
    node.ctl(&["region", "split", "--yes", "m"]).ok();

    watching.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let mut lines = std::io::BufRead::lines(std::io::BufReader::new(watching));
    assert!(
        lines
            .find_map(|line| Some(line.unwrap()).filter(|line| line.starts_with("ERR")))
            .unwrap()
            .contains("CROSS_REGION")
    );
    assert!(etcd(1, "cHA=").contains("the key belongs to region 2"));
    assert!(etcd(2, "cHA=").contains("this port belongs to region 2"));
    // A get leads this client to region 2. Its renewal must still reach the lease, which the child
    // does not have.
    plain.get(b"z").unwrap();
    assert_eq!(plain.endpoint(), node.address(2));
    assert!(plain.renew_lease(lease).unwrap().is_some());
    assert_eq!(node.ctl(&["--region", "2", "--json", "lease", "list"]).ok(), "");
    node.ctl(&["put", "y", "leased", "--ttl", "10m"]).ok();
    assert_eq!(node.ctl(&["--region", "2", "--json", "lease", "list"]).ok().lines().count(), 1);
    node.ctl(&["region", "split", "--yes", "x"])
        .fails(1, "a transaction or the etcd API has written");
}

#[test]
#[ignore = "long"]
fn splits_are_refused_without_room_and_a_child_waits_for_its_port() {
    let (_directory, node) = node(&["--request-memory", "400MiB"]);
    node.ctl(&["checkpoint", "regions/5"]).fails(1, "the node itself uses regions");
    let taken = TcpListener::bind(node.address(2)).unwrap();
    std::thread::scope(|scope| {
        let split = scope.spawn(|| {
            beachctl(&["--endpoints", &node.address(1), "region", "split", "--yes", "m"], b"")
        });
        wait_until("the log names the port", || node.log().contains("a port is in use"));
        drop(taken);
        split.join().unwrap().ok();
    });
    node.ctl(&["region", "split", "--yes", "m"]).fails(1, "region 2 begins at this key already");
    node.ctl(&["region", "split", "--yes", "t"]).fails(1, "3 regions need --request-memory 480MiB");
}

#[test]
#[ignore = "long"]
fn checkpoints_of_all_regions_restore_to_a_cluster_without_overlap() {
    let (directory, mut old) = node(&[]);
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    old.ctl(&["checkpoint", &path("before")]).ok();
    old.ctl(&["region", "split", "--yes", "m"]).ok();
    old.ctl(&["put", "z", "new"]).ok();
    assert_eq!(old.ctl(&["checkpoint", &path("after")]).ok().lines().count(), 2);
    assert_eq!(old.ctl(&["verify"]).ok().lines().count(), 2);
    old.kill();

    let restored = |id, first: &str, flags: &[&str]| {
        let mut node = Node::new(directory.path(), id);
        for (region, from, flags) in
            [(RegionId(1), first, flags), (RegionId(2), "after.2", &[][..])]
        {
            let dir = if region.0 == 1 { node.data.clone() } else { node.data.join("regions/2") };
            let peer = RegionId::FIRST.address_of(region, &node.peer.to_string()).unwrap();
            let ran = program(beachd_program())
                .args([
                    "restore",
                    "--no-start",
                    "--from",
                    &path(from),
                    "--cluster-id",
                    &region.name("new"),
                    "--node-id",
                    &id.to_string(),
                ])
                .args([
                    "--listen",
                    &node.address(region.0),
                    "--peer-listen",
                    &peer,
                    "--data-dir",
                    dir.to_str().unwrap(),
                ])
                .args(flags)
                .output();
            assert!(ran.as_ref().unwrap().status.success(), "{ran:?}");
        }
        node.start(&["--cluster-id", "new"]);
        node
    };
    for (id, first, flags) in [(2, "after", &[][..]), (3, "before", &["--range-end", "m"])] {
        let node = restored(id, first, flags);
        wait_until("the child is found", || node.ctl(&["get", "z"]).stdout == "new\n");
        assert_eq!(node.ctl(&["keys"]).ok().replace('\n', ""), ALPHABET);
        assert_eq!(
            node.ctl(&["--json", "doctor", "--window", "100ms"])
                .stdout
                .matches("regions_overlap")
                .count(),
            0
        );
    }
    let mut node = restored(4, "before", &[]);
    let doctor =
        || beachctl(&["--endpoints", &node.address(2), "doctor", "--window", "100ms"], b"");
    wait_until("doctor reports the overlap", || doctor().stdout.contains("--range-end m"));
    node.kill();
    recover(&node.data, &["--range-end", "m"]);
    node.start(&["--cluster-id", "new"]);
    wait_until("region 1 ends at the child", || {
        node.ctl(&["--json", "region", "list"]).stdout.contains(r#""end":"m""#)
    });
}

#[test]
#[ignore = "long"]
fn router_divides_the_keys_among_separate_clusters() {
    let [(_one, low), (_other, high)] = [node(&[]), node(&[])];
    let record = |id, start: &[u8], end: &[u8], node: &Node| Region {
        id: RegionId(id),
        range: KeyRange::new(start, end),
        addresses: vec![node.address(1)],
        ..Region::default()
    };
    let map = [record(1, b"", b"m", &low), record(2, b"m", b"", &high)].iter().collect();
    let mut regions = Regions::over_clusters(ClientOptions::new([""; 0]), map);
    regions.put(b"b", b"low").unwrap();
    regions.put(b"y", b"high").unwrap();
    assert_eq!([&low, &high].map(|node| node.ctl(&["get", "y"]).ok()), ["yy\n", "high\n"]);
    assert_eq!(
        keys(&mut regions.scan(ScanOptions { page_entries: 5, ..ScanOptions::default() })),
        (ALPHABET.into(), None)
    );
    assert_eq!(
        keys(&mut regions.scan(ScanOptions { reverse: true, ..ScanOptions::range(b"k", b"o") })),
        ("nmlk".into(), None)
    );
    assert_eq!(
        regions.multi_get_at(&[b"b", b"y"], SequenceNumber::ZERO).unwrap_err().code(),
        Some(ErrorCode::CrossRegion)
    );
    regions.delete_range(b"c", b"x").unwrap();
    assert_eq!(keys(&mut regions.scan(ScanOptions::default())), ("abxyz".into(), None));
}

#[test]
#[ignore = "long"]
fn recovery_in_the_middle_of_a_split_keeps_the_keys_of_the_child() {
    let (_directory, mut node) = node(&[]);
    let obstacle = node.data.join("regions/2");
    std::fs::create_dir(node.data.join("regions")).unwrap();
    std::fs::write(&obstacle, "").unwrap();
    let mut client = Client::connect(&node.address(1)).unwrap();
    let split = RegionRequest::Split { key: b"m", child: RegionId(2), leader: NodeId::ZERO };
    wait_until("the split is stuck", || {
        client.change_regions(split).is_err() && node.log().contains("split: failed")
    });
    let refusal = client.change_regions(RegionRequest::Host(RegionId(2))).unwrap_err();
    assert!(refusal.to_string().contains("creating a region by a split"), "{refusal}");
    node.kill();
    std::fs::remove_file(obstacle).unwrap();
    recover(&node.data, &[]);
    node.start(&[]);
    wait_until("all keys are back", || node.ctl(&["keys"]).stdout.replace('\n', "") == ALPHABET);
}

fn recover(dir: &std::path::Path, flags: &[&str]) {
    let mut command = program(beachd_program());
    let ran = command
        .args(["recover", "--force-new-cluster", "--yes"])
        .args(flags)
        .arg("--data-dir")
        .arg(dir)
        .output();
    assert!(ran.as_ref().unwrap().status.success(), "{ran:?}");
}

#[test]
#[ignore = "long"]
fn commands_for_one_region_say_so() {
    let (_directory, node) = node(&[]);
    let sizes = node.ctl(&["--json", "region", "split", "--yes", "m"]).ok();
    assert!(
        !sizes.contains(r#"_bytes":0"#),
        "the check flushes, so the sizes include new keys: {sizes}"
    );
    node.ctl(&["member", "remove", "1"]).fails(2, "several regions");
    node.ctl(&["lease", "show", "5"]).fails(1, "--region N asks another region");
    assert_eq!(node.ctl(&["compact"]).ok().lines().count(), 2);
    let shows_snapshot = |limit| node.ctl(&["keys", "--limit", limit]).stderr.contains("(revision");
    assert_eq!(["11", "12", "13"].map(shows_snapshot), [true, false, false]);
    // The first attempt has reached only region 1.
    node.ctl(&["user", "add", "ada"]).ok();
    node.ctl(&["--region", "1", "user", "delete", "ada"]).ok();
    node.ctl(&["user", "delete", "ada"]);
    assert!(!node.ctl(&["--region", "2", "user", "list"]).ok().contains("ada"));
}

#[test]
#[ignore = "long"]
fn split_is_refused_if_the_cluster_uses_an_address_of_the_child() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), 1);
    node.peer = node.address(2).parse().unwrap();
    node.start(&[]);
    node.ctl(&["put", "a", "1"]).ok();
    node.ctl(&["region", "split", "--yes", "m"]).fails(1, "which the cluster uses already");
}

#[test]
#[ignore = "long"]
fn closed_terminal_ends_the_process() {
    for is_split in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let mut node = Node::new(directory.path(), 1);
        let flags = OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;
        let master = posix_openpt(flags).unwrap();
        unlockpt(&master).unwrap();
        let terminal = open(ptsname_r(&master).unwrap().as_str(), flags, Mode::empty()).unwrap();
        node.start_on(terminal.into(), &[]);
        node.ctl(&["put", "a", "1"]).ok();
        if is_split {
            node.ctl(&["region", "split", "--yes", "m"]).ok();
        }
        drop(master);
        assert_eq!(node.stop("HUP"), Some(0));
    }
}

/// Guarantee: K8
#[tokio::test]
async fn clients_without_a_router_keep_one_session_in_each_region() {
    let (_directory, node) = node(&[]);
    node.ctl(&["region", "split", "m", "--yes"]).ok();
    let client = beachdb_client::aio::Client::new(node.address(1)).unwrap();
    let client = client.with_timeout(testkit::PATIENCE);
    let mut blocking = testkit::client(node.address(1));
    let mut session = blocking.session().unwrap();
    for key in ["a", "z"].repeat(20) {
        client.put(key, "").await.unwrap();
        session.put(key.as_bytes(), b"").unwrap();
    }

    for region in [1, 2] {
        let stats = testkit::client(node.address(region)).stats().unwrap();
        let stats: serde_json::Value = serde_json::from_str(&stats).unwrap();
        assert_eq!(stats["sessions"]["open"], 2, "region {region}");
    }
}
