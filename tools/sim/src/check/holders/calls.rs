//! [`Call`]: a request of a client that holds leases, and what its reply must say.

use crate::check::caller::Caller;
use crate::check::history::{Floor, History};
use crate::check::leases::{Lease, Leases};
use crate::check::marks;
use crate::check::model::WriteId;
use crate::check::replies::is_refusal_of_apply;
use crate::hooks::{ClientPort, Verdict, Violation};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::lease::LeaseChange;
use beachdb_base::txn::Txn;
use beachdb_base::{LeaseId, LogIndex, Nanos};
use beachdb_proto::{
    Effect, ErrorCode, ErrorReply, LeaseIds, LeaseReply, LeaseRequest, Opcode, Request, Response,
};

/// A request of a lease holder.
#[derive(Clone, Debug)]
pub enum Call {
    /// The server makes `ttl_ms` of `asked_ms`.
    Grant {
        id: LeaseId,
        asked_ms: u64,
        ttl_ms: u64,
    },
    Revoke(LeaseId),
    Renew(Vec<LeaseId>),
    Get {
        id: LeaseId,
        with_keys: bool,
    },
    List {
        after: LeaseId,
    },
    Txn(Txn),
    /// A plain put or delete.
    Write(WriteBatch),
}

/// A call that waits for its reply.
pub struct SentCall {
    pub call: Call,
    /// The name of its entry, if it has one of its own.
    write: Option<WriteId>,
    /// What was acknowledged before it was sent.
    floor: Floor,
    /// When it was sent, by the fastest clock.
    sent: Nanos,
}

impl Call {
    /// The entry that it becomes; `None`: it has none of its own.
    fn entry(&self) -> Option<WriteBatch> {
        Some(match *self {
            Self::Grant { id, ttl_ms, .. } => {
                WriteBatch::lease(&LeaseChange::Grant { id, ttl_ms, owner: None })
            }
            Self::Revoke(id) => WriteBatch::lease(&LeaseChange::Revoke { id, user: None }),
            Self::Txn(ref txn) => WriteBatch::txn(txn).expect("within the limits"),
            Self::Write(ref batch) => batch.clone(),
            Self::Renew(_) | Self::Get { .. } | Self::List { .. } => return None,
        })
    }

    pub fn send(self, caller: &mut Caller<SentCall>, port: &mut ClientPort, history: &mut History) {
        let entry = self.entry();
        let entry = entry.as_ref().map(|e| BatchRef::parse(e.as_bytes()).expect("built just now"));
        let ids: Vec<[u8; 8]>;
        let request = match self {
            Self::Grant { id, asked_ms, .. } => {
                Request::Lease(LeaseRequest::Grant { id, ttl_ms: asked_ms })
            }
            Self::Revoke(id) => Request::Lease(LeaseRequest::Revoke(id)),
            Self::Renew(ref renewed) => {
                ids = renewed.iter().map(|id| id.0.to_be_bytes()).collect();
                Request::Lease(LeaseRequest::Renew(LeaseIds::new(&ids)))
            }
            Self::Get { id, with_keys } => Request::Lease(LeaseRequest::Get { id, with_keys }),
            Self::List { after } => Request::Lease(LeaseRequest::List { after }),
            Self::Txn(_) => Request::Txn(entry.expect("it has one")),
            Self::Write(_) => {
                Request::Write { opcode: Opcode::Write, batch: entry.expect("it has one") }
            }
        };
        let write = entry.map(WriteId::of);
        write.into_iter().for_each(|write| history.sent(write));
        let (floor, sent) = (history.floor(), port.fastest_clock());
        caller.send(port, &request, SentCall { call: self, write, floor, sent });
    }
}

impl SentCall {
    pub fn judge(&self, response: &Response, history: &mut History) {
        let verdict = match (&self.call, response, self.write) {
            (_, Response::Error(error), _) => self.check_refusal(error, history),
            (_, Response::Leases(reply), _) => self.check_leases(reply, history),
            (Call::Txn(txn), Response::Txn(result), write) => {
                return history.executed(write, self.floor, txn, result);
            }
            (
                Call::Revoke(_) | Call::Write(_),
                Response::Written { index, first_seq, last_seq },
                Some(write),
            ) => return history.written(write, self.floor, *index, *first_seq, *last_seq),
            _ => self.unfit(response),
        };
        history.judge(verdict);
    }

