//! The attempts of one request: which errors lead to a retry, at which node, and after what pause.

use super::attempt::{AttemptError, BACKOFF, LAST_BACKOFF, Subject, WireError};
use super::deadline::Limits;
use super::lineage::wrong_cluster;
use super::{Caller, Driver, Wire};
use crate::ClientError;
use beachdb_base::Nanos;
use beachdb_base::backoff::Backoff;
use beachdb_base::query::Query;
use beachdb_proto::frame::{FLAG_DETAILS, FLAG_EXPLAIN};
use beachdb_proto::named_leader;
use beachdb_proto::{Effect, ErrorCode, ErrorReply, Opcode, Request, Response};
use std::time::Duration;

impl<D: Driver> Caller<D> {
    /// Makes a request and waits for its answer, with the retries that are safe. An error reply
    /// becomes an `Err`.
    pub async fn call(&mut self, request: &Request<'_>) -> Result<Response, ClientError> {
        let deadline = self.deadline();
        let mut backoff = BACKOFF;
        let mut asked = 1;
        let stays = self.route.len() < 2 || may_change(request) || is_probe(request);
        loop {
            let until = if stays { deadline } else { self.try_deadline(deadline) };
            let error = match self.try_once(request, until, deadline).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };

            if error.code() == Some(ErrorCode::ReadError) && asked < self.route.len() {
                // Another node may have the data that this node's disk cannot read.
                self.move_on(&error);
                asked += 1;
                self.retries += 1;
                continue;
            }
            if !error.safe_to_retry() {
                return Err(error);
            }

            let mut wait = error.retry_after();
            if self.leaves_full_node(request, &error) {
                // The retry delay applies only to the previous node, so skip it unless all nodes
                // are full.
                if asked < self.route.len() {
                    wait = Duration::ZERO;
                    asked += 1;
                }
            } else if until < deadline {
                self.move_on(&error);
            }
            if !self.back_off(&mut backoff, wait, deadline).await {
                return Err(error);
            }
        }
    }

    /// Sends a write that is safe to apply twice. Unlike [`Self::call`], it also retries if the
    /// outcome is unknown. If a try was lost and a later one fails, `settles` may turn this error
    /// into the answer. Otherwise the error is [`ClientError::Unknown`].
    pub(super) async fn call_repeatedly(
        &mut self,
        request: &Request<'_>,
        settles: fn(&ClientError) -> Option<Response>,
    ) -> Result<Response, ClientError> {
        let deadline = self.deadline();
        let mut backoff = BACKOFF;
        let mut lost = None;
        loop {
            let until = if self.route.len() > 1 { self.try_deadline(deadline) } else { deadline };
            let error = match self.try_once(request, until, deadline).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            if let Some(response) = lost.as_ref().and_then(|_| settles(&error)) {
                return Ok(response);
            }

            let is_lost = matches!(error, ClientError::Unknown { .. });
            if is_lost || error.safe_to_retry() {
                self.move_on(&error);
                if self.back_off(&mut backoff, error.retry_after(), deadline).await {
                    lost = if is_lost { Some(error) } else { lost };
                    continue;
                }
            }
            return Err(lost.filter(|_| error.effect() == Effect::NotApplied).unwrap_or(error));
        }
    }

    /// One try, whose reply must begin by `until` and end by `deadline`. An error reply becomes an
    /// `Err`.
    pub async fn try_once(
        &mut self,
        request: &Request<'_>,
        until: Nanos,
        deadline: Nanos,
    ) -> Result<Response, ClientError> {
        let subject = Subject::of(request);
        D::follow(self);
        self.drop_stale_connection(subject);
        if request.opcode().is_write() {
            self.review_forwarding(until).await;
        }
        if let Err(attempt) = self.ensure_connected(subject, until).await {
            return Err(self.failure(attempt, effect_if_unsent(request)));
        }

        let outcome = match (self.check_home(effect_if_unsent(request)), self.only_cluster) {
            (Err(error), _) => Err(error),
            (Ok(()), Some(only)) if only != self.cluster_uid() => {
                Err(self.refused(wrong_cluster(only, self.cluster_uid())))
            }
            (Ok(()), _) => self.attempt(request, Limits { until, deadline }).await,
        };
        D::publish(self);
        outcome
    }

    /// Fails if another task has chosen a different first cluster in the meantime. `lost` is the
    /// effect of the request so far.
    fn check_home(&mut self, lost: Effect) -> Result<(), ClientError> {
        if !self.is_in_other_cluster() {
            return Ok(());
        }
        self.connection = None;
        Err(self
            .failure(AttemptError::Lost("the node belongs to a different cluster".into()), lost))
    }

    /// Sends the request on the current connection, and waits for the reply.
    async fn attempt(
        &mut self,
        request: &Request<'_>,
        limits: Limits,
    ) -> Result<Response, ClientError> {
        let flags = self.flags_of(request);
        let connection = self.connection.as_mut().expect("the caller has connected");
        let time = Duration::from_nanos(limits.until.since(self.driver.now()));
        let outcome = connection.wire.exchange(request, flags, limits).await;
        let has_timed_out = match &outcome {
            Ok(response) => is_timeout(response),
            Err(unanswered) => matches!(unanswered.cause, WireError::Silent(_)),
        };
        if has_timed_out {
            D::timed_out(self, time);
        }

        let lost = if may_change(request) { Effect::Unknown } else { Effect::None };
        match outcome {
            Ok(Response::Error(reply)) => {
                self.judge_first_cluster(Some(&reply));
                self.after_refusal(&reply);
                Err(self.refused(reply))
            }
            Ok(mut response) => {
                self.details = response.take_details();
                self.answered(Subject::of(request));
                self.check_home(lost).map(|()| response)
            }
            Err(unanswered) => {
                let attempt = unanswered.into_attempt();
                self.connection = None;
                if matches!(attempt, AttemptError::Lost(_)) {
                    self.route.rotate();
                }
                Err(self.failure(attempt, lost))
            }
        }
    }

    pub fn flags_of(&self, request: &Request<'_>) -> u16 {
        let explain = if self.explains && request.may_be_explained() { FLAG_EXPLAIN } else { 0 };
        if request.has_details() { explain | FLAG_DETAILS } else { explain }
    }

    /// Records that a request has succeeded.
    pub fn answered(&mut self, subject: Subject) {
        if subject == Subject::Cluster {
            self.judge_first_cluster(None);
        }
        self.route.answered();
    }

    /// Waits at least `wait` before the next attempt, unless a redirect has just named the leader.
    /// Returns `false` if the deadline leaves no time for another attempt.
    pub async fn back_off(
        &mut self,
        backoff: &mut Backoff,
        wait: Duration,
        deadline: Nanos,
    ) -> bool {
        let pause_for = self.next_pause(backoff, wait);
        if pause_for >= self.left(deadline) {
            return false;
        }
        self.pause(pause_for).await;
        self.retries += 1;
        true
    }

    /// How long to wait before the next attempt; zero if another node can be asked at once.
    pub fn next_pause(&mut self, backoff: &mut Backoff, wait: Duration) -> Duration {
        if self.route.take_at_once() {
            return Duration::ZERO;
        }
        wait.max(Duration::from_nanos(backoff.next_jittered_ns(self.driver.random())))
    }

    pub async fn pause(&mut self, pause_for: Duration) {
        if !pause_for.is_zero() {
            let end = self.after(pause_for).min(self.call_deadline);
            self.driver.until(end, std::future::pending::<()>()).await;
            self.route.paused();
        }
    }

    /// Waits before a call is made again that has failed with `error`.
    pub async fn pause_after(&mut self, error: &ClientError) {
        self.pause(error.retry_after().max(LAST_BACKOFF)).await;
    }

    /// Moves to the next node, if that node might not return the same error.
    pub fn move_on(&mut self, error: &ClientError) {
        if matches!(error.code(), Some(ErrorCode::Busy | ErrorCode::NoSpace)) {
            return;
        }
        self.leave_node();
    }

    /// Leaves a node that has reached its watch limit, if there are others. Each node has its own
    /// limit.
    pub(super) fn leaves_full_node(&mut self, request: &Request<'_>, error: &ClientError) -> bool {
        let is_full = matches!(request, Request::Watch { .. })
            && error.code() == Some(ErrorCode::Busy)
            && self.route.len() > 1;
        if is_full {
            self.leave_node();
        }
        is_full
    }

    pub(super) fn leave_node(&mut self) {
        // If there is no connection, the next node has already been chosen.
        if self.connection.take().is_some() {
            self.route.rotate();
            D::publish(self);
        }
    }

    /// Chooses the next node after a refusal, unless the same node should be asked again.
    fn after_refusal(&mut self, reply: &ErrorReply) {
        if reply.code == ErrorCode::NotLeader {
            self.connection = None;
            self.route.redirected(named_leader(reply));
        } else if reply.code == ErrorCode::ShuttingDown {
            self.connection = None;
            self.route.shutting_down();
        } else if reply.code.closes_connection() {
            self.connection = None;
            self.route.redirected(None);
        }
    }

    pub fn refused(&self, reply: ErrorReply) -> ClientError {
        let endpoint = self.route.asked().to_owned();
        match reply.effect {
            Effect::Unknown => {
                let code = Some(reply.code);
                ClientError::Unknown { endpoint, cause: reply.to_string(), code }
            }
            _ => ClientError::Refused { endpoint, reply },
        }
    }

    /// The error for an attempt without an answer; `lost` is the effect of the request,
    /// [`Effect::Unknown`] when it may have been taken.
    pub fn failure(&mut self, attempt: AttemptError, lost: Effect) -> ClientError {
        let endpoint = self.route.asked().to_owned();
        match attempt {
            AttemptError::NotSent(cause) | AttemptError::Busy(cause) => {
                ClientError::NotSent { cause }
            }
            AttemptError::Refused(reply) => {
                self.after_refusal(&reply);
                // If the request was not sent, the reply's effect refers to HELLO or AUTH instead.
                let effect = if lost == Effect::Unknown { reply.effect } else { lost };
                ClientError::Refused { endpoint, reply: ErrorReply { effect, ..reply } }
            }
            AttemptError::Protocol(cause) => {
                ClientError::Protocol { endpoint, cause, effect: lost }
            }
            AttemptError::Lost(cause) => match lost {
                Effect::Unknown => ClientError::Unknown { endpoint, cause, code: None },
                Effect::NotApplied => ClientError::NotSent { cause },
                _ => ClientError::NoAnswer { endpoint, cause },
            },
        }
    }

    pub fn unexpected(&mut self, opcode: Opcode, found: &Response) -> ClientError {
        self.connection = None;
        ClientError::Protocol {
            endpoint: self.route.asked().to_owned(),
            cause: format!("unexpected reply to {}: {found:?}", opcode.name()),
            effect: Effect::lost(opcode),
        }
    }
}

/// Whether a request must not be sent again after a lost answer. A transaction without changes is a
/// read.
pub(super) fn may_change(request: &Request<'_>) -> bool {
    match request {
        Request::Txn(batch) => batch.txn().is_none_or(|txn| txn.has_changes()),
        _ => request.opcode().is_write(),
    }
}

pub(crate) fn is_timeout(response: &Response) -> bool {
    matches!(response, Response::Error(reply) if reply.code == ErrorCode::DeadlineExceeded)
}

fn effect_if_unsent(request: &Request<'_>) -> Effect {
    if may_change(request) { Effect::NotApplied } else { Effect::None }
}

/// Whether a request lets the leader dial an address. That may take the whole deadline, and no
/// other node can do it.
fn is_probe(request: &Request<'_>) -> bool {
    let Request::Get { key, .. } = request else { return false };
    matches!(Query::of_key(key), Some(Query::Replacement { .. }))
}
