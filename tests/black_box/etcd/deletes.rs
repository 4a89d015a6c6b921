//! Large deletes and transactions.

use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::MAX_TXN_RANGE_KEYS;
use serde_json::{Value, json};
use testkit::gateway::{b64, start};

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
