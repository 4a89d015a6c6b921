//! [`Feature`]: the contract between the node and each of its features.
//!
//! To add a feature, give its state a module, implement the methods that it needs, and add a field
//! to the `features!` list of `Requests` (for clients) or `Cluster` (for operators and for the
//! node's own housekeeping). The node then calls these methods. The compiler shows where a new
//! field of `Requests` needs its commands and its wakeup.
//!
//! A feature of the cluster does its timed work in `Cluster::end_turn`, and asks for the next turn
//! with [`Context::wake_at`]. There is no call for a change of role: a leader's feature reads
//! `cx.replica.leads()`, and `cx.replica.io.leads_since()` identifies the leadership.
//!
//! While the data directory is in doubt, the node only serves reads. `Cluster` then gets no ticks,
//! and its wakeups do not count.

use crate::replica::apply::Applied;
use crate::requests::context::Context;

/// A part of the node that owns some state, usually requests that wait.
pub(crate) trait Feature {
    /// Does the work that is due at `cx.now`. The node calls it at least once a second.
    fn tick(&mut self, _cx: &mut Context) {}

    /// Drops the tickets of cancelled requests.
    fn drop_cancelled(&mut self, _cx: &mut Context) {}

    /// An entry was applied. The state may already include later entries of the same slice.
    ///
    /// Entries that a snapshot replaces are never reported. State that must survive a snapshot
    /// belongs in the replica's rows.
    fn applied(&mut self, _cx: &mut Context, _entry: &Applied) {}

    /// A connection is closed. The table drops the replies to its requests in any case.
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


            pub fn tick(&mut self, cx: &mut Context) {
                $(Feature::tick(&mut self.$field, cx);)+
            }

            pub fn drop_cancelled(&mut self, cx: &mut Context) {
                $(Feature::drop_cancelled(&mut self.$field, cx);)+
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
