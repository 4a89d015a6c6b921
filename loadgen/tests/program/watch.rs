//! `beach-loadgen` reports the flushes and stalls of a server with the protocol of beachd.

use beach_loadgen::server_process::build_of;
use beachdb_base::{LogIndex, NodeId, SequenceNumber};
use beachdb_proto::frame::{self, CrcPolicy, Decoded};
use beachdb_proto::{HelloReply, Opcode, Response};
use serde_json::{Value, json};
use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;
use testkit::{let_time_pass, program};

/// Replies to each put with a short delay, so that the load generator does not use a whole core.
/// Each STATS reply contains one more flush.
fn beachd() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let looks = Arc::new(AtomicU64::new(0));
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let looks = Arc::clone(&looks);
            thread::spawn(move || serve(stream, &looks));
        }
    });
    address
}

/// Serves a connection until the client closes it.
fn serve(mut stream: TcpStream, looks: &AtomicU64) -> Option<()> {
    let (mut input, mut buffer) = (Vec::new(), [0; 4096]);
    loop {
        let n = stream.read(&mut buffer).ok().filter(|n| *n > 0)?;
        input.extend_from_slice(&buffer[..n]);
        while let Decoded::Frame { header, consumed, .. } =
            frame::decode(&input, CrcPolicy::OptionalOnLoopback).unwrap()
        {
            input.drain(..consumed);
            let response = if header.opcode == Opcode::Hello.byte() {
                Response::Hello(HelloReply::with_limits(NodeId(3), "beach", 0))
            } else if header.opcode == Opcode::Status.byte() {
                let status = json!({
                    "node": 3, "version": "9", "role": "leader", "term": 1, "leader": 3,
                    "settings": {"cache": "33MiB"},
                });
                Response::Status(status.to_string())
            } else if header.opcode == Opcode::Stats.byte() {
                Response::Stats(stats(looks.fetch_add(1, Ordering::Relaxed)).to_string())
            } else {
                let_time_pass(Duration::from_millis(1));
                let one = SequenceNumber(1);
                Response::Written { index: LogIndex(1), first_seq: one, last_seq: one }
            };
            let mut out = Vec::new();
            response.encode(&mut out, header.opcode, header.request_id);
            stream.write_all(&out).ok()?;
        }
    }
}

fn stats(look: u64) -> Value {
    json!({
        "engine": {
            "flushes": look, "flush_ms": 30 * look, "compactions": 0, "compaction_state": "idle",
            "stalls": {"memtables_ms": 7 * look},
        },
        "requests": {"busy": 0},
        "stages": {
            "sync": {"sum_us": 100.0 * look as f64, "buckets": [[98_303, look]]},
            "total": {"sum_us": 600.0 * look as f64, "buckets": [[303_103, 2 * look]]},
        },
    })
}

/// Runs against such a server with these output files. Returns the printed text and the report.
fn run(json: &str, html: &str) -> (String, Value) {
    let endpoint = beachd().to_string();
    let output = program(env!("CARGO_BIN_EXE_beach-loadgen"))
        .args([
            "--endpoints",
            &endpoint,
            "--workload",
            "put",
            "--clients",
            "2",
            "--quiet",
            "--no-probe",
            "--overwrite",
        ])
        .args(["--warmup", "50ms", "--duration", "1200ms", "--json", json, "--html", html])
        .output()
        .unwrap();
    // A report that is INVALID because of a busy machine is also accepted.
    let report = std::fs::read_to_string(json).unwrap_or_default();
    let report = serde_json::from_str(&report)
        .unwrap_or_else(|e| panic!("{e}: {}", String::from_utf8_lossy(&output.stderr)));
    (String::from_utf8(output.stdout).unwrap(), report)
}

#[test]
fn what_the_server_reports_meanwhile_is_in_the_json_the_text_and_the_plots() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let (json, html) = (path("report.json"), path("page.html"));
    // The server is queried at the start of the window, after a second, and at the end.
    let event = |second: u64, event: &str, text: &str| json!({"second": second, "node": 3, "event": event, "text": text});
    let expected = [
        event(0, "stall", "stalled writes for 7 ms (memtables)"),
        event(0, "flush", "flushed a memtable in 30 ms"),
        event(1, "stall", "stalled writes for 7 ms (memtables)"),
        event(1, "flush", "flushed a memtable in 30 ms"),
    ];
    let (text, report) = run(&json, &html);
    assert_eq!(report["events"], json!(expected));
    let server = &report["servers"][0];
    assert_eq!((&server["node"], &server["role"]), (&json!(3), &json!("leader")));
    assert_eq!(server["settings"], json!({"cache": "33MiB"}));
    let total =
        json!({"stage": "total", "count": 4, "mean_us": 300.0, "p50_us": 303.1, "p99_us": 303.1});
    assert_eq!(server["stages"][1], total);
    let this_program = std::env::args().next().unwrap();
    assert!(server["command"].as_str().unwrap().starts_with(&this_program), "{server}");
    let build = build_of(&File::open("/proc/self/exe").unwrap()).unwrap();
    assert_eq!(server["build"], json!(build));
    assert!(text.contains(&format!(", build {build}\n")), "{text}");
    assert!(
        text.contains("node 3 flushed a memtable in 30 ms") && text.contains("node 3, leader"),
        "{text}"
    );
    let checker = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/check_page.py");
    let output = Command::new("python3").arg(checker).args([html, json]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
