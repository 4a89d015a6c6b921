//! etcd's probes and metrics, on the client port and on the HTTP port.

use super::{etcdctl, has_etcdctl};
use serde_json::json;
use std::net::SocketAddr;
use testkit::cluster::Cluster;
use testkit::gateway::{Http, b64};
use testkit::small_disk::SmallDisk;
use testkit::{Daemon, metric, netcat, or_skip, wait_until};

/// The status, the content type, and the body of a page.
pub fn get(at: SocketAddr, target: &str) -> (u16, String, String) {
    let request = format!("GET {target} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    let text = String::from_utf8(netcat(at, request.as_bytes())).expect("text");
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or_else(|| panic!("{target}: {text}"));
    let kind = head.lines().find_map(|line| line.strip_prefix("Content-Type: "));
    (head[9..12].parse().expect("a status"), kind.expect(head).to_owned(), body.to_owned())
}

#[track_caller]
fn assert_statuses(ports: [SocketAddr; 2], expected: &[(&str, u16)]) {
    for at in ports {
        let found: Vec<_> = expected.iter().map(|(page, _)| (*page, get(at, page).0)).collect();
        assert_eq!(found, expected, "at {at}");
    }
}

#[test]
fn probes_need_no_login_on_either_port() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = crate::users::guarded(dir.path());
    let text = "text/plain; charset=utf-8";
    let checks = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\nok\n";
    for at in [daemon.listen, daemon.http] {
        for (target, kind, body) in [
            ("/livez", text, "ok\n"),
            ("/livez/serializable_read", text, "ok\n"),
            ("/readyz?verbose&exclude=non_learner", text, checks),
            ("/health", "application/json", r#"{"health":"true","reason":""}"#),
        ] {
            assert_eq!(get(at, target), (200, kind.into(), body.into()), "{target}");
        }
        assert_eq!(get(at, "/readyz/other").0, 404);
        let (status, kind, page) = get(at, "/metrics");
        assert_eq!((status, kind.as_str()), (200, beachdb::server::metrics::CONTENT_TYPE));
        for sample in
            ["etcd_server_has_leader 1\n", "process_resident_memory_bytes ", "beachd_ready 1"]
        {
            assert!(page.contains(&format!("\n{sample}")), "{sample} at {at}");
        }
    }
    assert_eq!(get(daemon.listen, "/readyz").2, "ok\n");
    assert_eq!(get(daemon.http, "/readyz").2, "ready\n");
}

#[test]
fn metrics_of_etcd_follow_the_calls() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(
        &dir.path().join("data"),
        &["--memtable-size", "1MiB", "--compression", "none"],
    );
    let mut http = Http::connect(daemon.listen);
    let value = "x".repeat(500_000);
    for n in 0..3 {
        http.put(&format!("k{n}"), &value);
    }
    let without_key = b"POST /v3/kv/put HTTP/1.1\r\nContent-Length: 2\r\n\r\n{}";
    assert!(netcat(daemon.listen, without_key).starts_with(b"HTTP/1.1 400"));

    let value = |name: &str| metric(&daemon, name);
    let put = r#"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary""#;
    let handled = |code| value(&format!("grpc_server_handled_total{{grpc_code=\"{code}\",{put}}}"));
    assert_eq!((handled("OK"), handled("InvalidArgument")), (3.0, 1.0));
    assert_eq!(value(&format!("grpc_server_handling_seconds_count{{{put}}}")), 4.0);
    assert!(value(&format!("grpc_server_handling_seconds_sum{{{put}}}")) > 0.0);
    assert_eq!(value("etcd_server_proposals_failed_total"), 0.0);
    assert_eq!(value("etcd_server_leader_changes_seen_total"), 1.0);
    assert!(value("etcd_disk_wal_fsync_duration_seconds_count") >= 3.0);
    wait_until("a flush", || value("beachd_flushes_total") > 0.0);
    assert!(value("etcd_disk_backend_commit_duration_seconds_count") >= 1.0);
    assert!(value("etcd_mvcc_db_total_size_in_use_in_bytes") >= 1_500_000.0);
    assert!(value("etcd_server_quota_backend_bytes") > value("etcd_mvcc_db_total_size_in_bytes"));
}

