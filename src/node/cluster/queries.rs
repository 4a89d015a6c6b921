//! [`Queries`]: answers questions about this node's history and space.
//!
//! The answers come from the applied state, without a read index. The pages of `beachctl usage`
//! are read in [`Lane::Maintenance`], so that they delay no other read.

use super::commands::value;
use crate::requests::Requests;
use crate::requests::context::Context;
use crate::requests::reads::pager::Pager;
use crate::requests::table::{Slot, Ticket};
use crate::requests::tasks::{self, with};
use beachdb_base::query::Query;
use beachdb_base::usage::{UsageCursor, UsagePage};
use beachdb_env::Lane;
use beachdb_proto::{Effect, Refusal};
use beachdb_store::kv::ReadFault;
use std::collections::BTreeMap;
use std::rc::Rc;

const MAX_JOBS: usize = 2;
const RETRY_MS: u32 = 20;

#[derive(Default)]
pub(crate) struct Queries {
    /// The task of each page that is being read holds a reference.
    pages: Rc<()>,
}

impl Queries {
    /// An error is the reply.
    pub fn admit(
        &mut self,
        cx: &mut Context,
        requests: &Requests,
        ticket: &Ticket,
        query: Query,
    ) -> Result<(), Refusal> {
        let json = match query {
            Query::Usage { from, end } => return self.read_page(cx, ticket, from, &end),
            Query::Replacement { .. } => unreachable!("it has another owner"),
            Query::Timeline(seq) => serde_json::to_vec(&cx.replica.timeline(seq, cx.now)),
            Query::Written => serde_json::to_vec(&written(cx, requests, ticket)),
        };
        cx.finish(ticket, value(cx, json.expect("the document has string keys")));
        Ok(())
    }

    fn read_page(
        &mut self,
        cx: &mut Context,
        ticket: &Ticket,
        mut from: UsageCursor,
        end: &[u8],
    ) -> Result<(), Refusal> {
        if Rc::strong_count(&self.pages) > MAX_JOBS {
            let message = "this node is measuring keys for other clients; retry";
            return Err(cx.retry_later(Effect::None, RETRY_MS, message));
        }
        cx.admit(ticket)?;
        let ticket = Rc::clone(ticket);

        // A page stays on one side of the reserved keys.
        let mut pager = Pager::of_range(&from.key, (!end.is_empty()).then_some(end), false);
        let part = pager.part().expect("a range has a part");
        if from.key != part.start {
            from = UsageCursor { key: part.start.clone(), below: None };
        }
        let read = cx.replica.machine().usage(from, part.end.clone());
        pager.advance(None);
        let next_part = pager.resume_key().map(|key| UsageCursor { key, below: None });

        let read = move || {
            let page = read.run()?;
            Ok::<_, ReadFault>(UsagePage { next: page.next.or(next_part), ..page }.encode())
        };

        let place = Rc::clone(&self.pages);
        tasks::serve(cx, ticket, async move |ticket| {
            let page = tasks::job(Lane::Maintenance, read).await;
            drop(place);
            let page = page.map_err(|fault| ticket.read_error(fault))?;
            Ok(with(|cx| value(cx, page)))
        });
        Ok(())
    }
}

/// The written bytes that the sender may see, by user name. The empty name stands for clients
/// without a login, and for deleted users and replaced tokens.
fn written<'a>(cx: &'a Context, requests: &Requests, ticket: &Slot) -> BTreeMap<&'a str, u64> {
    let mut by_name = BTreeMap::new();
    for (id, bytes) in &requests.writes.written {
        let user = cx.replica.rows().users().of_id(id.0);
        *by_name.entry(user.map_or("", |known| &known.user.name)).or_default() += bytes;
    }

    if cx.replica.requires_login() {
        let sender = cx.user_of(ticket.caller());
        by_name.retain(|name, _| sender.is_some_and(|user| user.admin || user.name == *name));
    }
    by_name
}
