//! The prompt on a terminal, and a script of commands on standard input.

use super::{Beachd, on_terminal, write};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Stdio};

const PROMPT: &str = "beachdb> ";
const UP: &str = "\x1b[A";

/// A prompt on a terminal, whose history is in the scratch directory of the daemon.
struct Dialog(Child);

impl Dialog {
    /// `None` where there is no `script`.
    fn open(daemon: &Beachd) -> Option<Self> {
        let beachctl = testkit::beachctl_program().display();
        let command = format!("exec {beachctl} --timeout 20s --endpoints {}", daemon.listen);
        testkit::program("script").arg("--version").output().ok()?;
        let mut script = testkit::program("timeout");
        script.args(["120", "script", "-q", "-e", "-c", &command, "/dev/null"]);
        script.env("TERM", "xterm").env_remove("XDG_STATE_HOME").env("HOME", daemon.scratch());
        let mut dialog = Self(script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().ok()?);
        dialog.press("", &[PROMPT]);
        Some(dialog)
    }

    /// Types the keys, and reads until each of these texts has appeared, in this order.
    #[track_caller]
    fn press(&mut self, keys: &str, expected: &[&str]) {
        self.0.stdin.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
        let mut shown = Vec::new();
        for text in expected {
            while !shown.ends_with(text.as_bytes()) {
                let mut byte = [0];
                let read = self.0.stdout.as_mut().unwrap().read(&mut byte).unwrap();
                assert_eq!(read, 1, "no {text:?} in {:?}", String::from_utf8_lossy(&shown));
                shown.extend(byte);
            }
        }
    }

    fn quit(mut self) {
        self.press("quit\r", &[]);
        assert!(self.0.wait().unwrap().success());
    }
}

#[test]
fn ctrl_c_ends_only_the_command() {
    let daemon = Beachd::start();
    daemon.ctl(&["put", "tide", "high"]).ok();
    let renew =
        format!("lease renew {} --keep-alive", daemon.ctl(&["lease", "grant", "10m"]).ok().trim());
    let Some(mut dialog) = Dialog::open(&daemon) else { return };
    for (command, running) in [
        ("watch tide", "watching from"),
        ("top --interval 50ms", "STALL"),
        ("elect mayor --listen", "none"),
        ("lock pier", "OK fence="),
        (&renew, "lease="),
    ] {
        dialog.press(&format!("{command}\r"), &[running]);
        dialog.press("\x03", &[PROMPT]);
        dialog.press("get tide\r", &["high", PROMPT]);
    }
    assert_eq!(daemon.ctl(&["keys"]).ok(), "tide\n", "the lock is released");
    dialog.press(&UP.repeat(2), &["--keep-alive"]);
    dialog.press("\r", &["lease="]);
    dialog.press("\x03", &["may have been applied", PROMPT]);
    dialog.quit();
}

/// The keys with which a terminal pastes these lines and enters them.
fn paste(lines: &str) -> String {
    format!("\x1b[200~{lines}\x1b[201~\r")
}

#[test]
fn ctrl_c_skips_the_rest_of_a_paste() {
    let daemon = Beachd::start();
    daemon.ctl(&["put", "keep/a", "1"]).ok();
    let Some(mut dialog) = Dialog::open(&daemon) else { return };
    for (command, running) in [("watch tide", "watching from"), ("lock pier", "OK fence=")] {
        dialog.press(&paste(&format!("{command}\ndel --prefix keep/\n\nput b 2")), &[running]);
        dialog.press("\x03", &["skipped: 2", PROMPT]);
    }
    dialog.quit();
    assert_eq!(daemon.ctl(&["keys"]).ok(), "keep/a\n");
}

#[test]
fn history_is_saved_without_secrets() {
    let daemon = Beachd::start();
    let token = daemon.ctl(&["user", "add", "ada"]).ok();
    let Some(mut dialog) = Dialog::open(&daemon) else { return };
    dialog.press(&paste("put tide high\n put db/pw sesame"), &["OK seq=", "OK seq=", PROMPT]);
    dialog.press("del ebb\r", &["OK seq=", PROMPT]);
    for secret in ["del db/Password", " del k", &format!("del {}", token.trim())] {
        dialog.press(&format!("{secret}\r"), &["OK seq=", PROMPT]);
    }
    dialog.press("auth ada sesame\r", &["unrecognized", PROMPT]);
    dialog.press("frame encode AUTH ada sesame\r", &["\n", PROMPT]);
    dialog.quit();
    let file = daemon.scratch().join(".local/state/beachctl/history");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "#V2\ndel ebb\n");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);

    daemon.ctl(&["put", "ebb", "low"]).ok();
    let mut dialog = Dialog::open(&daemon).unwrap();
    dialog.press(&format!("{UP}\r"), &["OK seq=", PROMPT]);
    dialog.quit();
    assert_eq!(daemon.ctl(&["get", "ebb"]).code, Some(1));
}