#[test]
fn metrics_of_etcd_count_keys_and_watchers() {
    let (_dir, daemon, mut http) = testkit::gateway::start();
    let values = |names: [&str; 2]| names.map(|name| metric(&daemon, name));
    let watches = ["etcd_debugging_mvcc_watch_stream_total", "etcd_debugging_mvcc_watcher_total"];
    let mut stream = Http::watch(daemon.listen, &json!({"key": b64("x")}));
    stream.request(&json!({"create_request": {"key": b64("y")}}));
    wait_until("two watches count", || values(watches) == [1.0, 2.0]);
    drop(stream);
    wait_until("they have ended", || values(watches) == [0.0, 0.0]);

    for key in ["a", "b", "c", "d", "a"] {
        http.put(key, "v");
    }
    http.ok("kv/deleterange", &json!({"key": b64("b"), "range_end": b64("d")}));
    http.ok("kv/range", &json!({"key": b64("a")}));
    assert_eq!(values(["etcd_mvcc_put_total", "etcd_mvcc_delete_total"]), [5.0, 2.0]);
    assert_eq!(values(["etcd_mvcc_range_total", "etcd_mvcc_txn_total"]), [1.0, 0.0]);
    let keys = || metric(&daemon, "etcd_debugging_mvcc_keys_total");
    assert_eq!(keys(), 2.0);

    // After the compaction, the keys share a table with the rows of a lease.
    http.ok("lease/grant", &json!({"ID": 1, "TTL": 600}));
    http.ok("kv/put", &json!({"key": b64("a"), "lease": 1}));
    http.ok("maintenance/defragment", &json!({}));
    assert!(metric(&daemon, "beachd_flushes_total") > 0.0);
    wait_until("the sample of the table", || keys() == 2.0);
}

#[test]
#[ignore = "long"]
fn last_node_is_alive_but_not_ready() {
    let mut cluster = Cluster::start(3);
    let ports = [cluster.node(3).listen, cluster.node(3).http];
    let value = |name: &str| {
        let page = get(ports[0], "/metrics").2;
        let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.unwrap_or_else(|| panic!("no {name} in {page}")).parse::<f64>().expect("a number")
    };
    wait_until("a ping", || {
        value(r#"etcd_network_peer_round_trip_time_seconds_count{To="1"}"#) > 0.0
    });
    let failures = || value(r#"etcd_network_peer_sent_failures_total{To="1"}"#);
    let before = failures();
    cluster.kill(1);
    cluster.kill(2);
    wait_until("the loss of the leader", || value("etcd_server_has_leader") == 0.0);
    assert_statuses(
        ports,
        &[
            ("/health", 503),
            ("/health?serializable=true", 200),
            ("/health?exclude=NOSPACE&serializable=true", 200),
            ("/livez", 200),
            ("/readyz", 503),
            ("/readyz/linearizable_read", 503),
            ("/readyz?exclude=linearizable_read", 200),
        ],
    );
    wait_until("failures to send", || failures() > before);
    let put = "POST /v3/kv/put HTTP/1.1\r\nGrpc-Metadata-Hasleader: true\r\nContent-Length: 14\r\n\r\n{\"key\":\"YQ==\"}";
    assert!(netcat(ports[0], put.as_bytes()).starts_with(b"HTTP/1.1 503"));
    assert_eq!(value("etcd_server_proposals_failed_total"), 1.0);
}

#[test]
#[ignore = "long"]
fn full_disk_is_the_alarm_nospace() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = or_skip(SmallDisk::new(&dir.path().join("small"), 64)) else { return };
    let wrap = disk.wrap();
    let wrap: Vec<&str> = wrap.iter().map(String::as_str).collect();
    let daemon = Daemon::start_under(&wrap, disk.at(), &["--memtable-size", "4MiB"]);
    let ports = [daemon.listen, daemon.http];
    assert_statuses(ports, &[("/health", 200)]);
    // The node still creates segments, so the free space is not known in advance.
    disk.inside("! head -c 64M /dev/zero > \"$0\"/filler");
    wait_until("the refusal of puts", || metric(&daemon, "beachd_read_only") == 1.0);
    assert_statuses(
        ports,
        &[("/health", 503), ("/health?exclude=NOSPACE", 200), ("/livez", 200), ("/readyz", 200)],
    );
    assert!(get(daemon.listen, "/health").2.contains("ALARM NOSPACE"));
    wait_until("the quota is used up", || {
        let size = metric(&daemon, "etcd_mvcc_db_total_size_in_bytes");
        metric(&daemon, "etcd_server_quota_backend_bytes") == size
    });
}

#[test]
#[ignore = "long"]
fn etcdctl_checks_the_data_scale() {
    if !has_etcdctl() {
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(&dir.path().join("data"), &[]);
    let report = etcdctl(daemon.listen, &["check", "datascale"]).expect("it reads the metrics");
    assert!(report.contains("PASS"), "{report}");
}
