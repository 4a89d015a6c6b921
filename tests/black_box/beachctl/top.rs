//! `top` on a terminal that util-linux's `script` makes.

use super::Beachd;
use std::io::{Read, Write};
use std::process::{Command, Stdio};
use testkit::{Ability, skip};

/// Types this when the first picture is there. What was shown, with the exit code at the end;
/// `None` where there is no `script`.
fn top(daemon: &Beachd, typed: &[u8]) -> Option<String> {
    let at = |name: &str| daemon.scratch().join(name);
    let (before, after) = (at("before"), at("after"));
    let command = format!(
        "trap : INT; stty -a > {}; {} --timeout 20s --endpoints {} top --interval 50ms; echo code=$?; stty -a > {}",
        before.display(),
        testkit::beachctl_program().display(),
        daemon.listen,
        after.display()
    );
    let mut script = Command::new("script");
    script.args(["-q", "-c", &command, "/dev/null"]).env("TERM", "xterm");
    let mut child = match script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn() {
        Ok(child) => child,
        Err(e) => {
            skip(Ability::Package("bsdutils"), e);
            return None;
        }
    };
    let mut stdout = child.stdout.take().expect("piped");
    let (mut shown, mut piece) = (Vec::new(), [0; 4096]);
    let mut stdin = child.stdin.take().expect("piped");
    let mut is_typed = false;
    loop {
        let n = stdout.read(&mut piece).expect("it is ours");
        if n == 0 {
            break;
        }
        shown.extend_from_slice(&piece[..n]);
        if !is_typed && shown.windows(5).any(|window| window == b"STALL") {
            stdin.write_all(typed).expect("script reads");
            is_typed = true;
        }
    }
    drop(stdin);
    child.wait().expect("it ends");
    let settings = |path| std::fs::read_to_string(path).expect("stty was run");
    assert_eq!(settings(before), settings(after), "the terminal's settings");
    Some(String::from_utf8_lossy(&shown).into_owned())
}

/// `top` restores the screen after `q` and after ctrl-C.
#[test]
fn top_restores_the_screen() {
    let daemon = Beachd::start();
    for (typed, code) in [(&b"xq"[..], "code=0"), (b"\x03", "code=130")] {
        let Some(shown) = top(&daemon, typed) else { return };
        assert!(shown.contains("\x1b[?1049h"), "{shown:?}");
        let (_, end) = shown.rsplit_once("\x1b[?1049l").expect("the first screen is back");
        assert!(end.contains(code), "{end:?}");
    }
}
