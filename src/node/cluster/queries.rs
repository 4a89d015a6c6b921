//! [`Queries`]: answers questions about this node's history and space.
//!
//! The answers come from the applied state, without a read index. The pages of `beachctl usage`
//! are read in [`Lane::Maintenance`], so that they delay no other read.

use super::backup::value;
use crate::replica::jobs::JobOwner;
use crate::replica::machine::ReadFault;
use crate::requests::Requests;
use crate::requests::admission::{Arrival, BusyReason, Ticket};
use crate::requests::context::Context;
use crate::requests::feature::Feature;
use crate::requests::reads::pager::Pager;
use beachdb_base::Nanos;
use beachdb_base::query::Query;
use beachdb_base::usage::UsageCursor;
use beachdb_env::{Completion, JobId, Lane};
use beachdb_proto::Refusal;
use beachdb_proto::{Effect, ErrorCode};
use std::collections::BTreeMap;

const MAX_JOBS: usize = 2;
const RETRY_MS: u32 = 20;

/// The pages that are being read. A page whose deadline has passed has no ticket.
#[derive(Default)]
pub(crate) struct Queries {
    pages: BTreeMap<JobId, Option<Ticket>>,
}

impl Queries {
    /// An error is the reply.
    pub fn admit(
        &mut self,
        cx: &mut Context,
        requests: &Requests,
        arrival: &Arrival,
        query: Query,
    ) -> Result<(), Refusal> {
        let json = match query {
            Query::Usage { from, end } => return self.read_page(cx, arrival, from, &end),
            Query::Replacement { .. } => unreachable!("it has another owner"),
            Query::Timeline(seq) => serde_json::to_vec(&cx.replica.timeline(seq, cx.now)),
            Query::Written => serde_json::to_vec(&written(cx, requests, arrival)),
        };
        let json = json.expect("the document has string keys");
        cx.reply_unadmitted(arrival, value(json.into(), cx.replica.machine().last_seq()));
        Ok(())
    }

    fn read_page(
        &mut self,
        cx: &mut Context,
        arrival: &Arrival,
        mut from: UsageCursor,
        end: &[u8],
    ) -> Result<(), Refusal> {
        if self.pages.len() == MAX_JOBS {
            let message = "this node is measuring keys for other clients; retry";
            return Err(cx.admission.busy(Effect::None, BusyReason::Turn, RETRY_MS, message));
        }
        let ticket = cx.admission.admit(cx.now, arrival)?;

        // A page stays on one side of the reserved keys.
        let mut pager = Pager::of_range(&from.key, (!end.is_empty()).then_some(end), false);
        let part = pager.part().expect("a range has a part");
        if from.key != part.start {
            from = UsageCursor { key: part.start.clone(), below: None };
        }
        let read = cx.replica.machine().usage(from, part.end.clone());
        pager.advance(None);
        let next_part = pager.resume_key().map(|key| UsageCursor { key, below: None });

        let job = cx.replica.jobs().spawn(JobOwner::of::<Self>(), Lane::Maintenance, move || {
            read().map(|mut page| {
                page.next = page.next.or(next_part);
                page.encode()
            })
        });
        self.pages.insert(job, Some(ticket));
        Ok(())
    }
}

/// The written bytes that the sender may see, by user name. The empty name stands for clients
/// without a login, and for deleted users and replaced tokens.
fn written<'a>(cx: &'a Context, requests: &Requests, arrival: &Arrival) -> BTreeMap<&'a str, u64> {
    let mut by_name = BTreeMap::new();
    for (id, bytes) in requests.writes().written() {
        let user = cx.replica.rows().users().of_id(id.0);
        *by_name.entry(user.map_or("", |known| &known.user.name)).or_default() += bytes;
    }

    if cx.replica.requires_login() {
        let sender = cx.user_of(arrival.caller());
        by_name.retain(|name, _| sender.is_some_and(|user| user.admin || user.name == *name));
    }
    by_name
}

impl Feature for Queries {
    fn expire(&mut self, cx: &mut Context) -> Nanos {
        for waiting in self.pages.values_mut() {
            if let Some(ticket) = waiting.take_if(|ticket| ticket.deadline <= cx.now) {
                cx.end_expired(&ticket);
            }
        }
        self.pages.values().flatten().map(|ticket| ticket.deadline).fold(Nanos::MAX, Nanos::min)
    }

    fn job_done(&mut self, cx: &mut Context, done: Completion) {
        let Some(Some(ticket)) = self.pages.remove(&done.id) else { return };
        let reply = match *done.output.downcast::<Result<Vec<u8>, ReadFault>>().expect("a page") {
            Ok(page) => value(page.into(), cx.replica.machine().last_seq()),
            Err(fault) => ticket.refusal(ErrorCode::ReadError, fault.to_string()).into(),
        };
        cx.end(&ticket, reply);
    }
}
