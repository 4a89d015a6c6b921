//! [`MixedTokens`]: remembers that the members of this cluster have different tokens.
//!
//! A node may join with any `--initial-cluster-token`. If the founder then loses its disk, it would
//! ignore this node's claims, and found a second cluster. So a node omits its token after it has
//! accepted a peer with a different one, and the members' names decide instead.

use crate::replica::Replica;
use crate::replica::apply::Applied;
use crate::replica::disk::note::{self, Note};
use crate::requests::context::Context;
use crate::requests::feature::Feature;
use beachdb_env::Completion;
use serde::{Deserialize, Serialize};

/// The file has no fields of its own.
#[derive(Serialize, Deserialize)]
struct Record {}

impl Note for Record {
    const NAME: &str = note::MIXED;
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum MixedTokens {
    #[default]
    No,
    /// The file needs the cluster's uid, which a node learns only when it joins.
    Unrecorded,
    Recorded,
}

impl MixedTokens {
    /// Reads the file. Blocks.
    pub fn open(replica: &Replica) -> Self {
        if note::read::<Record>(replica).is_some() { Self::Recorded } else { Self::No }
    }

    /// The node has accepted a peer with a different token.
    pub fn found(&mut self, replica: &mut Replica) {
        if *self == Self::No {
            *self = Self::Unrecorded;
        }
        self.record(replica);
    }

    fn record(&mut self, replica: &mut Replica) {
        if *self == Self::Unrecorded && !replica.is_blank() && !replica.is_stopping() {
            note::write_later::<Self, _>(replica, Record {});
            *self = Self::Recorded;
        }
    }
}

impl Feature for MixedTokens {
    fn job_done(&mut self, _cx: &mut Context, done: Completion) {
        note::report(done);
    }

    fn applied(&mut self, cx: &mut Context, _entry: &Applied) {
        self.record(&mut cx.replica);
    }
}