#[test]
fn prompt_runs_the_same_commands_and_outlives_failures() {
    let daemon = Beachd::start();
    let lines = "put \"a key\" \"v\\x31\"\nget \"a key\"\nget nope\nget \"open\nbogus\nscan\n\
        put beach 'fine sand'\nget beach\nput dir 'C:\\temp' --raw\nget dir\nquit\n";
    let Some(shown) = on_terminal(&daemon, "", "dumb", lines) else { return };
    for expected in [
        "OK seq=",
        "> v1\n",
        "key nope not found",
        "not closed",
        "unrecognized",
        "a key\tv1\n",
        "> fine sand\n",
        "> C:\\temp\n",
    ] {
        assert!(shown.contains(expected), "no {expected:?} in:\n{shown}");
    }
}

#[test]
fn prompt_completes_with_tab() {
    let daemon = Beachd::start();
    daemon.ctl_with(&["batch", "-"], b"put a 1\nput b 2\nput c 3\n").ok();
    let lines = "pi\t\nscan --cou\t\nquit\n";
    let Some(shown) = on_terminal(&daemon, "", "xterm", lines) else { return };
    assert!(shown.contains("PONG from ") && shown.contains("\n3\n"), "{shown:?}");
}

#[test]
fn script_runs_up_to_the_first_failure() {
    let daemon = Beachd::start();
    let run = |script: &str| daemon.ctl_with(&[], script.as_bytes());
    let ran = run("# a comment\n\nPUT beach 'fine sand'\nset b \"\\x31\"\nls\nget beach\n");
    let printed = ran.ok();
    assert!(printed.ends_with("b\nbeach\nfine sand\n"), "{printed}");

    let failed = run("del b\nput b 2 --if-exists\nput c 3\n");
    assert_eq!(failed.code, Some(1), "{failed:?}");
    assert!(failed.stderr.contains("stdin line 2: failed; the lines after it were not run"));
    let unknown = run("putt b 2\nput c 3\n");
    assert_eq!(unknown.code, Some(2), "{unknown:?}");
    assert!(unknown.stderr.starts_with("beachctl: stdin line 1: unrecognized subcommand 'putt'; "));
    assert_eq!(unknown.stderr.lines().count(), 1, "{unknown:?}");
    let itself = run("put b --file -\nput c 3\n");
    assert!(itself.code == Some(2) && itself.stderr.contains("name a file"), "{itself:?}");
    assert_eq!(daemon.ctl(&["keys"]).ok(), "beach\n", "nothing after a failure was run");

    let printed = run("get beach --json\nget beach\nbeachctl put beach wet --explain\n").ok();
    let lines: Vec<&str> = printed.lines().collect();
    assert!(lines[0].starts_with('{') && lines[1] == "fine sand", "{printed}");
    daemon.ctl(&["put", "beach", "fine sand"]).ok();

    // A key that is not there is an answer.
    let missing = run("get nothing\nget beach\nquit\nput c 3\n");
    assert_eq!((missing.code, missing.stdout.as_str()), (Some(1), "fine sand\n"), "{missing:?}");
    assert_eq!(daemon.ctl(&["keys"]).ok(), "beach\n", "nothing after quit was run");
    assert_eq!(run("# nothing\n").code, Some(2));
}

/// A script fails if the reader of its output ends before the last command.
#[test]
fn script_whose_reader_has_ended() {
    let daemon = Beachd::start();
    let run = |script: &str| {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut child = testkit::program(testkit::beachctl_program())
            .args(["--endpoints", &daemon.listen, "--timeout", "20s"])
            .stdin(Stdio::piped())
            .stdout(writer)
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(script.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    assert_eq!(run("put a 1\n# the end\nquit\n"), (Some(0), String::new()));
    let (code, said) = run("put b 2\nput c 3\n");
    assert!(code == Some(1) && said.contains("stdin line 2: the reader"), "{code:?}: {said}");
    assert_eq!(daemon.ctl(&["keys"]).ok(), "a\nb\n");
}

#[test]
fn script_answers_each_command_at_once() {
    let daemon = Beachd::start();
    let file = write(&daemon.scratch().join("value"), "no line end");
    let mut child = testkit::program(testkit::beachctl_program())
        .args(["--endpoints", &daemon.listen, "--timeout", "20s"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let mut answers = BufReader::new(child.stdout.take().unwrap()).lines();
    daemon.ctl(&["put", "a", "1"]).ok();
    for (command, answer) in [
        ("ls\n".to_owned(), "a"),
        (format!("put k --file {file}\n"), "OK seq="),
        ("get k\n".to_owned(), "no line end"),
    ] {
        stdin.write_all(command.as_bytes()).unwrap();
        // The input is still open.
        assert!(answers.next().unwrap().unwrap().starts_with(answer), "{command}");
    }
    drop(stdin);
    assert!(child.wait().unwrap().success());
}
