//! The ports and the load of `beachd demo`. `tests/page` tests its page.

use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::{Child, Stdio};
use testkit::{beachctl, beachd_program, program, signal, wait_for};

/// Stops the demo and its nodes even if the test fails.
struct Demo(Child);

impl Drop for Demo {
    fn drop(&mut self) {
        signal(&self.0, libc::SIGTERM);
        self.0.wait().expect("our child");
    }
}

#[test]
fn demo_refuses_a_named_port_that_is_in_use() {
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = other.local_addr().unwrap().port().to_string();
    let ran = program(beachd_program()).args(["demo", "--port", &port]).output().unwrap();
    assert_eq!(ran.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&ran.stderr).contains(&format!("port {port} is in use")));
}

#[test]
fn demo_avoids_a_used_default_port_and_fills_sstables() {
    // If this fails, another program has the port, which serves the test equally.
    let first_node = TcpListener::bind("127.0.0.1:7400");
    let mut demo =
        Demo(program(beachd_program()).arg("demo").stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(demo.0.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.next().unwrap().contains("the demo uses others"));
    drop(first_node);
    let advice = lines.find(|line| line.starts_with("  beachctl --endpoints")).unwrap();
    let endpoint = advice.split_whitespace().nth(2).unwrap();

    // Values of compressible filler stay near 0.0 however long the demo runs.
    wait_for("a write amplification of 0.5", || {
        let stats = beachctl(&["--endpoints", endpoint, "--json", "stats"], b"");
        let document: Value = serde_json::from_str(&stats.stdout).unwrap_or_default();
        let engine = &document["nodes"][0]["stats"]["engine"];
        if engine["write_amp"].as_f64() >= Some(0.5) { Ok(()) } else { Err(engine.clone()) }
    });
}
