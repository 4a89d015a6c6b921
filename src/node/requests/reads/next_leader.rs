//! [`NextLeader`]: the wait of reads whose leader did not answer this node.
//!
//! Followers keep a frozen or unreachable leader until their election timeouts end. A client that
//! was redirected to it would wait in vain, so its reads stay here. The node asks the present
//! leader again until one answers, the deadlines pass, or its [patience](leadership::patience_ns)
//! ends. Reads that arrive meanwhile wait with them. If no read waits and no leader is known, a new
//! read is refused at once, because the client may know a node that has a leader.
//!
//! Invariant: an answer never names the address of a leader that was asked and did not answer.

use crate::replica::Phase;
use crate::requests::context::Context;
use crate::requests::leadership;
use beachdb_base::{Nanos, ReplicaId};

/// How long after a refusal the node asks again.
const ASK_AGAIN_NS: u64 = 50_000_000;

/// When to ask again, and until when.
#[derive(Clone, Copy, Debug)]
struct Attempts {
    ask_at: Nanos,
    until: Nanos,
}

/// The wait of reads whose leader did not answer, if there is one.
#[derive(Debug, Default)]
pub(super) struct NextLeader(Option<Attempts>);

impl NextLeader {
    /// When the next leader is asked.
    pub fn ask_at(&self) -> Option<Nanos> {
        self.0.map(|attempts| attempts.ask_at)
    }

    /// A leader has answered, or no read waits.
    pub const fn clear(&mut self) {
        self.0 = None;
    }

    /// Whether a round can begin now.
    pub fn may_ask(&mut self, cx: &Context) -> bool {
        let moves = leadership::reads_wait(cx);
        let is_known = cx.replica.raft().leader().is_some();
        let Some(next) = &mut self.0 else { return !moves };
        if cx.now < next.ask_at {
            return false;
        }
        let is_patient = cx.replica.phase() == Phase::Running && cx.now < next.until;
        let waits = moves || (!is_known && is_patient);
        if waits {
            next.ask_at = cx.now.plus(ASK_AGAIN_NS);
        }
        !waits
    }

    /// Whether the node requests a read index again for the reads of a refused round.
    pub fn asks_again(&mut self, cx: &Context, asked: Option<ReplicaId>) -> bool {
        let patience = leadership::patience_ns(cx.replica.config());
        let first = asked.map(|_| Attempts { ask_at: cx.now, until: cx.now.plus(patience) });
        let next = self.0.or(first);
        self.0 = next.filter(|next| cx.replica.phase() == Phase::Running && cx.now < next.until);
        if let Some(next) = &mut self.0 {
            next.ask_at = cx.now.plus(ASK_AGAIN_NS);
        }
        self.0.is_some()
    }
}
