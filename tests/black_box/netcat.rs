//! What helps a person at a terminal: the first log lines, errors, hints, and the frame tools.

use crate::certs::Authority;
use beachdb::client::ClientTls;
use beachdb_env::os::OsDisk;
use beachdb_proto::{ErrorCode, Request};
use std::io::{ErrorKind, IoSlice};
use std::net::Shutdown;
use testkit::{Beachd, Daemon, beachctl, frame_of, netcat, wait_until};

/// The first five bytes of a frame of 37.
const CUT_FRAME: &[u8] = &[0, 0, 0, 37, 1];

#[test]
fn log_begins_with_the_version_and_names_the_page() {
    let dir = tempfile::tempdir().unwrap();
    let daemon = Daemon::start(&dir.path().join("data"), &[]);
    let url = format!(" url=http://{}/\n", daemon.http);
    wait_until("the address of the page", || daemon.log().contains(&url));

    let log = daemon.log();
    let first = log.lines().find(|line| line.starts_with('[')).unwrap();
    assert!(first.contains(&format!("version=\"{}", beachdb_base::VERSION)), "{log}");
}

#[test]
fn cut_frame_gets_both_lengths() {
    let get = frame_of(&Request::Get { key: b"beach", snapshot: Default::default() }, 7);
    for io_uring in ["--io-uring=true", "--io-uring=false"] {
        let dir = tempfile::tempdir().unwrap();
        let daemon = Daemon::start(&dir.path().join("data"), &[io_uring]);
        // Many clients end at once, so that the server can read them in one batch.
        let mut wires = Vec::from_iter((1..get.len()).map(|len| (len, daemon.connect())));
        for (len, wire) in &mut wires {
            wire.send_raw(&[&frame_of(&Request::Ping, 1), &get[..*len]].concat());
            wire.socket.shutdown(Shutdown::Write).unwrap();
        }

        for (len, mut wire) in wires {
            assert_eq!(wire.reply().header.request_id, 1);
            let reply = wire.reply();
            assert_eq!(reply.error(), ErrorCode::BadFrame);
            let lengths = format!("{} bytes, but only {len} ", if len < 4 { 24 } else { 37 });
            assert!(format!("{reply:?}").contains(&lengths), "{reply:?}");
            wire.assert_closed();
        }
    }
}

#[test]
fn cut_frame_in_tls_gets_both_lengths() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Authority::new(dir.path(), "ca");
    let node = ca.issue("node", &["localhost"]);
    let (cert, key) = (node.cert.to_str().unwrap(), node.key.to_str().unwrap());
    let daemon = Daemon::start(&dir.path().join("data"), &["--tls-cert", cert, "--tls-key", key]);
    let client = ClientTls::load(&OsDisk::new(), Some(&ca.file), None, Some("localhost")).unwrap();
    let mut tls = client.connect("").unwrap();
    let socket = &mut daemon.connect().socket;
    let mut buffer = [0; 4096];
    while tls.is_handshaking() {
        tls.flush(socket).unwrap();
        assert_eq!(tls.wait(socket, &mut buffer).unwrap_err().kind(), ErrorKind::Interrupted);
    }

    assert_eq!(tls.write(socket, &[IoSlice::new(CUT_FRAME)]).unwrap(), CUT_FRAME.len());
    tls.close(socket).unwrap();
    let mut reply = String::new();
    loop {
        match tls.wait(socket, &mut buffer) {
            Ok(0) => break,
            Ok(len) => reply += &String::from_utf8_lossy(&buffer[..len]),
            Err(e) => assert_eq!(e.kind(), ErrorKind::Interrupted),
        }
    }
    assert!(reply.contains("inside a frame: its length is 37 bytes, but only 5 "), "{reply}");
}

/// Some netcats never end their stream.
#[test]
fn slow_frame_gets_both_lengths() {
    let dir = tempfile::tempdir().unwrap();
    let daemon = Daemon::start(&dir.path().join("data"), &["--frame-timeout=300ms"]);
    let mut wire = daemon.connect();
    wire.send_raw(CUT_FRAME);
    let reply = wire.reply();
    assert_eq!(reply.error(), ErrorCode::SlowFrame);
    assert!(format!("{reply:?}").contains("37 bytes, but only 5 "), "{reply:?}");
}

fn node_with_keys() -> Beachd {
    let node = Beachd::start();
    for key in ["dns/*", "user/1", "zoo"] {
        node.ctl(&["put", key, "x"]).ok();
    }
    node
}

#[test]
fn option_in_a_text_scan_adds_a_hint() {
    let node = node_with_keys();
    let ask = |line: &str| {
        let reply = netcat(node.listen.parse().unwrap(), format!("{line}\r\n").as_bytes());
        String::from_utf8(reply).unwrap()
    };
    assert!(ask("SCAN --prefix a").contains(" hint="));
    for line in ["SCAN zz*", "SCAN user/* z", "SCAN user/", "SCAN --prefix z"] {
        assert!(!ask(line).contains(" hint="), "{line}");
    }
}

