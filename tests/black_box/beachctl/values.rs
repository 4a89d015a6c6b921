//! Values as `beachctl` shows and takes them: JSON, raw text, binary on a terminal.

use super::{Beachd, Ran, json_lines, on_terminal};
use beachdb::client::{Client, ClientOptions};
use beachdb_base::access::AccessChange;
use serde_json::Value;
use std::io::{BufRead, BufReader};

#[test]
#[ignore = "long"]
fn json_has_the_exact_text_and_bytes() {
    let daemon = Beachd::start();
    for value in ["plain", "two\nlines", "C:\\temp", "Köln"] {
        daemon.ctl_with(&["put", "ö", "--file", "-"], value.as_bytes()).ok();
        for args in [&["get", "ö"][..], &["mget", "ö"], &["scan"], &["get", "--prefix", "ö"]] {
            let document = &json_lines(daemon.ctl(&[&["--json"], args].concat()))[0];
            assert_eq!(document["text"], value, "{args:?}: {document}");
            let keys = (&document["key"], &document["key_text"]);
            assert_eq!(keys, (&"\\xc3\\xb6".into(), &"ö".into()), "{args:?}");
        }
    }
    let document = &json_lines(daemon.ctl(&["--json", "get", "ö"]))[0];
    let values = (&document["value"], &document["base64"]);
    assert_eq!(values, (&"K\\xc3\\xb6ln".into(), &"S8O2bG4=".into()));
    daemon.ctl(&["put", "--escapes", "b", "\\xff\\x00"]).ok();
    let document = &json_lines(daemon.ctl(&["--json", "get", "b"]))[0];
    assert_eq!((&document["base64"], document.get("text")), (&"/wA=".into(), None), "{document}");
    let missing = daemon.ctl(&["--json", "mget", "x"]);
    assert_eq!(missing.code, Some(1));
    let document = &json_lines(Ran { code: Some(0), ..missing })[0];
    assert_eq!((&document["key_text"], document.get("base64")), (&"x".into(), None), "{document}");
}

#[test]
fn monitored_keys_have_their_exact_text() {
    let daemon = Beachd::start();
    let watch = ["--json", "--timeout", "30s", "monitor", "--keys", "--requests", "get"];
    let mut child = daemon.ctl_spawn(&[&watch[..], &["--count", "1"]].concat());
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    std::thread::scope(|scope| {
        let first = scope.spawn(move || lines.next().unwrap().unwrap());
        while !first.is_finished() {
            daemon.ctl(&["get", "a ö"]);
        }
        let request: Value = serde_json::from_str(&first.join().unwrap()).unwrap();
        let keys = (&request["key"], &request["key_text"]);
        assert_eq!(keys, (&"\"a \\xc3\\xb6\"".into(), &"a ö".into()), "{request}");
    });
    assert!(child.wait().unwrap().success());
}

#[test]
fn raw_keys_and_values_are_exactly_as_typed() {
    let daemon = Beachd::start();
    let (key, value) = ("C:\\temp\\x", "{\"a\":\"b\\n\\u00e9\"}");
    daemon.ctl(&["put", "--raw", key, value]).ok();
    assert_eq!(daemon.ctl(&["get", "--raw", key]).ok(), format!("{value}\n"));
    assert_eq!(daemon.ctl(&["get", "--escapes", "C:\\\\temp\\\\x"]).ok(), format!("{value}\n"));
    assert_eq!(daemon.ctl(&["mget", "--raw", key]).ok().lines().count(), 1);
    assert_eq!(daemon.ctl(&["scan", "--raw", "--prefix", "C:\\t", "--count"]).ok(), "1\n");
    let bad = daemon.ctl(&["put", "C:\\dir", "v"]);
    assert!(bad.code == Some(2) && bad.stderr.contains("--raw"), "{bad:?}");
    daemon.ctl(&["del", "--raw", key]).ok();
    assert_eq!(daemon.ctl(&["scan"]).ok(), "");
}

#[test]
fn binary_values_on_a_terminal_have_escapes() {
    let daemon = Beachd::start();
    let bytes = "a\u{1b}[31mred\u{7}";
    daemon.ctl_with(&["put", "bin", "--file", "-"], bytes.as_bytes()).ok();
    daemon.ctl_with(&["put", "text", "--file", "-"], "Köln\n\\o/".as_bytes()).ok();
    // Into a pipe they are exact.
    assert_eq!(daemon.ctl(&["get", "bin"]).ok(), format!("{bytes}\n"));
    let Some(shown) = on_terminal(&daemon, "get bin", "xterm", "") else { return };
    assert!(shown.starts_with("a\\x1b[31mred\\x07\n") && !shown.contains('\u{1b}'), "{shown:?}");
    assert!(shown.contains("use --file to get its bytes"), "{shown:?}");
    assert_eq!(on_terminal(&daemon, "get text", "xterm", "").unwrap(), "Köln\n\\o/\n");
}

