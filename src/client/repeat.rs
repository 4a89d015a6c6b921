//! Writes that are sent again after a lost reply, because a second copy does no harm. They need no
//! session.

use super::{BACKOFF, Client, ClientError};
use beachdb_proto::{Effect, Request, Response};

impl Client {
    /// Like [`Client::call`], but it also retries if the outcome is unknown. If a try was lost and
    /// a later one fails, `settles` may turn this error into the answer. Otherwise the error is
    /// [`ClientError::Unknown`], because the lost try may have been applied.
    pub(super) fn call_repeatedly(
        &mut self,
        request: &Request<'_>,
        settles: impl Fn(&ClientError) -> Option<Response>,
    ) -> Result<Response, ClientError> {
        let deadline = self.deadline();
        let mut backoff = BACKOFF;
        let mut lost = None;
        loop {
            let until = if self.route.len() > 1 { self.try_deadline(deadline) } else { deadline };
            let error = match self.try_once(request, until, deadline) {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            if let Some(response) = lost.as_ref().and_then(|_| settles(&error)) {
                return Ok(response);
            }
            let is_lost = matches!(error, ClientError::Unknown { .. });
            if is_lost || error.safe_to_retry() {
                self.move_on(&error);
                if self.back_off(&mut backoff, error.retry_after(), deadline) {
                    lost = if is_lost { Some(error) } else { lost };
                    continue;
                }
            }
            return Err(lost.filter(|_| error.effect() == Effect::NotApplied).unwrap_or(error));
        }
    }
}
