//! [`SessionError`]: why a session has failed, and whose certificate was refused.

use super::explain;
use rustls::{CertificateError as Bad, Error};
use std::sync::{Arc, Mutex, PoisonError};

/// What is wrong with the certificate of the other side.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CertificateFault {
    /// It has sent none.
    Missing,
    /// It has expired.
    Expired,
    /// It is not valid yet.
    NotValidYet,
    /// Another authority has signed it, or it is for another purpose or name.
    Untrusted,
}

/// The content of an error of kind `InvalidData` that a [`Session`](super::Session) returns.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct SessionError {
    message: String,
    /// Set if this side has refused the certificate of the other.
    pub fault: Option<CertificateFault>,
    /// The first name in the refused certificate of a client. It is not verified.
    pub name: Option<String>,
}

impl SessionError {
    pub(super) fn new(error: &Error, refused: &RefusedName) -> Self {
        let fault = match error {
            Error::NoCertificatesPresented => Some(CertificateFault::Missing),
            Error::InvalidCertificate(why) => Some(match why {
                Bad::Expired | Bad::ExpiredContext { .. } => CertificateFault::Expired,
                Bad::NotValidYet | Bad::NotValidYetContext { .. } => CertificateFault::NotValidYet,
                _ => CertificateFault::Untrusted,
            }),
            _ => None,
        };
        Self { message: explain(error), fault, name: refused.replace(None) }
    }
}

/// The name in the certificate that a verifier has just refused, because rustls drops such a
/// certificate. The session that has called the verifier takes it at once.
#[derive(Clone, Debug, Default)]
pub(super) struct RefusedName(Arc<Mutex<Option<String>>>);

impl RefusedName {
    pub fn replace(&self, name: Option<String>) -> Option<String> {
        std::mem::replace(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner), name)
    }
}
