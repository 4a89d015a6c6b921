//! The terminal while a command draws on all of it, as `top` does. However the command ends, the
//! terminal is as it was before.
//!
//! ```text
//!  enter ──▶ the other screen, no cursor, keys without Enter ──┬─ drop ───────────────┐
//!                                                              ├─ SIGINT, SIGTERM, …  ├─▶ restore
//!                                                              └─ panic (may abort)   ┘
//! ```

use super::{handlers, system};
use nix::poll::PollFlags;
use nix::sys::signal::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SigHandler, Signal};
use nix::sys::termios::{SetArg, tcgetattr, tcsetattr};
use nix::{libc, unistd};
use std::io::{self, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Signals that end the program.
const SIGNALS: [Signal; 4] = [SIGINT, SIGTERM, SIGHUP, SIGQUIT];
/// The other screen, cleared, without a cursor.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[2J\x1b[1;1H";
/// Long lines wrap, the cursor is back, and so is the first screen.
const LEAVE: &[u8] = b"\x1b[?7h\x1b[?25h\x1b[?1049l";

/// Whether there is something to restore.
static IS_ENTERED: AtomicBool = AtomicBool::new(false);
/// How the terminal read its keys before; nothing if stdin is no terminal.
static KEYS: OnceLock<Option<libc::termios>> = OnceLock::new();

/// The terminal's alternate screen. Dropping this value restores the terminal. Only one value
/// exists at a time.
#[derive(Debug)]
pub struct Screen(());

impl Screen {
    /// Takes the terminal. May be called once in a process.
    #[allow(clippy::disallowed_methods, reason = "a panic must leave a terminal that can be used")]
    pub fn enter() -> io::Result<Self> {
        // The first use of stdin or stdout allocates a buffer, so it must precede the handlers.
        let keys = KEYS.get_or_init(|| tcgetattr(io::stdin()).ok().map(Into::into));
        let mut out = io::stdout().lock();

        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            // First, so that the message is on the screen that stays.
            restore();
            before(panic);
        }));
        for signal in SIGNALS {
            handlers::set(signal, SigHandler::Handler(on_signal));
        }

        IS_ENTERED.store(true, Ordering::SeqCst);
        if let Some(keys) = keys {
            let mut one_by_one = *keys;
            one_by_one.c_lflag &= !(libc::ICANON | libc::ECHO);
            // A stop would leave the shell with this screen.
            one_by_one.c_cc[libc::VSUSP] = 0;
            tcsetattr(io::stdin(), SetArg::TCSANOW, &one_by_one.into()).ok();
        }
        out.write_all(ENTER.as_bytes()).and_then(|()| out.flush()).map(|()| Self(()))
    }

    /// Waits so long, or until the user types `q`. Whether that was typed.
    #[allow(clippy::disallowed_methods, reason = "a tool times itself and sleeps")]
    pub fn wait(&self, time: Duration) -> bool {
        let begun = Instant::now();
        let mut reads = KEYS.get().is_some_and(Option::is_some);
        loop {
            let left = time.saturating_sub(begun.elapsed());
            if left.is_zero() {
                return false;
            }
            if !reads {
                std::thread::sleep(left);
                continue;
            }

            if !system::poll(io::stdin(), PollFlags::POLLIN, left).is_empty() {
                let mut key = [0];
                // The terminal may be gone.
                reads = unistd::read(io::stdin(), &mut key) == Ok(1);
                if matches!(key, [b'q' | b'Q']) {
                    return true;
                }
            }
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        restore();
    }
}

/// Gives the terminal back, once. Safe in a signal handler.
fn restore() {
    if !IS_ENTERED.swap(false, Ordering::SeqCst) {
        return;
    }

    if let Some(&Some(keys)) = KEYS.get() {
        tcsetattr(io::stdin(), SetArg::TCSANOW, &keys.into()).ok();
    }
    unistd::write(io::stdout(), LEAVE).ok();
}

extern "C" fn on_signal(signal: i32) {
    restore();
    handlers::raise_again(signal);
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    #[ignore = "the test below starts it"]
    #[should_panic(expected = "scripted")]
    fn panic_on_a_screen() {
        let _screen = Screen::enter().unwrap();
        panic!("scripted");
    }

    #[test]
    fn message_of_a_panic_is_on_the_first_screen() {
        let test = std::env::current_exe().unwrap();
        let name = "process::screen::tests::panic_on_a_screen";
        // As on a terminal, both outputs arrive in one stream.
        let command = format!("\"$0\" --ignored --nocapture --exact {name} 2>&1");
        let ran = Command::new("sh").args(["-c", &command]).arg(test).output().unwrap();
        let shown = String::from_utf8_lossy(&ran.stdout);
        let at = |text: &str| shown.find(text).unwrap_or_else(|| panic!("{text:?}: {shown:?}"));
        assert!(at("\x1b[?1049h") < at("\x1b[?1049l"), "{shown:?}");
        assert!(at("\x1b[?1049l") < at("scripted"), "{shown:?}");
    }
}
