//! A run does not overwrite foreign keys on the server, and deletes its own keys with `--clean-up`.

use super::server::{Lie, Store, server};
use bytes::Bytes;
use std::net::SocketAddr;
use std::process::Output;
use std::sync::{Arc, Mutex};
use testkit::program;

/// A short run on 20 keys, whose results do not matter.
fn run(endpoint: SocketAddr, more: &[&str]) -> (Option<i32>, String) {
    let mut loadgen = program(env!("CARGO_BIN_EXE_beach-loadgen"));
    loadgen.args(["--endpoints", &endpoint.to_string(), "--no-probe", "--quiet", "--clients", "1"]);
    loadgen.args(["--workload", "put", "--preload", "--keys", "20", "--key-size", "10"]);
    loadgen.args(["--warmup", "0s", "--duration", "50ms"]).args(more);
    let Output { status, stderr, .. } = loadgen.output().unwrap();
    (status.code(), String::from_utf8(stderr).unwrap())
}

/// A run overwrites the keys of other programs only with `--overwrite`. It recognizes its own keys
/// by their values.
#[test]
fn keys_of_others_are_not_overwritten() {
    let store = Arc::new(Mutex::new(Store::with(b"key:000007", (5, Bytes::from_static(b"old")))));
    let endpoint = server(Arc::clone(&store), Lie::Nothing);
    let keys = || store.lock().unwrap().keys();
    let (code, said) = run(endpoint, &[]);
    assert_eq!(code, Some(1), "{said}");
    for part in ["such as key:000007", "nothing was written", "--key-prefix", "--overwrite"] {
        assert!(said.contains(part), "{part}: {said}");
    }
    assert_eq!(keys(), ["key:000007"]);

    let (_, said) = run(endpoint, &["--key-prefix", "me:"]);
    assert!(said.contains("in use: it has keys such as key:000007"), "{said}");
    assert_eq!(keys().len(), 21);
    // The keys of its earlier run cause no further message, and are deleted together with those of
    // this run.
    let (_, said) = run(endpoint, &["--key-prefix", "me:", "--clean-up"]);
    assert_eq!(said, "clean-up: 20 keys deleted\n");
    assert_eq!(keys(), ["key:000007"]);

    let (_, said) = run(endpoint, &["--overwrite"]);
    assert!(said.is_empty() && keys().len() == 20, "{said}");
}

#[test]
fn own_database_is_no_news() {
    let store = Arc::new(Mutex::new(Store::default()));
    let endpoint = server(Arc::clone(&store), Lie::Nothing);
    for more in [&[][..], &[], &["--check"], &["--value-size", "5"], &[]] {
        assert_eq!(run(endpoint, more).1, "", "{more:?}");
    }
    assert_eq!(store.lock().unwrap().keys().len(), 20);
}
