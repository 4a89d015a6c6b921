//! [`Pager`]: the progress of a scan through its pages.

use super::{Caller, Driver};
use crate::{ClientError, ScanOptions};
use beachdb_base::SequenceNumber;
use beachdb_proto::{
    Opcode, Request, Response, ScanEntry, ScanRange, ScanReply, ScanRequest, Staleness,
};
use bytes::Bytes;
use std::collections::VecDeque;

/// A page, and its age if the scan is stale.
pub(crate) type Page = (ScanReply, Option<Staleness>);

/// The current page of a scan, and the position of the next one.
#[derive(Debug)]
pub(crate) struct Pager {
    options: ScanOptions,
    page: VecDeque<ScanEntry>,
    resume: Vec<u8>,
    left: u64,
    more: bool,
    /// The key that was returned last.
    last: Option<Bytes>,
    /// The error from the last fetch. It is kept until [`Pager::pop`] returns it.
    pub failure: Option<ClientError>,
}

impl Pager {
    pub fn new(options: ScanOptions) -> Self {
        Self {
            left: options.limit.unwrap_or(u64::MAX),
            options,
            page: VecDeque::new(),
            resume: Vec::new(),
            more: true,
            last: None,
            failure: None,
        }
    }

    pub const fn options(&self) -> &ScanOptions {
        &self.options
    }

    /// The read snapshot of the next page.
    pub const fn snapshot(&self) -> SequenceNumber {
        self.options.snapshot
    }

    pub fn resume_key(&self) -> Option<&[u8]> {
        if self.options.reverse && !self.page.is_empty() {
            return self.last.as_deref();
        }
        if let Some(entry) = self.page.front() {
            return Some(&entry.key);
        }
        (!self.resume.is_empty()).then_some(&self.resume)
    }

    /// Whether a page must be fetched before [`Pager::pop`].
    pub fn needs_page(&self) -> bool {
        self.page.is_empty() && self.more && self.left > 0
    }

    /// The request for the next page.
    pub fn request(&self) -> ScanRequest<'_> {
        let page_entries = match self.options.page_entries {
            0 => u32::MAX,
            n => n,
        };
        let range = match &self.options.prefix {
            Some(prefix) => ScanRange::Prefix(prefix),
            None => ScanRange::Range { start: &self.options.start, end: &self.options.end },
        };
        ScanRequest {
            range,
            resume: &self.resume,
            snapshot: self.options.snapshot,
            limit: u64::from(page_entries).min(self.left) as u32,
            max_bytes: 0,
            keys_only: self.options.keys_only,
            reverse: self.options.reverse,
        }
    }

    /// Takes the outcome of [`Pager::request`], and returns the page's age.
    pub fn accept(&mut self, outcome: Result<Page, ClientError>) -> Option<Staleness> {
        match outcome {
            Ok((reply, staleness)) => {
                self.more = reply.resume.is_some();
                self.resume = reply.resume.unwrap_or_default();
                self.page = reply.entries.into();
                staleness
            }
            Err(error) => {
                self.more = false;
                self.failure = Some(error);
                None
            }
        }
    }

    /// Fetches the next page, and returns its age. The first page fixes the read snapshot.
    pub async fn fetch(&mut self, caller: &mut Caller<impl Driver>) -> Option<Staleness> {
        let outcome = caller.read_page(&self.request(), self.options.stale).await;
        if let Ok((reply, _)) = &outcome {
            self.options.snapshot = reply.snapshot;
        }
        self.accept(outcome)
    }

    /// The next entry of the current page, or the error that has ended the scan.
    pub fn pop(&mut self) -> Option<Result<ScanEntry, ClientError>> {
        if let Some(error) = self.failure.take() {
            return Some(Err(error));
        }
        if self.left == 0 {
            return None;
        }

        let entry = self.page.pop_front()?;
        self.left -= 1;
        if self.options.reverse {
            self.last = Some(entry.key.clone());
        }
        Some(Ok(entry))
    }
}

impl<D: Driver> Caller<D> {
    pub async fn read_page(
        &mut self,
        request: &ScanRequest<'_>,
        is_stale: bool,
    ) -> Result<Page, ClientError> {
        let request = if is_stale { Request::StaleScan(*request) } else { Request::Scan(*request) };
        let (answer, staleness) = match self.call(&request).await? {
            Response::Stale { staleness, answer } => (*answer, Some(staleness)),
            answer => (answer, None),
        };
        match answer {
            Response::Scan(reply) if staleness.is_some() == is_stale => Ok((reply, staleness)),
            other => Err(self.unexpected(Opcode::Scan, &other)),
        }
    }
}
