//! The formats for many clients: the higher limit on login tokens, and the offset of session ids.

use super::{Release, client};
use serde_json::json;
use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};
use testkit::gateway::{Http, b64};
use testkit::preload::{CLOCKS, preload};
use testkit::{Daemon, or_skip};

/// Under the old limit, the replay of the log would end the first token.
/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_fleet_keeps_its_first_login() {
    for release in Release::with("fleet") {
        let Some(library) = or_skip(preload(&release.dir, CLOCKS)) else { return };
        let login = fs::read_to_string(release.path("fleet.login")).unwrap();
        let (time, token) = login.trim().split_once(' ').unwrap();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() as i64;
        let clock = release.path("clock");
        fs::write(&clock, (time.parse::<i64>().unwrap() + 600 - now).to_string()).unwrap();

        let wrap = ["env", &library, &format!("WALL_CLOCK={}", clock.display())];
        let daemon = Daemon::start_under(&wrap, &release.path("fleet"), &[]);
        let headers = format!("Host: localhost\r\nAuthorization: {token}\r\n");
        let put = json!({"key": b64("after"), "value": b64("it")}).to_string();
        let (status, body) = Http::connect(daemon.listen).post_with("kv/put", &headers, &put);
        assert_eq!(status, 200, "{body}");
    }
}

/// A cluster that has sessions never draws an offset, so this one comes from the release.
/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_session_offset_is_kept() {
    for release in Release::with("fleet") {
        let daemon = Daemon::start(&release.path("alone"), &[]);
        let mut root = client(daemon.listen, release.login("root")).unwrap();
        let id = root.session().unwrap().state().client_id();
        assert!(id >= 1 << 46, "session {id} has no offset");
    }
}
