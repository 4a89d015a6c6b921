//! Runs against a real node whose keys are in several regions.

use serde_json::Value;
use testkit::cluster::{Node, Place};
use testkit::{beachctl, program, wait_until};

#[test]
fn operations_go_to_the_region_of_their_key() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(dir.path(), 1, Place::for_regions());
    node.spawn(&[]);
    let endpoint = node.listen.to_string();
    let ctl = |args: &[&str]| beachctl(&[&["--endpoints", &endpoint], args].concat(), b"");
    wait_until("the node serves", || ctl(&["put", "first", ""]).code == Some(0));
    for key in ["key:000000000010", "key:000000000020"] {
        ctl(&["region", "split", key, "--yes"]).ok();
    }
    let spec = dir.path().join("all.txt");
    std::fs::write(&spec, "name = all\nversion = 1\nput = 20\nget = 20\nbatch = 20\nscan = 20\nread-modify-write = 20\n")
        .unwrap();
    let run = |more: &[&str]| {
        let mut loadgen = program(env!("CARGO_BIN_EXE_beach-loadgen"));
        loadgen.args(["--endpoints", &endpoint, "--no-probe", "--quiet", "--clients", "2"]);
        loadgen.args(["--keys", "30", "--preload", "--warmup", "0s", "--duration", "300ms"]);
        loadgen.args(["--timeout", "30s", "--json", "-", "--workload"]).arg(&spec);
        loadgen.args(more).output().unwrap()
    };

    for pace in [&[][..], &["--rate", "200"]] {
        let output = run(pace);
        let report: Value = serde_json::from_slice(&output.stdout).expect("a report");
        assert_eq!(report["first_error"], Value::Null, "{output:?}");
        assert_eq!(ctl(&["scan", "--prefix", "key:", "--count"]).ok(), "30\n");
    }
    assert!(String::from_utf8_lossy(&run(&["--check"]).stderr).contains("several regions"));
    run(&["--clean-up"]);
    assert_eq!(ctl(&["scan", "--count"]).ok(), "1\n");
}
