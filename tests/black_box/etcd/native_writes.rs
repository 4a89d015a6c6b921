//! What etcd's API shows of the writes of BeachDB's own protocol.

use beachdb_base::batch::WriteBatch;
use serde_json::json;
use testkit::batch_of;
use testkit::gateway::{Http, b64, number, start, text};

#[test]
fn historical_read_includes_the_whole_batch() {
    let (_dir, daemon, mut http) = start();
    let before = http.put("other", "");
    daemon.connect().write(&batch_of(&[(b"k/1", b""), (b"k/2", b""), (b"k/3", b"")])).written();
    for (revision, count) in [(before, 0), (before + 1, 3), (before + 2, 3), (before + 3, 3)] {
        let range = json!({"key": b64("k/"), "range_end": b64("k0"), "revision": revision});
        let found = http.ok("kv/range", &range);
        assert_eq!(found["kvs"].as_array().map_or(0, Vec::len), count, "{revision}");
    }
}

#[test]
fn delete_of_a_missing_key_has_no_event() {
    let (_dir, daemon, mut http) = start();
    let from = http.put("other", "") + 1;
    let create = json!({"key": b64("k/"), "range_end": b64("k0"), "start_revision": from});
    let live = Http::watch(daemon.listen, &create);
    let mut batch = WriteBatch::new();
    batch.delete(b"k/missing").unwrap();
    batch.put(b"k/short", b"").unwrap();
    batch.delete(b"k/short").unwrap();
    batch.delete(b"k/short").unwrap();
    daemon.connect().write(&batch).written();
    let last = http.put("k/last", "");

    for mut watch in [live, Http::watch(daemon.listen, &create)] {
        let mut events = Vec::new();
        while events.last().is_none_or(|(_, revision)| *revision < last) {
            let response = watch.next();
            let kvs = response["events"].as_array().into_iter().flatten().map(|event| &event["kv"]);
            events.extend(kvs.map(|kv| (text(&kv["key"]), number(&kv["mod_revision"]))));
        }
        let expected = [("k/short", from + 1), ("k/short", from + 2), ("k/last", last)];
        assert_eq!(events, expected.map(|(key, revision)| (key.to_owned(), revision)));
    }
}
