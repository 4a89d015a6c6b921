//! The terminal while a command draws on all of it, as `top` does. However the command ends, the
//! terminal is as it was before.
//!
//! ```text
//!  enter ──▶ the other screen, no cursor, keys without Enter ──┬─ drop ───────────────┐
//!                                                              ├─ SIGINT, SIGTERM, …  ├─▶ restore
//!                                                              └─ panic (may abort)   ┘
//! ```

use std::io::{self, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Signals that end the program.
const SIGNALS: [i32; 4] = [libc::SIGINT, libc::SIGTERM, libc::SIGHUP, libc::SIGQUIT];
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
        let keys = KEYS.get_or_init(keys);
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            // First, so that the message is on the screen that stays.
            restore();
            before(panic);
        }));
        for signal in SIGNALS {
            let handler: extern "C" fn(i32) = on_signal;
            // SAFETY: the handler makes system calls and reads what does not change any more, which
            // is safe in one.
            unsafe { libc::signal(signal, handler as libc::sighandler_t) };
        }
        IS_ENTERED.store(true, Ordering::SeqCst);
        if let Some(keys) = keys {
            let mut one_by_one = *keys;
            one_by_one.c_lflag &= !(libc::ICANON | libc::ECHO);
            // A stop would leave the shell with this screen.
            one_by_one.c_cc[libc::VSUSP] = 0;
            // SAFETY: it reads a valid termios.
            unsafe { libc::tcsetattr(0, libc::TCSANOW, &raw const one_by_one) };
        }
        let mut out = io::stdout().lock();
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
            let mut stdin = libc::pollfd { fd: 0, events: libc::POLLIN, revents: 0 };
            let ms = i32::try_from(left.as_millis()).unwrap_or(i32::MAX).max(1);
            // SAFETY: it is given one valid pollfd.
            if unsafe { libc::poll(&raw mut stdin, 1, ms) } > 0 {
                let mut key = 0_u8;
                // SAFETY: there is room for the one byte that it may write.
                let read = unsafe { libc::read(0, (&raw mut key).cast(), 1) };
                if read == 1 && matches!(key, b'q' | b'Q') {
                    return true;
                }
                // The terminal may be gone.
                reads = read == 1;
            }
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        restore();
    }
}

/// How the terminal at stdin reads its keys.
fn keys() -> Option<libc::termios> {
    let mut keys = std::mem::MaybeUninit::uninit();
    // SAFETY: it is given room for a termios, which it has filled when it returns 0.
    unsafe { (libc::tcgetattr(0, keys.as_mut_ptr()) == 0).then(|| keys.assume_init()) }
}

/// Gives the terminal back, once. Safe in a signal handler.
fn restore() {
    if !IS_ENTERED.swap(false, Ordering::SeqCst) {
        return;
    }
    // SAFETY: both calls read what is valid for as long as the process lives.
    unsafe {
        if let Some(Some(keys)) = KEYS.get() {
            libc::tcsetattr(0, libc::TCSANOW, keys);
        }
        libc::write(1, LEAVE.as_ptr().cast(), LEAVE.len());
    }
}

extern "C" fn on_signal(signal: i32) {
    restore();
    // SAFETY: these calls are safe in a handler. The signal comes again, to its default action,
    // when this one returns; but the first process of a container has none.
    unsafe {
        if libc::getpid() == 1 {
            libc::_exit(128 + signal);
        }
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    #[ignore = "needs a terminal; the test below has one"]
    #[should_panic(expected = "scripted")]
    fn panic_on_a_screen() {
        let _screen = Screen::enter().unwrap();
        panic!("scripted");
    }

    #[test]
    fn message_of_a_panic_is_on_the_first_screen() {
        let test = std::env::current_exe().unwrap();
        let name = "process::screen::tests::panic_on_a_screen";
        let command = format!("{} --ignored --nocapture --exact {name}", test.display());
        let ran = Command::new("script").args(["-q", "-c", &command, "/dev/null"]).output();
        let Ok(ran) = ran else {
            return testkit::skip(testkit::Ability::Package("bsdutils"), "script does not start");
        };
        let shown = String::from_utf8_lossy(&ran.stdout);
        let at = |text: &str| shown.find(text).unwrap_or_else(|| panic!("{text:?}: {shown:?}"));
        assert!(at("\x1b[?1049h") < at("\x1b[?1049l"), "{shown:?}");
        assert!(at("\x1b[?1049l") < at("scripted"), "{shown:?}");
    }
}