    fn unfit(&self, reply: &dyn std::fmt::Debug) -> Verdict {
        let what = format!("{:?} after {:?} got the reply {reply:?}", self.call, self.floor);
        Err(Violation::new("answers-fit-their-questions", what))
    }

    fn check_leases(&self, reply: &LeaseReply, history: &mut History) -> Verdict {
        let (seq, found) = (reply.seq, &reply.leases[..]);
        history.model.known(seq, "a request about leases")?;
        let fits = |leases: &Leases, index: LogIndex| match self.call {
            Call::Grant { id, ttl_ms, .. } => {
                let chosen = found.first().filter(|_| id == LeaseId::ZERO);
                let id = chosen.map_or(id, |lease| lease.id);
                leases.at(id, index) == Some(Lease { id, granted: index, ttl_ms })
                    && index > self.floor.index
                    && leases.matches(&[id], index, found)
            }
            Call::Renew(ref ids) => leases.matches(ids, index, found),
            Call::Get { id, .. } => {
                leases.at(id, index).is_some() && leases.matches(&[id], index, found)
            }
            Call::List { after } => {
                let ids = leases.all_at(index).into_keys().filter(|id| *id > after);
                leases.matches(&ids.collect::<Vec<_>>(), index, found)
            }
            _ => false,
        };
        let states = history.leases_read((self.floor, seq), &(&self.call, reply), fits)?;
        let keys = match self.call {
            Call::Get { id, with_keys: true } => history.model.keys_of(id, seq),
            _ => Vec::new(),
        };
        if reply.keys != keys || reply.more {
            let what = format!("{:?} returned {reply:?}, expected the keys {keys:?}", self.call);
            return Err(Violation::new("leases-are-the-state-at-their-place", what));
        }
        history.read_at(self.floor, seq);
        match self.call {
            Call::Get { .. } => {
                history.marks.add(marks::LEASE_KEYS_READ, (!keys.is_empty()).into())
            }
            Call::List { .. } => history.marks.add(marks::LEASES_LISTED, 1),
            _ => return self.renewed(&states, reply, history),
        }
        Ok(())
    }

    /// Each of these leases that the reply reports as alive must last for its TTL.
    fn renewed(&self, states: &[LogIndex], reply: &LeaseReply, history: &mut History) -> Verdict {
        for lease in &reply.leases {
            if history.lease_acknowledged(lease.id, states, self.sent)? {
                history.marks.add(marks::LEASE_RENEWED, matches!(self.call, Call::Renew(_)).into());
            } else {
                history.marks.add(marks::RENEWED_TOO_LATE, 1);
            }
        }
        Ok(())
    }

    fn check_refusal(&self, error: &ErrorReply, history: &mut History) -> Verdict {
        match (&self.call, self.write, error.effect) {
            (Call::Txn(_), Some(write), _) if is_refusal_of_apply(error.code) => {
                history.txn_refused(write, self.floor, error.code);
                return Ok(());
            }
            (_, Some(write), Effect::NotApplied | Effect::None) => history.refused(write),
            _ => {}
        }
        let fits = match (error.code, &self.call) {
            (ErrorCode::LeaseNotFound, Call::Get { id, .. } | Call::Revoke(id)) => {
                return history.model.leases.check_not_found(*id, self.floor);
            }
            (ErrorCode::LeaseExists, Call::Grant { id, .. }) => {
                history.model.leases.has_existed(*id, self.floor)
            }
            // A node without space still reads and deletes.
            (ErrorCode::NoSpace, Call::Get { .. } | Call::List { .. } | Call::Revoke(_)) => false,
            // The world judges whether the disk has failed.
            (ErrorCode::ReadError, _) => true,
            // The history was trimmed before the result was read.
            (ErrorCode::SnapshotTooOld, Call::Txn(txn)) => txn.reads() > 0,
            (code, _) => code.retryable(),
        };
        if fits {
            return Ok(());
        }
        let what = format!("{:?}: {:?}: {}", self.call, error.code, error.message);
        Err(Violation::new("refused-for-a-reason", what))
    }
}
