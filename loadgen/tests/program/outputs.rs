//! The outputs of `beach-loadgen`, from runs of the program against a server with Redis' protocol.

use serde_json::Value;
use std::ffi::OsStr;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;
use testkit::{let_time_pass, program, wait_until};

/// A server that replies to every SET and GET with `+OK`.
fn server() -> SocketAddr {
    slow_server(Duration::ZERO, Arc::default())
}

/// The same with a delay before each reply. Counts the replies.
fn slow_server(each: Duration, answered: Arc<AtomicU64>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let answered = Arc::clone(&answered);
            thread::spawn(move || serve(stream, each, &answered));
        }
    });
    address
}

/// Serves one connection with one request in flight. `None` means that the client closed it, which
/// is no error.
fn serve(mut stream: TcpStream, each: Duration, answered: &AtomicU64) -> Option<()> {
    let mut buffer = [0; 4096];
    loop {
        stream.read(&mut buffer).ok().filter(|n| *n > 0)?;
        answered.fetch_add(1, Ordering::Relaxed);
        let_time_pass(each);
        stream.write_all(b"+OK\r\n").ok()?;
    }
}

fn loadgen(args: &[&str]) -> Output {
    program(env!("CARGO_BIN_EXE_beach-loadgen")).args(args).output().unwrap()
}

/// A run of 1.5 s with the output options in `more`. Returns its JSON report.
fn run(dir: &Path, more: &[&str]) -> Value {
    let (endpoint, json) = (server().to_string(), dir.join("report.json"));
    let mut args =
        vec!["--target", "redis", "--overwrite", "--endpoints", &endpoint, "--quiet", "--no-probe"];
    args.extend(["--clients", "2", "--warmup", "100ms", "--duration", "1500ms"]);
    args.extend(["--json", json.to_str().unwrap()]);
    args.extend(more);
    // The report may be invalid, because the load generator may use a whole core with such a fast
    // server.
    let output = loadgen(&args);
    let text = std::fs::read_to_string(json);
    let text = text.unwrap_or_else(|e| panic!("{e}: {}", String::from_utf8_lossy(&output.stderr)));
    serde_json::from_str(&text).unwrap()
}

