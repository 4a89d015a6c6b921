//! Runs `beach-loadgen compare` and checks its exit codes, which scripts use.

use std::path::{Path, PathBuf};
use testkit::program;

/// Writes a file of runs with these 99th percentiles.
fn runs(dir: &Path, name: &str, p99s: &[f64]) -> PathBuf {
    let line = |p99: &f64| {
        format!(
            r#"{{"schema":1,"valid":true,"reasons":[],"target":"beachd","workload_id":"put/1/789d873d","clients":64,
               "pipeline":1,"rate":null,"keys":1000,"key_size":16,"throughput_ops_s":50000.0,
               "ops":{{"put":{{"count":9,"p50_us":100.0,"p90_us":150.0,"p99_us":{p99},"p999_us":900.0}}}}}}"#
        )
        .replace('\n', "")
    };
    let path = dir.join(name);
    std::fs::write(&path, p99s.iter().map(line).collect::<Vec<_>>().join("\n")).unwrap();
    path
}

fn compare(a: &Path, b: &Path) -> (Option<i32>, String) {
    let mut command = program(env!("CARGO_BIN_EXE_beach-loadgen"));
    let output = command.arg("compare").args([a, b]).output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8(text).unwrap())
}

#[test]
fn the_exit_code_tells_regression_from_noise_from_no_verdict() {
    let dir = tempfile::tempdir().unwrap();
    let before = runs(dir.path(), "before", &[300.0, 310.0, 295.0, 305.0, 302.0]);
    let noise = runs(dir.path(), "noise", &[298.0, 312.0, 301.0, 296.0, 307.0]);
    let slower = runs(dir.path(), "slower", &[360.0, 371.0, 350.0, 366.0, 359.0]);
    let few = runs(dir.path(), "few", &[600.0]);
    let (code, text) = compare(&before, &noise);
    assert!(code == Some(0) && text.ends_with("no regression\n"), "{code:?} {text}");
    let (code, text) = compare(&before, &slower);
    assert!(code == Some(1) && text.ends_with("REGRESSION: put p99 us\n"), "{code:?} {text}");
    let (code, text) = compare(&slower, &before);
    assert!(code == Some(0) && text.contains("better"), "{code:?} {text}");
    let (code, text) = compare(&before, &few);
    assert!(code == Some(2) && text.contains("no verdict"), "{code:?} {text}");
}

#[test]
fn what_is_no_valid_run_is_refused_by_its_line() {
    let dir = tempfile::tempdir().unwrap();
    let good = runs(dir.path(), "good", &[300.0; 5]);
    let text = std::fs::read_to_string(&good).unwrap();
    let invalid = dir.path().join("invalid");
    let behind = r#""valid":false,"reasons":["fell behind"]"#;
    std::fs::write(&invalid, text.replacen(r#""valid":true,"reasons":[]"#, behind, 1)).unwrap();
    let (code, said) = compare(&good, &invalid);
    assert!(code == Some(2) && said.contains("line 1 is INVALID: fell behind"), "{code:?} {said}");
    let early = dir.path().join("early");
    let ended = r#""ended_early":"interrupted","reasons":[]"#;
    std::fs::write(&early, text.replacen(r#""reasons":[]"#, ended, 1)).unwrap();
    let (code, said) = compare(&good, &early);
    assert!(
        code == Some(2) && said.contains("line 1 ended early (interrupted)"),
        "{code:?} {said}"
    );
    let (code, text) = compare(&good, &dir.path().join("missing"));
    assert!(code == Some(2) && text.contains("missing: No such file"), "{code:?} {text}");
}

#[test]
fn runs_that_were_asked_for_different_things_are_refused_with_the_difference() {
    let dir = tempfile::tempdir().unwrap();
    let a = runs(dir.path(), "a", &[300.0; 5]);
    let text = std::fs::read_to_string(&a).unwrap();
    let b = dir.path().join("b");
    for (from, to, said) in [
        ("789d873d", "00000000", "workload put/1/789d873d / workload put/1/00000000"),
        (r#""clients":64"#, r#""clients":8"#, "64 clients x 1 in flight / 8 clients"),
        (r#""rate":null"#, r#""rate":9.0"#, "closed loop / 9 op/s with constant arrivals"),
        (r#""keys":1000"#, r#""keys":1000,"preload":true"#, "without preload / with preload"),
        (r#""keys":1000"#, r#""keys":1000,"check":{}"#, "without --check / with --check"),
        (r#""keys":1000"#, r#""keys":1000,"servers":[{},{},{}]"#, "/ 3 server(s)"),
    ] {
        std::fs::write(&b, text.replace(from, to)).unwrap();
        let (code, text) = compare(&a, &b);
        assert!(code == Some(2) && text.contains(said), "{code:?} {text}");
    }
    let open = text.replace(r#""rate":null"#, r#""rate":9.0,"arrivals":"constant""#);
    std::fs::write(&a, &open).unwrap();
    std::fs::write(&b, open.replace("constant", "poisson")).unwrap();
    let (code, text) = compare(&a, &b);
    let said = "9 op/s with constant arrivals / 9 op/s with poisson arrivals";
    assert!(code == Some(2) && text.contains(said), "{code:?} {text}");
}
