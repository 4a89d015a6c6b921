//! Installs and restores signal handlers.
//!
//! Invariant: the handlers of this folder neither allocate memory nor wait for a lock. No other
//! folder can install one.

use nix::sys::signal::{self, SaFlags, SigAction, SigHandler, SigSet, Signal};

/// Installed handlers. Dropping this value restores the former ones.
pub(crate) struct Handlers(Vec<(Signal, SigHandler)>);

impl Handlers {
    /// Installs `handler` for each signal, unless `keeps` accepts the signal's present handler.
    pub(super) fn install(
        signals: &[Signal],
        handler: extern "C" fn(i32),
        keeps: fn(Signal, SigHandler) -> bool,
    ) -> Self {
        let mut former = Vec::new();
        for &signal in signals {
            let before = set(signal, SigHandler::Handler(handler));
            if keeps(signal, before) {
                set(signal, before);
            }
            former.push((signal, before));
        }
        Self(former)
    }
}

impl Drop for Handlers {
    fn drop(&mut self) {
        for &(signal, before) in &self.0 {
            set(signal, before);
        }
    }
}

/// Sets the handler of a signal, and returns the former one.
#[expect(unsafe_code, reason = "the compiler cannot check what a handler calls")]
pub(super) fn set(signal: Signal, handler: SigHandler) -> SigHandler {
    let action = SigAction::new(handler, SaFlags::SA_RESTART, SigSet::empty());
    // SAFETY: the handler keeps this module's invariant, or the system has returned it.
    unsafe { signal::sigaction(signal, &action) }.expect("the signal can be caught").handler()
}

/// Lets a signal take its default action as soon as its handler returns.
#[expect(unsafe_code, reason = "a handler must not call `exit`, and nix has no `_exit`")]
pub(super) fn raise_again(number: i32) {
    // The first process of a container has no default actions.
    if std::process::id() == 1 {
        // SAFETY: the call takes no pointers.
        unsafe { nix::libc::_exit(128 + number) };
    }
    let signal = Signal::try_from(number).expect("a handler receives its own signal");
    set(signal, SigHandler::SigDfl);
    signal::raise(signal).ok();
}
