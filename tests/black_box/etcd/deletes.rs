//! Large deletes and transactions.

use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::MAX_TXN_RANGE_KEYS;
use serde_json::{Value, json};
use testkit::gateway::{Http, b64, start};

fn put(key: &str) -> Value {
    json!({"request_put": {"key": b64(key), "value": b64("v"), "prev_kv": true}})
}

fn revision(response: &Value) -> u64 {
    response["header"]["revision"].as_str().expect("a revision").parse().expect("a number")
}

#[test]
#[ignore = "long"]
fn etcd_deletes_large_ranges_in_one_revision() {
    let (_dir, daemon, mut http) = start();
    let keys = MAX_TXN_RANGE_KEYS + 2;
    for prefix in ["a", "c"] {
        for half in [0..keys / 2, keys / 2..keys] {
            let mut batch = WriteBatch::new();
            half.for_each(|n| {
                batch.put(format!("{prefix}{n:06}").as_bytes(), b"").expect("it fits")
            });
            daemon.connect().write(&batch).written();
        }
    }
    let before = http.put("e", "v");
    let delete =
        |from, to| json!({"request_delete_range": {"key": b64(from), "range_end": b64(to)}});
    let done =
        http.ok("kv/txn", &json!({"success": [delete("c", "d"), put("b"), delete("a", "b")]}));
    assert_eq!(revision(&done), before + 1);
    for op in [0, 2] {
        assert_eq!(done["responses"][op]["response_delete_range"]["deleted"], keys.to_string());
    }
    let left = http.ok("kv/range", &json!({"key": b64("a"), "range_end": b64("e")}));
    assert_eq!(left["count"], "1");
}

#[test]
fn etcd_txn_has_full_lists_with_previous_values() {
    let (_dir, _daemon, mut http) = start();
    let puts =
        |list: usize, count| (0..count).map(|n| put(&format!("{list}/{n}"))).collect::<Vec<_>>();
    let full = json!({"success": puts(0, 128), "failure": puts(1, 128)});
    http.ok("kv/txn", &full);
    let again = http.ok("kv/txn", &full);
    assert_eq!(again["responses"][127]["response_put"]["prev_kv"]["key"], b64("0/127"));
}

#[test]
fn etcd_lease_compares_are_signed() {
    let (_dir, _daemon, mut http) = start();
    http.ok("lease/grant", &json!({"ID": "-5", "TTL": "600"}));
    http.ok("kv/put", &json!({"key": b64("k"), "lease": "-5"}));
    for (key, result, lease) in
        [("k", "LESS", "1"), ("k", "GREATER", "-6"), ("none", "GREATER", "-1")]
    {
        let one = json!({"key": b64(key), "target": "LEASE", "result": result, "lease": lease});
        let mut range = one.clone();
        range["range_end"] = b64(&format!("{key}z")).into();
        // With a change, the apply step judges the compares.
        for success in [Vec::new(), vec![put("a")]] {
            let done = http.ok("kv/txn", &json!({"compare": [one, range], "success": success}));
            assert_eq!(done["succeeded"], true, "{key} {result} {lease}");
        }
    }
}

/// Scans read the previous values. They also pass keys that the revision has not changed.
#[test]
fn etcd_watch_has_the_previous_values_of_a_large_revision() {
    let (_dir, daemon, mut http) = start();
    http.ok("kv/txn", &json!({"success": [put("history")]}));
    let write = |keys: &[String], value: &str| {
        let mut batch = WriteBatch::new();
        keys.iter().for_each(|key| {
            batch.put(key.as_bytes(), (value.to_owned() + key).as_bytes()).unwrap()
        });
        daemon.connect().write(&batch).written();
    };
    let keys = Vec::from_iter((0..6_000).map(|n| format!("k{n:04}")));
    write(&keys, "old");

    let lease = Vec::from_iter(keys.iter().step_by(20));
    http.ok("lease/grant", &json!({"ID": "7", "TTL": "600"}));
    let attach = |key: &&String| json!({"request_put": {"key": b64(key), "value": b64(&format!("old{key}")), "lease": "7"}});
    for chunk in lease.chunks(100) {
        http.ok("kv/txn", &json!({"success": Vec::from_iter(chunk.iter().map(attach))}));
    }
    let first = revision(&http.ok("lease/revoke", &json!({"ID": "7"})));
    http.ok("kv/deleterange", &json!({"key": b64("k"), "range_end": b64("l")}));

    let create =
        json!({"key": b64("k"), "range_end": b64("l"), "prev_kv": true, "start_revision": first});
    let mut watch = Http::watch(daemon.listen, &create);
    let mut events = Vec::new();
    while events.len() < keys.len() {
        events.extend(watch.next()["events"].as_array().cloned().unwrap_or_default());
    }
    let others = keys.iter().filter(|key| lease.binary_search(key).is_err());
    for (event, key) in events.iter().zip(lease.iter().copied().chain(others)) {
        assert_eq!(event["kv"]["key"], b64(key));
        assert_eq!(event["prev_kv"]["value"], b64(&format!("old{key}")));
    }
}

/// Scans check which keys still have the lease. Some lie close together, and some far apart.
#[test]
fn etcd_revokes_only_the_keys_that_still_have_a_large_lease() {
    let (_dir, daemon, mut http) = start();
    http.ok("lease/grant", &json!({"ID": "7", "TTL": "600"}));
    let key = |n: usize| format!("k{n:05}");
    let leased = Vec::from_iter((0..4_000).chain((4_000..24_000).step_by(20)));
    let attach = |n: &usize| json!({"request_put": {"key": b64(&key(*n)), "lease": "7"}});
    for chunk in leased.chunks(100) {
        http.ok("kv/txn", &json!({"success": Vec::from_iter(chunk.iter().map(attach))}));
    }
    let plain = Vec::from_iter((0..24_000).filter(|n| n % 7 == 0 || *n > 4_000 && n % 20 > 0));
    let mut batch = WriteBatch::new();
    plain.iter().for_each(|n| batch.put(key(*n).as_bytes(), b"").unwrap());
    daemon.connect().write(&batch).written();

    let listed = http.ok("lease/timetolive", &json!({"ID": "7", "keys": true}));
    let expected = leased.iter().filter(|n| *n % 7 > 0).map(|n| b64(&key(*n)));
    assert!(listed["keys"] == json!(Vec::from_iter(expected)));
    http.ok("lease/revoke", &json!({"ID": "7"}));
    let count = json!({"key": b64("k"), "range_end": b64("l"), "count_only": true});
    assert_eq!(http.ok("kv/range", &count)["count"], plain.len().to_string());
}