#[test]
fn star_in_beachctl_is_refused() {
    let node = node_with_keys();
    let run = |line: &str| node.ctl(&Vec::from_iter(line.split(' ')));
    assert_eq!(run("scan --raw user/*").ok(), "user/1\tx\nzoo\tx\n");
    run("get user/*").fails(1, "--prefix user/\n");
    for command in ["scan", "del"] {
        run(&format!("{command} user/*")).fails(2, "--prefix user/.");
    }
    for command in
        ["scan --prefix", "del --prefix", "get --prefix", "watch --prefix", "export", "usage"]
    {
        run(&format!("{command} user/*")).fails(2, "Did you mean user/?");
    }
    run("delete-range a* b").fails(2, "no wildcards");

    for line in ["get dns/*", "scan --raw --prefix dns/*", "del --escapes dns/\\x2a"] {
        assert_eq!(run(line).stderr, "", "{line}");
    }
}

#[test]
fn frame_tools_read_every_form_from_a_pipe() {
    let hex = beachctl(&["frame", "encode", "--request-id=2", "ping"], b"").ok();
    let dump = beachctl(&["frame", "explain", &hex], b"").ok();
    let hex_on = format!("OK hex=on\n# {}\nPONG\n", dump.trim().replace('\n', "\r\n# "));
    let xxd = "00000000: 0000 0018 0102 0000 0000 0000 0000 0002  ................\n\
               00000010: 0000 0000 9147 1fb5                      .....G..\n";
    let raw = frame_of(&Request::Ping, 2);
    for input in [&raw, hex.as_bytes(), dump.as_bytes(), hex_on.as_bytes(), xxd.as_bytes()] {
        for source in [&[][..], &["-"], &["--file", "-"]] {
            let twice = beachctl(&[&["frame", "explain"], source].concat(), &input.repeat(2));
            assert_eq!(twice.ok(), format!("{dump}\n{dump}"));
        }
    }
    assert_eq!(beachctl(&["frame", "explain", &dump], b"").ok(), dump);
}

#[test]
fn frame_tools_refuse_missing_bytes() {
    let long = beachctl(&["frame", "encode", "put", "k", &"v".repeat(200)], b"").ok();
    let shortened = beachctl(&["frame", "explain", &long], b"").ok();
    beachctl(&["frame", "decode"], shortened.as_bytes()).fails(2, "--full");
    beachctl(&["frame", "decode"], b"").fails(2, "stdin is empty");
    beachctl(&["frame", "decode"], b"PONG\n").fails(2, "hex digits");
    beachctl(&[], b"frame decode\n").fails(2, "the script itself is stdin");
}

#[test]
fn frame_tools_read_the_dumps_of_the_specification() {
    let mut dumps = 0;
    for file in testkit::files(concat!(env!("CARGO_MANIFEST_DIR"), "/proto-spec").as_ref()) {
        let page = std::fs::read_to_string(file).unwrap();
        for (mark, flags) in [("\n<!-- frame: ", &[][..]), ("\n<!-- batch: ", &["--batch"])] {
            for rest in page.split(mark).skip(1) {
                let dump = rest.split("```").nth(1).unwrap().strip_prefix("text\n").unwrap();
                let ran = beachctl(&[&["frame", "explain"], flags].concat(), dump.as_bytes());
                if dump.contains("<secret>") {
                    ran.fails(2, "replace <secret>");
                } else {
                    assert_eq!(ran.ok(), dump);
                }
                dumps += 1;
            }
        }
    }
    assert!(dumps > 100, "{dumps}");
}

#[test]
fn scan_with_a_star_lists_the_prefix() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = testkit::Daemon::start(&dir.path().join("data"), &[]);
    for key in ["a*", "ab", "user/1", "user/2", "users"] {
        daemon.connect().put(key.as_bytes(), b"v").written();
    }
    for (command, keys, rest) in [
        ("SCAN user/*", "user/1 user/2", "count=2 snapshot=6"),
        ("SCAN user/* LIMIT 1", "user/1", "count=1 snapshot=6 end=user0 more=user/2"),
        ("SCAN user/* LIMIT 1 REVERSE", "user/2", "count=1 snapshot=6 start=user/ more=user/2"),
        ("SCAN \"a*\" LIMIT 3", "a* ab user/1", "count=3 snapshot=6 more=user/2"),
    ] {
        let reply = testkit::netcat(daemon.listen, format!("{command}\nQUIT\n").as_bytes());
        let reply = String::from_utf8(reply).expect("text");
        let entries =
            reply.lines().filter_map(|line| line.strip_prefix("ENTRY ")?.split(' ').next());
        assert_eq!(Vec::from_iter(entries).join(" "), keys, "{reply}");
        assert!(reply.contains(&format!("END {rest}\n")), "{reply}");
    }
}
