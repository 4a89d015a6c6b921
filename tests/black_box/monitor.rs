//! MONITOR on a real node: who watches sees what others ask, and nobody waits for who watches.

use beachdb_base::limits::MAX_MONITOR_EVENTS;
use beachdb_proto::{MonitorRequest, Opcode, Request, Response};
use serde_json::Value;
use std::time::Instant;
use testkit::Daemon;

fn look(wire: &mut testkit::Wire, wanted: &MonitorRequest<'_>) -> Value {
    match wire.ask(&Request::Monitor(*wanted)).response {
        Response::Monitor(text) => serde_json::from_str(&text).expect("JSON"),
        other => panic!("{other:?}"),
    }
}

#[test]
#[ignore = "long"]
fn a_monitor_that_stops_to_read_slows_nobody_down_and_is_told_what_it_missed() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut daemon = Daemon::start(&dir.path().join("data"), &[]);
    let (mut watcher, mut user) = (daemon.connect(), daemon.connect());
    let wanted = MonitorRequest {
        opcodes: 1 << Opcode::Get.byte(),
        prefix: b"user/",
        keys: true,
        ..MonitorRequest::ALL
    };
    look(&mut watcher, &wanted);
    user.put(b"user/7", b"sand").written();
    user.get(b"user/7");
    user.get(b"other");
    let seen = look(&mut watcher, &wanted);
    assert_eq!((&seen["matched"], &seen["dropped"]), (&1.into(), &0.into()), "{seen}");
    let request = &seen["requests"][0];
    assert_eq!((&request["request"], &request["outcome"]), (&"GET".into(), &"ok".into()));
    assert!(request["key"].as_str().is_some_and(|key| key.contains("user/7")), "{request}");

    // It asks for many replies and reads none; then it does not even ask.
    for _ in 0..500 {
        watcher.send(&Request::Monitor(wanted)).expect("the socket takes it");
    }
    let begun = Instant::now();
    let reads = 3 * MAX_MONITOR_EVENTS;
    for _ in 0..reads {
        assert_eq!(user.get(b"user/7").as_deref(), Some(&b"sand"[..]));
    }
    let each = begun.elapsed() / reads as u32;
    assert!(each.as_millis() < 20, "a read took {each:?} beside a stalled monitor");
    for _ in 0..500 {
        watcher.reply();
    }
    let seen = look(&mut watcher, &wanted);
    let kept = seen["requests"].as_array().expect("a list").len();
    assert!(kept <= MAX_MONITOR_EVENTS && seen["dropped"].as_u64() > Some(0), "{kept} kept");
    daemon.assert_well();
}