#[test]
#[ignore = "long"]
fn prefixes_are_read_counted_and_deleted() {
    let daemon = Beachd::start();
    let puts = "put user/1 a\nput user/2 b\nput user/2/x c\nput v 1\n";
    daemon.ctl_with(&["batch", "-"], puts.as_bytes()).ok();
    let users = "user/1\ta\nuser/2\tb\nuser/2/x\tc\n";
    assert_eq!(daemon.ctl(&["get", "--prefix", "user/"]).ok(), users);
    assert_eq!(daemon.ctl(&["get", "user/", "--prefix"]).ok(), users);
    assert_eq!(daemon.ctl(&["get", "--prefix", "w"]).code, Some(1));
    assert_eq!(daemon.ctl(&["get", "user/1", "--prefix", "user/"]).code, Some(2));
    assert_eq!(daemon.ctl(&["scan", "--count"]).ok(), "4\n");
    assert_eq!(daemon.ctl(&["scan", "--prefix", "user/2", "--count"]).ok(), "2\n");
    let document = &json_lines(daemon.ctl(&["--json", "scan", "--count"]))[0];
    assert_eq!(document["count"], 4, "{document}");
    for keys in [&["keys", "user/"][..], &["ls", "user/"], &["keys", "--prefix", "user/"]] {
        assert_eq!(daemon.ctl(keys).ok(), "user/1\nuser/2\nuser/2/x\n");
    }
    let pattern = daemon.ctl(&["keys", "user/*"]);
    assert!(pattern.stderr.contains("no wildcards"), "{pattern:?}");

    let deleted = daemon.ctl(&["del", "--prefix", "user/2"]).ok();
    assert!(deleted.starts_with("OK seq=") && deleted.ends_with("deleted keys: 2\n"), "{deleted}");
    let document = &json_lines(daemon.ctl(&["--json", "rm", "user/", "--prefix"]))[0];
    assert_eq!((&document["deleted"], &document["ops"]), (&1.into(), &1.into()), "{document}");
    for refused in [
        &["del", "--prefix", ""][..],
        &["del", "--prefix"],
        &["del", "v", "--prefix", "v"],
        &["del", "--prefix", "v", "--if-exists"],
    ] {
        assert_eq!(daemon.ctl(refused).code, Some(2), "{refused:?}");
    }
    assert_eq!(daemon.ctl(&["scan"]).ok(), "v\t1\n");
}

#[test]
fn range_without_keys_is_explained() {
    let daemon = Beachd::start();
    daemon.ctl(&["set", "m", "1"]).ok();
    let ran = daemon.ctl(&["scan", "z", "a"]);
    assert!(ran.code == Some(2) && ran.stderr.contains("END is less than START"), "{ran:?}");
    let ran = daemon.ctl(&["scan", "m", "m"]);
    assert!(ran.code == Some(0) && ran.stderr.contains("START and END are equal"), "{ran:?}");
    daemon.ctl(&["delete", "m"]).ok();
}

#[test]
fn terminal_shows_letters_as_text() {
    let daemon = Beachd::start();
    daemon.ctl(&["put", "Zürich", "東京\u{202e}\u{1b}", "--ttl", "10m"]).ok();
    let value = r"東京\xe2\x80\xae\x1b";
    let leases = json_lines(daemon.ctl(&["--json", "lease", "list"]));
    let lease = format!("lease show {}", leases[0]["lease"]);
    daemon.ctl(&["user", "add", "ada", "--read", "Zürich"]).ok();

    // beachctl refuses to create such a name, but other clients can.
    let mut eve = crate::users::user("eve", false, Default::default());
    if let AccessChange::Add(user) = &mut eve {
        user.name.push('\u{202e}');
    }
    let options = ClientOptions::new([daemon.listen.clone()]);
    Client::with_options(options).unwrap().change_users(&eve).unwrap();
    daemon.ctl(&["put", "a\u{202e}", "1"]).ok();
    assert!(daemon.ctl(&["--json", "user", "list"]).ok().contains("eve\u{202e}"));
    let entry = format!("Zürich\t{value}");
    for (command, expected) in [
        ("scan", &*entry),
        ("get --prefix Z", &entry),
        ("mget Zürich", &entry),
        ("history Zürich", &entry),
        ("watch Zürich --all --count 1", &entry),
        ("get Zürich", value),
        ("keys", "Zürich\n"),
        (&lease, "Zürich\n"),
        ("user list", "read \"Zürich\""),
        ("user list", r"eve\u{202e}"),
        ("--json usage", r"a\u202e"),
        ("--json scan", r"東京\u202e\u001b"),
    ] {
        let Some(shown) = on_terminal(&daemon, command, "xterm", "") else { return };
        assert!(shown.contains(expected), "{command}: {shown:?}");
        assert!(!shown.contains(['\u{202e}', '\u{1b}']), "{command}: {shown:?}");
    }
    daemon.ctl(&["del", "a\u{202e}"]).ok();
    let piped = "Z\\xc3\\xbcrich\t\\xe6\\x9d\\xb1\\xe4\\xba\\xac\\xe2\\x80\\xae\\x1b\n";
    assert_eq!(daemon.ctl(&["scan"]).ok(), piped);
}
