//! [`Feature`]: the contract between the node and each of its features.
//!
//! To add a feature, give its state a module, implement the methods that it needs, and add a field
//! to the `features!` list of `Requests` (for clients) or `Cluster` (for operators and for the
//! node's own housekeeping). The node then calls it.
//!
//! A timer needs both `next_wakeup` and `tick`. There is no call for a change of role: a leader's
//! feature reads `cx.replica.leads()`, and `cx.replica.io.leads_since()` identifies the
//! leadership.
//!
//! While the data directory is in doubt, the node only serves reads. `Cluster` then gets no ticks,
//! and only the wakeups in `Requests::next_wakeup_in_doubt` count.

use crate::replica::apply::Applied;
use crate::requests::context::Context;
use beachdb_base::Nanos;
use beachdb_env::Completion;

/// A part of the node that owns some state, usually requests that wait.
pub(crate) trait Feature {
    /// When the feature has work without another event. A time in the past means now.
    ///
    /// At that time, the node gets a tick and then the end of a turn. One of them must do the work
    /// or move the time, or the event loop never sleeps.
    fn next_wakeup(&self, _cx: &Context) -> Option<Nanos> {
        None
    }

    /// Does the work that is due at `cx.now`. A tick may come earlier, for another feature.
    fn tick(&mut self, _cx: &mut Context) {}

    /// Answers the requests whose deadline has passed, and returns the earliest deadline of the
    /// others. Admission knows all deadlines, so they need no wakeup here.
    fn expire(&mut self, _cx: &mut Context) -> Nanos {
        Nanos::MAX
    }

    /// Takes the completion of a job that was submitted with `JobOwner::of::<Self>()`.
    fn job_done(&mut self, _cx: &mut Context, done: Completion) {
        unreachable!("the owner of job {:?} does not implement `job_done`", done.id)
    }

    /// An entry was applied. The state may already include later entries of the same slice.
    ///
    /// Entries that a snapshot replaces are never reported. State that must survive a snapshot
    /// belongs in the replica's rows.
    fn applied(&mut self, _cx: &mut Context, _entry: &Applied) {}

    /// A connection is closed. Admission drops the replies to its requests in any case.
    fn connection_closed(&mut self, _cx: &mut Context, _conn: u64) {}
}

/// Declares a struct of features, with a method for each one of [`Feature`] that calls all fields
/// in their order. So a feature cannot be missing from one of the calls.
macro_rules! features {
    ($(#[$doc:meta])* struct $name:ident { $($(#[$about:meta])* $vis:vis $field:ident: $type:ty,)+ }) => {
        $(#[$doc])*
        #[derive(Default)]
        pub(crate) struct $name {
            $($(#[$about])* $vis $field: $type,)+
        }

        impl $name {
            pub fn next_wakeup(
                &self,
                cx: &Context,
            ) -> Option<Nanos> {
                [$(Feature::next_wakeup(&self.$field, cx)),+].into_iter().flatten().min()
            }

            pub fn tick(&mut self, cx: &mut Context) {
                $(Feature::tick(&mut self.$field, cx);)+
            }

            pub fn expire(&mut self, cx: &mut Context) -> Nanos {
                Nanos::MAX$(.min(Feature::expire(&mut self.$field, cx)))+
            }

            /// Returns the completion if no feature here owns it.
            pub fn job_done(
                &mut self,
                cx: &mut Context,
                owner: JobOwner,
                done: Completion,
            ) -> Option<Completion> {
                $(if owner.is::<$type>() {
                    Feature::job_done(&mut self.$field, cx, done);
                    return None;
                })+
                Some(done)
            }

            pub fn applied(
                &mut self,
                cx: &mut Context,
                entry: &Applied,
            ) {
                $(Feature::applied(&mut self.$field, cx, entry);)+
            }

            pub fn connection_closed(
                &mut self,
                cx: &mut Context,
                conn: u64,
            ) {
                $(Feature::connection_closed(&mut self.$field, cx, conn);)+
            }
        }
    };
}

pub(crate) use features;
