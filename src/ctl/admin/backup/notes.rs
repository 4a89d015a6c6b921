//! [`Complaints`]: reports a step that fails again and again, without flooding stderr.

use beachdb_proto::text::without_controls;
use std::time::{Duration, Instant};

/// The time between two messages about one step.
const PAUSE: Duration = Duration::from_secs(30);

/// The failures of one step of the archiver.
pub(super) struct Complaints {
    /// The object of "cannot archive".
    what: &'static str,
    shown_at: Option<Instant>,
}

impl Complaints {
    pub const fn new(what: &'static str) -> Self {
        Self { what, shown_at: None }
    }

    /// The step has failed.
    pub fn add(&mut self, why: &str) {
        if self.shown_at.is_none_or(|at| at.elapsed() >= PAUSE) {
            self.shown_at = Some(Instant::now());
            eprintln!(
                "beachctl: cannot archive {}, and will retry: {}",
                self.what,
                without_controls(why)
            );
        }
    }

    /// The step has succeeded.
    pub fn end(&mut self) {
        if self.shown_at.take().is_some() {
            eprintln!("beachctl: can archive {} again", self.what);
        }
    }
}
