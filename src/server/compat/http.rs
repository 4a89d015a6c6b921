//! The HTTP port without a socket.

use crate::observation::http::{Pages, page};

/// The answer to the first request in `input`, or `None` while it is not complete.
pub fn http_answer(input: &[u8], pages: &dyn Pages) -> Option<Vec<u8>> {
    page::answer(input, pages).map(|answer| answer.bytes)
}
