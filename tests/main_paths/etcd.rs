//! etcd's JSON over HTTP/1.1.

use beachdb_base::batch::WriteBatch;
use serde_json::{Value, json};
use testkit::gateway::{Http, b64, number, start, text};
use testkit::{Daemon, wait_until};

fn fill(daemon: &Daemon, keys: usize) {
    let mut batch = WriteBatch::new();
    (0..keys).for_each(|n| batch.put(format!("k{n:05}").as_bytes(), b"v").expect("it fits"));
    daemon.connect().write(&batch).written();
}

/// Guarantee: E1
#[test]
fn etcd_json_has_the_form_of_the_gateway() {
    let (_dir, daemon, mut http) = start();
    assert_eq!((http.put("foo", "bar"), http.put("foo", "baz")), (2, 3));
    let found = http.ok("kv/range", &json!({"key": "Zm9v", "revision": 2}));
    let kv = json!({"key": "Zm9v", "create_revision": "2", "mod_revision": "2", "version": "1", "value": "YmFy"});
    assert_eq!(
        (&found["kvs"], &found["count"], &found["header"]["revision"]),
        (&json!([kv]), &json!("1"), &json!("3"))
    );

    let nested = json!({"compare": [{"target": "VERSION", "key": "Zm9v", "version": "2"}], "success": [{"requestDeleteRange": {"key": "Zm9v"}}]});
    let txn = json!({"compare": [{"target": 1, "key": "Zm9v", "createRevision": 0}], "failure": [{"request_txn": nested}]});
    let deleted = json!({"response_delete_range": {"header": {"revision": "4"}, "deleted": "1"}});
    assert_eq!(
        http.ok("kv/txn", &txn)["responses"],
        json!([{"response_txn": {"header": {}, "succeeded": true, "responses": [deleted]}}])
    );
    assert_eq!(http.ok("lease/grant", &json!({"TTL": 1}))["TTL"], "2");
    assert_eq!(http.ok("lease/timetolive", &json!({"ID": "12345"}))["TTL"], "-1");
    http.ok("kv/compaction", &json!({"revision": "3"}));

    let twice = json!([{"request_put": {"key": "YQ=="}}, {"request_put": {"key": "YQ=="}}]);
    for (path, body, status, code, message) in [
        ("kv/put", json!({}), 400, 3, "key is not provided"),
        ("kv/put", json!({"key": "YQ==", "ignore_value": true}), 400, 3, "key not found"),
        ("kv/put", json!({"key": "YQ==", "lease": "77"}), 404, 5, "requested lease not found"),
        ("kv/txn", json!({"success": twice}), 400, 3, "duplicate key given in txn request"),
        (
            "kv/range",
            json!({"key": "YQ==", "revision": "99"}),
            400,
            11,
            "mvcc: required revision is a future revision",
        ),
        (
            "kv/range",
            json!({"key": "YQ==", "revision": "2"}),
            400,
            11,
            "mvcc: required revision has been compacted",
        ),
        (
            "kv/compaction",
            json!({"revision": "3"}),
            400,
            11,
            "mvcc: required revision has been compacted",
        ),
        (
            "auth/authenticate",
            json!({"name": "a", "password": "b"}),
            400,
            9,
            "authentication is not enabled",
        ),
    ] {
        let message = format!("etcdserver: {message}");
        assert_eq!(
            http.post(path, &body),
            (status, json!({"error": message, "code": code, "message": message}))
        );
    }
    for body in ["{\"key\":", "{\"key\":\"not base64!\"}", "[]"] {
        assert_eq!(http.post_with("kv/put", "", body).0, 400, "{body}");
    }
    http.send("GET /health HTTP/1.1\r\n\r\nGET /version HTTP/1.1\r\n\r\n");
    assert_eq!(http.response(), (200, r#"{"health":"true","reason":""}"#.into()));
    assert!(http.response().1.contains(r#""etcdcluster":"3.6.0""#));
    assert_eq!(http.post_with("kv/nosuch", "", "{}"), (404, "Not Found\n".into()));
    let mut http = Http::connect(daemon.listen);
    http.send_post("kv/nosuch", "", "{}");
    assert_eq!(http.line(), "HTTP/1.1 404 Not Found");
}

/// Guarantee: E4
#[test]
fn etcd_json_refuses_web_pages() {
    let (_dir, daemon, _) = start();
    for (headers, status) in [
        ("Host: 127.0.0.1:7400\r\nOrigin: http://page.example\r\n", 403),
        ("Host: page.example:7400\r\n", 421),
        ("Host: localhost.page.example\r\n", 421),
    ] {
        assert_eq!(
            Http::connect(daemon.listen).post_with("kv/put", headers, r#"{"key":"YQ=="}"#).0,
            status,
            "{headers}"
        );
    }
    assert_eq!(daemon.connect().get(b"a"), None);
    for host in ["127.0.0.1", "[::1]:7400", "LocalHost:1"] {
        assert_eq!(
            Http::connect(daemon.listen)
                .post_with("kv/put", &format!("Host: {host}\r\n"), r#"{"key":"YQ=="}"#)
                .0,
            200
        );
    }
}

#[test]
fn etcd_range_is_whole_beyond_one_page() {
    let (_dir, daemon, mut http) = start();
    http.put("other", "begins the history");
    fill(&daemon, 25_000);
    let mut range = |more: Value| {
        let mut request = json!({"key": b64("k"), "range_end": b64("l")});
        more.as_object()
            .expect("an object")
            .iter()
            .for_each(|(name, value)| request[name] = value.clone());
        let response = http.ok("kv/range", &request);
        let keys: Vec<String> =
            response["kvs"].as_array().into_iter().flatten().map(|kv| text(&kv["key"])).collect();
        (
            keys.len(),
            keys.last().cloned().unwrap_or_default(),
            number(&response["count"]),
            response["more"] == true,
        )
    };
    assert_eq!(range(json!({})), (25_000, "k24999".into(), 25_000, false));
    assert_eq!(range(json!({"limit": 12_000})), (12_000, "k11999".into(), 25_000, true));
    let next = json!({"key": b64("k11999\0"), "limit": 5, "revision": 25_002});
    assert_eq!(range(next), (5, "k12004".into(), 13_000, true));
    // A descending page must not leave a count for the keys after it.
    let from =
        |key, order| json!({"key": b64(key), "limit": 2, "revision": 25_002, "sort_order": order});
    assert_eq!(range(from("k12004\0", "DESCEND")), (2, "k24998".into(), 12_995, true));
    assert_eq!(range(from("k24998\0", "NONE")), (1, "k24999".into(), 1, false));
    assert_eq!(
        range(json!({"limit": 2, "sort_order": "DESCEND"})),
        (2, "k24998".into(), 25_000, true)
    );
    assert_eq!(range(json!({"max_create_revision": 4})), (2, "k00001".into(), 25_000, false));
    assert_eq!(range(json!({"count_only": true})), (0, String::new(), 25_000, false));
    assert_eq!(range(json!({"range_end": b64("a")})), (0, String::new(), 0, false));
    let deleted = http
        .ok("kv/deleterange", &json!({"key": b64("k"), "range_end": b64("l"), "prev_kv": true}));
    assert_eq!(
        (number(&deleted["deleted"]), deleted["prev_kvs"].as_array().map(Vec::len)),
        (25_000, Some(25_000))
    );
}

/// Guarantee: E2
#[test]
fn etcd_watch_has_previous_values_and_the_keys_of_a_deleted_range() {
    let (_dir, daemon, mut http) = start();
    let mut watch = Http::watch(
        daemon.listen,
        &json!({"key": b64("k"), "range_end": b64("l"), "prev_kv": true}),
    );
    [("ka", "1"), ("kb", "2"), ("ka", "3")]
        .into_iter()
        .for_each(|(key, value)| _ = http.put(key, value));
    daemon.connect().put(b"kb", b"4").written();
    let mut batch = WriteBatch::new();
    batch.delete_range(b"", b"").expect("a range");
    daemon.connect().write(&batch).written();
    let mut events = Vec::new();
    while events.len() < 6 {
        events.extend(watch.next()["events"].as_array().expect("events").iter().map(|event| {
            let kind = event["type"].as_str().unwrap_or("PUT");
            format!(
                "{kind} {} {}>{}",
                text(&event["kv"]["key"]),
                text(&event["prev_kv"]["value"]),
                text(&event["kv"]["value"])
            )
        }));
    }
    assert_eq!(
        events,
        ["PUT ka >1", "PUT kb >2", "PUT ka 1>3", "PUT kb 2>4", "DELETE ka 3>", "DELETE kb 4>"]
    );

    watch.request(&json!({"cancel_request": {}}));
    assert_eq!(watch.next()["canceled"], true);
    let watches = || testkit::netcat(daemon.listen, b"STATS\n");
    wait_until("the watch leaves the node", || {
        serde_json::from_slice::<Value>(&watches()).expect("JSON")["reads"]["watches"] == 0
    });

    let last = http.put("other", "v");
    http.ok("kv/compaction", &json!({"revision": last}));
    let compacted =
        Http::watch(daemon.listen, &json!({"key": b64("k"), "start_revision": 3})).next();
    assert_eq!(
        (&compacted["canceled"], number(&compacted["compact_revision"])),
        (&json!(true), last)
    );
}

/// Guarantee: E2
#[test]
#[ignore = "long"]
fn etcd_progress_is_exactly_between_the_events() {
    const PUTS: u64 = 300;
    let (_dir, daemon, mut http) = start();
    let first = http.put("k", "v");
    let create = |key| json!({"key": b64(key), "start_revision": first + 1});
    let mut watch = Http::watch(daemon.listen, &create("k"));
    watch.request(&json!({"create_request": create("idle")}));
    assert_eq!(watch.next()["watch_id"], "1");
    let writer = std::thread::spawn(move || (0..PUTS).for_each(|_| _ = http.put("k", "v")));
    let (mut seen, mut answers) = (first, 0);
    watch.request(&json!({"progress_request": {}}));
    while seen < first + PUTS || answers == 0 {
        let response = watch.next();
        if response["watch_id"] == "-1" {
            // Every revision is a put of this key.
            assert_eq!(number(&response["header"]["revision"]), seen);
            answers += 1;
            watch.request(&json!({"progress_request": {}}));
        }
        for event in response["events"].as_array().into_iter().flatten() {
            seen += 1;
            assert_eq!(number(&event["kv"]["mod_revision"]), seen);
        }
    }
    writer.join().expect("all puts succeed");
}

/// Guarantee: E2
#[test]
#[ignore = "long"]
fn etcd_watch_survives_large_previous_values() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    // The calls of a connection may collect 16 MiB.
    let daemon = Daemon::start(dir.path(), &["--request-memory", "160MiB"]);
    Http::connect(daemon.listen).put("other", "begins the history");
    let mut wire = daemon.connect();
    let keys = |prefix| (0..40).map(move |n| format!("{prefix}{n:02}"));
    for key in keys("j") {
        wire.put_patiently(key.as_bytes(), &vec![b'v'; 1 << 20]).written();
    }
    let start = Http::connect(daemon.listen).put("other", "v");
    let mut batch = WriteBatch::new();
    keys("j").for_each(|key| batch.delete(key.as_bytes()).expect("it fits"));
    wire.write(&batch).written();

    let create =
        json!({"key": b64("j"), "range_end": b64("l"), "prev_kv": true, "start_revision": start});
    let (mut watch, mut deleted) = (Http::watch(daemon.listen, &create), Vec::new());
    while deleted.len() < 40 {
        for event in watch.next()["events"].as_array().expect("events") {
            assert!(event["prev_kv"]["value"].as_str().is_some_and(|value| value.len() > 1 << 20));
            deleted.push(text(&event["kv"]["key"]));
        }
    }
    assert!(deleted.into_iter().eq(keys("j")));
}

#[test]
fn etcd_names_the_key_after_a_longest_key() {
    let (_dir, daemon, mut http) = start();
    let longest = "k".repeat(8 << 10);
    let mut watch = Http::watch(daemon.listen, &json!({"key": b64(&longest)}));
    http.put(&longest, "1");
    http.put("l", "2");
    let next = json!({"key": b64(&format!("{longest}\0")), "range_end": b64("m")});
    assert_eq!(text(&http.ok("kv/range", &next)["kvs"][0]["key"]), "l");
    assert_eq!(text(&watch.next()["events"][0]["kv"]["value"]), "1");
    let mut batch = WriteBatch::new();
    batch.delete_range(b"", b"").expect("a range");
    daemon.connect().write(&batch).written();
    assert_eq!(watch.next()["events"][0]["type"], "DELETE");
}

/// Guarantee: E2
#[test]
fn etcd_watch_gets_a_range_delete_at_the_floor() {
    let (_dir, daemon, mut http) = start();
    let before = http.put("k", "v");
    let mut batch = WriteBatch::new();
    batch.delete_range(b"", b"").expect("a range");
    daemon.connect().write(&batch).written();
    http.ok("kv/compaction", &json!({"revision": before + 1}));
    let mut watch =
        Http::watch(daemon.listen, &json!({"key": b64("k"), "start_revision": before + 1}));
    assert_eq!(watch.next()["events"][0]["type"], "DELETE");
    let (_, refused) =
        http.post("kv/range", &json!({"key": b64("k"), "revision": before, "serializable": true}));
    assert_eq!(refused["code"], 11, "{refused}");
}

/// `etcdctl make-mirror` does this if it starts just before the first write.
#[test]
fn etcd_revision_of_a_new_cluster_stays_readable() {
    let (_dir, _daemon, mut http) = start();
    let empty = http.ok("kv/range", &json!({"key": b64("k")}));
    http.put("k", "v");
    let again =
        http.ok("kv/range", &json!({"key": b64("k"), "revision": empty["header"]["revision"]}));
    assert!(again["kvs"].is_null(), "{again}");
}