/// Reads a file with a Python script, which prints one JSON value per line.
fn read_by(reader: &str, file: &Path) -> Vec<Value> {
    let reader = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(reader);
    let output = Command::new("python3").arg(reader).arg(file).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8(output.stdout).unwrap();
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Compares the plots of a page with the JSON. Returns the number of marks.
fn check_page(html: &Path, json: &Path) -> usize {
    let checker = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/check_page.py");
    let output = Command::new("python3").arg(checker).args([html, json]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    text.split(' ').next().unwrap().parse().unwrap()
}

#[test]
fn an_independent_reader_finds_the_reports_latencies_in_the_hlog() {
    let dir = tempfile::tempdir().unwrap();
    let hlog = dir.path().join("run.hlog");
    let report = run(dir.path(), &["--workload", "b", "--hlog", hlog.to_str().unwrap()]);
    let tags = read_by("read_hlog.py", &hlog);
    assert_eq!(tags.len(), 2, "{tags:?}");
    for tag in &tags {
        let op = &report["ops"][tag[0].as_str().unwrap()];
        assert_eq!(tag[2], op["count"], "{tag}");
        for (at, percentile) in [(3, "p50_us"), (4, "p99_us"), (5, "max_us")] {
            let (read, said) = (tag[at].as_f64().unwrap() / 1e3, op[percentile].as_f64().unwrap());
            assert!((read - said).abs() < 0.06, "{percentile}: {read} and {said}");
        }
    }
    assert!(tags[0][1].as_u64().unwrap() >= 2, "an interval is a second: {tags:?}");
}

/// A report can have a file name that is not UTF-8.
#[test]
fn a_report_may_have_a_name_that_is_not_utf8() {
    let (dir, endpoint) = (tempfile::tempdir().unwrap(), server().to_string());
    let json = dir.path().join(OsStr::from_bytes(b"caf\xe9.json"));
    let output = program(env!("CARGO_BIN_EXE_beach-loadgen"))
        .args([
            "--target",
            "redis",
            "--overwrite",
            "--endpoints",
            &endpoint,
            "--quiet",
            "--no-probe",
        ])
        .args(["--clients", "1", "--warmup", "10ms", "--duration", "100ms", "--json"])
        .arg(&json)
        .output()
        .unwrap();
    assert!(json.exists(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn hgrm_files_are_named_by_operation() {
    let dir = tempfile::tempdir().unwrap();
    let prefix = dir.path().join("run");
    let report = run(dir.path(), &["--workload", "a", "--hgrm", prefix.to_str().unwrap()]);
    for op in ["put", "get"] {
        let text = std::fs::read_to_string(dir.path().join(format!("run.{op}.hgrm"))).unwrap();
        let count =
            format!("Total count    = {:12}]", report["ops"][op]["count"].as_u64().unwrap());
        assert!(text.contains(&count), "{text}");
    }
}

#[test]
fn the_plots_of_the_page_say_what_the_json_says() {
    let dir = tempfile::tempdir().unwrap();
    let (html, json) = (dir.path().join("run.html"), dir.path().join("report.json"));
    let report = run(dir.path(), &["--workload", "b", "--html", html.to_str().unwrap()]);
    let seconds = report["timeline"].as_array().unwrap();
    assert_eq!(seconds.len(), 2);
    // Two kinds of operations with six percentiles, and two seconds with four values. A second in
    // which the machine stalled has no latencies.
    let still = seconds.iter().filter(|second| second["ops"] == 0).count();
    assert_eq!(check_page(&html, &json), 20 - 3 * still);
}

#[test]
fn tables_and_plots_of_a_comparison_name_the_workload_with_its_version() {
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), &["--workload", "b"]);
    // Named as by compare.sh: round, side, workload, and shape.
    let report = dir.path().join("1.redis-1.b-2x1.json");
    std::fs::rename(dir.path().join("report.json"), report).unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/bench/compare_table.py");
    let made = Command::new("python3").arg(script).arg(dir.path()).arg("again").output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    for (file, label) in
        [("table.md", "| b/1/0b152540 | 2 × 1 |"), ("latency.svg", ">b/1/0b152540 2 × 1<")]
    {
        let text = std::fs::read_to_string(dir.path().join(file)).unwrap();
        assert!(text.contains(label), "{text}");
    }
}

#[test]
fn a_run_that_is_interrupted_still_writes_its_report_and_says_so() {
    // In the last case, both signals are delivered when the process continues, like the two signals
    // of `timeout`.
    for signals in ["INT", "TERM", "STOP TERM INT CONT"] {
        let answered = Arc::new(AtomicU64::new(0));
        // With a faster server the load generator might use a whole core, and the run would be
        // invalid.
        let endpoint = slow_server(Duration::from_millis(1), Arc::clone(&answered)).to_string();
        let mut child = program(env!("CARGO_BIN_EXE_beach-loadgen"))
            .args([
                "--target",
                "redis",
                "--overwrite",
                "--endpoints",
                &endpoint,
                "--quiet",
                "--no-probe",
                "--json",
                "-",
            ])
            .args(["--workload", "put", "--clients", "2", "--warmup", "0s", "--duration", "1h"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        wait_until("100 requests", || {
            assert_eq!(child.try_wait().unwrap(), None, "it ended before it was interrupted");
            answered.load(Ordering::Relaxed) >= 100
        });
        let send = format!("for name in {signals}; do kill -s $name {}; done", child.id());
        assert!(Command::new("sh").args(["-c", &send]).status().unwrap().success());
        let output = child.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{signals}: not the whole run");
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(
            (&report["ended_early"], &report["valid"]),
            (&"interrupted".into(), &true.into())
        );
        assert!(report["ops"]["put"]["count"].as_u64() >= Some(98), "{report}");
        let measured = report["measured_s"].as_f64().unwrap();
        let throughput = report["throughput_ops_s"].as_f64().unwrap();
        assert!(measured < 600.0 && measured * throughput > 90.0, "{report}");
    }
}

#[test]
fn a_run_that_is_interrupted_while_the_machine_is_probed_has_an_empty_report() {
    let (dir, logs) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (endpoint, json) = (server().to_string(), dir.path().join("report.json"));
    let mut child = program(env!("CARGO_BIN_EXE_beach-loadgen"))
        .args([
            "--target",
            "redis",
            "--overwrite",
            "--endpoints",
            &endpoint,
            "--workload",
            "put",
            "--quiet",
        ])
        // If the signal is late, it arrives during the warm-up, which has no results either.
        .args(["--clients", "2", "--warmup", "1h", "--json", json.to_str().unwrap(), "--probe"])
        .arg(logs.path())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    // The report file is created just before that, and just after the signal handlers are
    // installed.
    wait_until("the report file", || {
        assert_eq!(child.try_wait().unwrap(), None, "it ended before it was interrupted");
        std::fs::read_dir(dir.path()).unwrap().next().is_some()
    });
    testkit::signal(&child, signal_hook::consts::SIGINT);
    assert_eq!(child.wait().unwrap().code(), Some(1));
    let report: Value = serde_json::from_str(&std::fs::read_to_string(json).unwrap()).unwrap();
    assert_eq!((&report["ended_early"], &report["valid"]), (&"interrupted".into(), &false.into()));
    assert_eq!(report["ops"], serde_json::json!({}));
}

#[test]
fn the_files_of_a_run_are_written_also_when_nobody_reads_what_it_prints() {
    let dir = tempfile::tempdir().unwrap();
    let files = ["report.json", "report.html", "run.hlog"].map(|name| dir.path().join(name));
    let [json, html, hlog] = files.each_ref().map(|path| path.to_str().unwrap());
    let endpoint = slow_server(Duration::from_millis(1), Arc::default()).to_string();
    let mut child = program(env!("CARGO_BIN_EXE_beach-loadgen"))
        .args([
            "--target",
            "redis",
            "--overwrite",
            "--endpoints",
            &endpoint,
            "--workload",
            "put",
            "--no-probe",
        ])
        .args(["--clients", "2", "--warmup", "0s", "--duration", "1200ms"])
        .args(["--json", json, "--html", html, "--hlog", hlog])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // The first progress line is printed after a second.
    drop((child.stdout.take(), child.stderr.take()));
    let status = child.wait().unwrap();
    assert!(status.code().is_some_and(|code| code <= 1), "valid or not, but no panic: {status}");
    assert!(files.iter().all(|file| file.exists()), "{files:?}");
}

#[test]
fn a_run_tells_each_second_how_it_goes() {
    // The preload takes at least 1.2 s, and so does the run.
    let endpoint = slow_server(Duration::from_millis(1), Arc::default()).to_string();
    let output = program(env!("CARGO_BIN_EXE_beach-loadgen"))
        .args([
            "--target",
            "redis",
            "--overwrite",
            "--endpoints",
            &endpoint,
            "--workload",
            "put",
            "--no-probe",
        ])
        .args(["--clients", "1", "--preload", "--keys", "1200"])
        .args(["--warmup", "0s", "--duration", "1200ms"])
        .output()
        .unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    let mut lines = text.lines().filter(|line| line.contains(" op/s   p50 "));
    let preload = lines.next().unwrap_or_else(|| panic!("nothing was told: {text}"));
    assert!(preload.starts_with("preload ") && preload.contains(" of 1200 keys "), "{text}");
    let run = lines.next_back().unwrap_or_else(|| panic!("nothing of the run: {text}"));
    let (second, _) = run.split_once(" s ").unwrap();
    assert!(second.trim().parse::<u32>().unwrap() >= 1, "{text}");
}

#[test]
fn an_open_loop_that_the_server_cannot_keep_is_printed_as_invalid_and_exits_1() {
    // One request at a time with 2 ms each cannot reach 1000 requests per second on any machine.
    let endpoint = slow_server(Duration::from_millis(2), Arc::default()).to_string();
    let output = program(env!("CARGO_BIN_EXE_beach-loadgen"))
        .args([
            "--target",
            "redis",
            "--overwrite",
            "--endpoints",
            &endpoint,
            "--workload",
            "put",
            "--no-probe",
        ])
        .args(["--clients", "1", "--rate", "1000", "--warmup", "0s", "--duration", "300ms"])
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.contains("\nINVALID: fell behind the schedule of 1000 op/s"), "{text}");
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn a_sweep_ends_where_the_server_does_and_reports_the_knee() {
    let dir = tempfile::tempdir().unwrap();
    let (html, json) = (dir.path().join("run.html"), dir.path().join("report.json"));
    // A stall of the machine may end a sweep early.
    let fell_behind = |report: &Value| {
        let last = report["sweep"]["steps"].as_array().and_then(|steps| steps.last()).unwrap();
        last["reasons"][0].as_str().is_some_and(|reason| reason.starts_with("fell behind"))
    };
    let mut sweeps = (0..10).map(|_| sweep(&html, &json));
    let report = sweeps.find(fell_behind).expect("one that the server ended");
    let steps = report["sweep"]["steps"].as_array().unwrap();
    let (last, kept) = steps.split_last().unwrap();
    // One request at a time with 2 ms each cannot reach 600 requests per second on any machine.
    assert!(kept.len() < 6 && last["valid"] == false, "{report}");
    for (at, step) in steps.iter().enumerate() {
        assert_eq!(step["rate"].as_f64(), Some((at + 1) as f64 * 100.0));
        assert_eq!(step["valid"], at < kept.len());
    }
    let power = |step: &&Value| {
        step["throughput_ops_s"].as_f64().unwrap() / step["latency"]["p99_us"].as_f64().unwrap()
    };
    let knee = kept.iter().max_by(|a, b| power(a).total_cmp(&power(b)));
    assert_eq!(
        report["sweep"]["knee_ops_s"],
        knee.map_or(Value::Null, |step| step["rate"].clone())
    );
    assert_eq!(report["rate"], knee.unwrap_or(last)["rate"], "the report is about the run there");
    // Three percentiles for each sustained rate.
    assert!(check_page(&html, &json) >= 3 * kept.len());
}

/// Runs a sweep against a server that takes 2 ms for each request, and writes these files. Returns
/// the report.
fn sweep(html: &Path, json: &Path) -> Value {
    let endpoint = slow_server(Duration::from_millis(2), Arc::default()).to_string();
    let output = program(env!("CARGO_BIN_EXE_beach-loadgen"))
        .args([
            "--target",
            "redis",
            "--overwrite",
            "--endpoints",
            &endpoint,
            "--workload",
            "put",
            "--no-probe",
        ])
        .args(["--sweep", "--rate", "1000", "--clients", "1", "--warmup", "0s", "--quiet"])
        .args(["--duration", "150ms", "--json", json.to_str().unwrap(), "--html"])
        .arg(html)
        .output()
        .unwrap();
    let text = std::fs::read_to_string(json);
    let text = text.unwrap_or_else(|e| panic!("{e}: {}", String::from_utf8_lossy(&output.stderr)));
    serde_json::from_str(&text).unwrap()
}

#[test]
fn keys_of_others_are_not_overwritten_in_redis() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let server = thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        stream.write_all(b"$4\r\nmine\r\n").unwrap();
        let mut requests = String::new();
        stream.read_to_string(&mut requests).unwrap();
        // The driver connects, too.
        (requests, listener)
    });
    let mut args = vec!["--target", "redis", "--endpoints", &endpoint, "--workload", "put"];
    args.extend(["--keys", "1", "--clients", "1", "--no-probe"]);
    let output = loadgen(&args);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains("--key-prefix"), "{said}");
    let (requests, _) = server.join().unwrap();
    assert!(requests.contains("GET") && !requests.contains("SET"), "{requests}");
}

#[test]
fn endpoint_may_be_a_url() {
    let url = format!("http://{}/", server());
    let output = program(env!("CARGO_BIN_EXE_beach-loadgen"))
        .args([
            "--target",
            "redis",
            "--overwrite",
            "--endpoints",
            &url,
            "--workload",
            "put",
            "--no-probe",
        ])
        .args(["--clients", "1", "--warmup", "0s", "--duration", "150ms"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn wrong_usage_is_told_as_such_before_anything_begins() {
    for (args, said) in [
        (&["--endpoints", "nonsense"][..], "--endpoints nonsense: the port is missing"),
        (&["--endpoints", "a:1,b"], "--endpoints b: the port is missing"),
        (&["--check", "--value-size", "8B"], "--check requires values of at least 16 bytes"),
        (&["--workload", "scan", "--scan-length", "10000", "--value-size", "1000"], "a scan of"),
        (&["--target", "etcd", "--spin"], "--target etcd has no --spin"),
        (
            &["--target", "etcd", "--user", "me", "--token-file", "mine"],
            "etcd does not support a login",
        ),
        (
            &["--target", "redis", "--user", "me", "--token-file", "mine"],
            "redis does not support a login",
        ),
    ] {
        let output = loadgen(args);
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && text.contains(said), "{args:?}: {text}");
    }
}

/// `beach-bench` refuses invalid sizes before the run, with exit code 2.
#[test]
fn sizes_that_cannot_be_are_wrong_usage_of_beach_bench() {
    for (args, said) in [
        (&["--key-size", "4"][..], "--key-size 4 is not between"),
        (&["probe", "--value-size", "9MiB"], "is over the limit"),
    ] {
        let output = program(env!("CARGO_BIN_EXE_beach-bench")).args(args).output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && text.contains(said), "{args:?}: {text}");
    }
}

#[test]
fn help_fits_the_terminal() {
    testkit::help::check(env!("CARGO_BIN_EXE_beach-loadgen"));
    testkit::help::check(env!("CARGO_BIN_EXE_beach-bench"));
}

#[test]
fn every_program_has_man_pages_and_completions() {
    testkit::pages::check(env!("CARGO_BIN_EXE_beach-loadgen"), &["beach-loadgen"]);
    testkit::pages::check(env!("CARGO_BIN_EXE_beach-bench"), &["beach-bench"]);
}

/// Tier: CI
#[test]
fn only_a_terminal_gets_the_summary() {
    let endpoint = server().to_string();
    let mut args = vec!["--target", "redis", "--overwrite", "--endpoints", &endpoint, "--no-probe"];
    args.extend(["--clients", "1", "--warmup", "0s", "--duration", "1100ms"]);
    let on_terminal = |more: &[&str]| {
        let mut python = program("python3");
        python.args(["-c", "import pty, sys; pty.spawn(sys.argv[1:])"]);
        python.arg(env!("CARGO_BIN_EXE_beach-loadgen")).args(&args).args(more);
        String::from_utf8(python.output().unwrap().stdout).unwrap()
    };

    let summary = on_terminal(&[]);
    assert!(summary.lines().count() <= 10 && summary.contains('■'), "{summary}");
    assert!(summary.contains("\rredis, workload a"), "the progress is erased: {summary:?}");
    for full in [on_terminal(&["--full"]), String::from_utf8(loadgen(&args).stdout).unwrap()] {
        assert!(full.contains("\nthroughput ") && !full.contains('■'), "{full}");
    }
}

/// Tier: CI
#[test]
fn ignored_endpoints_variable_causes_a_warning() {
    let warns = |variable: &str, args: &[&str]| {
        // The unusable output file ends the run before it connects to the default port.
        let mut command = program(env!("CARGO_BIN_EXE_beach-loadgen"));
        command.env("BEACHCTL_ENDPOINTS", variable).args(["--quiet", "--json", "/"]).args(args);
        let stderr = String::from_utf8(command.output().unwrap().stderr).unwrap();
        assert!(stderr.contains("writing /"), "{stderr}");
        stderr.contains("uses 127.0.0.1:7400, although BEACHCTL_ENDPOINTS names")
    };
    assert!(warns("127.0.0.1:7410", &[]));
    assert!(!warns("127.0.0.1:7410", &["--endpoints", "127.0.0.1:7420"]));
    assert!(!warns("127.0.0.1:7410, http://localhost:7400", &[]));
    assert!(!warns("", &[]));
}
