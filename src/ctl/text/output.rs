//! Text and JSON on stdout, errors on stderr, and exit codes.

use super::document::Line;
use super::exit::Exit;
use super::readable;
use crate::error_texts;
use beachdb_client::ClientError;
use beachdb_terminal::text::columns;
use serde_json::{Value, json};
use std::fmt;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

/// How results are shown.
#[derive(Clone, Copy, Debug)]
pub struct Output {
    /// JSON instead of text.
    pub json: bool,
}

impl Output {
    /// Prints a line: `document` with `--json`, else `text`.
    pub fn line(self, text: &str, document: &Value) -> io::Result<()> {
        let mut out = io::stdout().lock();
        if self.json { writeln!(out, "{}", Line(document)) } else { writeln!(out, "{text}") }
    }
}

/// Why a command ends with an exit code other than 0.
#[derive(Debug)]
pub enum Failure {
    Usage(String),
    /// The answer is no, or something on this machine failed.
    Failed(String),
    /// A file to load is invalid or ambiguous.
    Input(String),
    /// No node served the request, and nothing was written.
    NotServed(String),
    /// Some steps were done, or some regions were changed, and the others were not.
    Partial(String),
    /// A write was applied, but its result could not be printed.
    Applied(io::Error),
    /// The call failed.
    Client(ClientError),
    /// The call failed, and this follows from it.
    Noted(ClientError, &'static str),
    /// A lock was lost while it was held, so the work under it may be done in part.
    LockLost(String),
    /// The exit code of a command that ran under a lock, or that of a signal. It needs no message.
    Status(u8),
    /// The answer is no, and everything about it was printed already.
    Silent,
    /// The request was not served, or its outcome is not known, and everything about it was printed
    /// already.
    Printed(Exit),
    /// The reader of our output went away: exit 0.
    OutputClosed,
}

impl Failure {
    /// An operation on a local file has failed.
    pub(crate) fn cannot(verb: &str, file: &Path, why: impl fmt::Display) -> Self {
        Self::Failed(format!("cannot {verb} {}: {why}", file.display()))
    }

    /// The output of a write that was applied fails.
    #[must_use]
    pub fn after_write(e: io::Error) -> Self {
        match e.kind() {
            io::ErrorKind::BrokenPipe => Self::OutputClosed,
            _ => Self::Applied(e),
        }
    }

    /// Says what happened; returns the exit code.
    pub fn report(&self, out: Output) -> ExitCode {
        let (exit, document) = self.outcome();
        if let Some(document) = document {
            eprintln!("beachctl: {self}");
            if out.json {
                // If stdout is closed, there is no other place for the document.
                drop(writeln!(io::stdout(), "{}", Line(&json!({"error": document}))));
            }
        }
        exit
    }

    /// The exit code, and the failure as JSON unless it needs no message.
    fn outcome(&self) -> (ExitCode, Option<Value>) {
        let (exit, code, effect) = match self {
            Self::OutputClosed => return (ExitCode::SUCCESS, None),
            Self::Status(code) => return (ExitCode::from(*code), None),
            Self::Silent => return (Exit::Refused.into(), None),
            Self::Printed(exit) => return ((*exit).into(), None),
            Self::Client(e) => return (Exit::of(e).into(), Some(error_document(e))),
            Self::Noted(e, _) => {
                let mut document = error_document(e);
                document["message"] = self.to_string().into();
                return (Exit::of(e).into(), Some(document));
            }
            Self::Usage(_) => (Exit::Usage, "USAGE", "none"),
            Self::Failed(_) => (Exit::Refused, "FAILED", "none"),
            Self::Input(_) => (Exit::Refused, "INPUT", "none"),
            Self::NotServed(_) => (Exit::NotServed, "NOT_SERVED", "none"),
            Self::Applied(_) => (Exit::Unknown, "FAILED", "applied"),
            Self::Partial(_) => (Exit::Unknown, "PARTIAL", "unknown"),
            Self::LockLost(_) => (Exit::Unknown, "LOCK_LOST", "unknown"),
        };
        (exit.into(), Some(json!({"code": code, "effect": effect, "message": self.to_string()})))
    }
}

/// What to check when no server took the request.
fn what_helps(cause: &str) -> &'static str {
    if error_texts::is_tls_failure(cause) {
        "for TLS, set --tls-ca to the CA of the server's certificate, and --tls-cert and --tls-key to those of the client. Without these options, \
             beachctl does not use TLS"
    } else {
        "check that beachd is running there, or set --endpoints to other addresses"
    }
}

/// A client's error as JSON: code, effect, and message; also the server's retry delay, and the
/// reason of BUSY.
#[must_use]
pub fn error_document(e: &ClientError) -> Value {
    let code = match e {
        ClientError::Refused { reply, .. } => reply.code.name(),
        ClientError::Invalid(_) => "INVALID",
        ClientError::NotSent { .. } => "NOT_SENT",
        ClientError::Unknown { .. } => "UNKNOWN",
        ClientError::NoAnswer { .. } => "NO_ANSWER",
        ClientError::Lost { .. } => "LOCK_LOST",
        _ => "PROTOCOL",
    };
    let mut document = json!({"code": code, "effect": e.effect().name(), "message": e.to_string()});
    if let ClientError::Refused { reply, .. } = e {
        if reply.retry_after_ms > 0 {
            document["retry_after_ms"] = reply.retry_after_ms.into();
        }
        if let Some(reason) = error_texts::busy_reason(reply) {
            document["reason"] = reason.into();
        }
    }
    document
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OutputClosed | Self::Silent | Self::Printed(_) | Self::Status(_) => Ok(()),
            Self::Usage(message)
            | Self::Failed(message)
            | Self::Input(message)
            | Self::NotServed(message)
            | Self::Partial(message)
            | Self::LockLost(message) => f.write_str(message),
            Self::Applied(e) => write!(f, "cannot write the output: {e}; the write is applied"),
            Self::Noted(e, note) => write!(f, "{e}; {note}"),
            Self::Client(e @ ClientError::NotSent { cause }) => {
                write!(f, "{e}\nbeachctl: {}", what_helps(cause))
            }
            Self::Client(e) if !e.retry_after().is_zero() => {
                write!(f, "{e}; try again in {} ms", e.retry_after().as_millis())
            }
            Self::Client(e) => f.write_str(&readable::for_stderr(e.to_string())),
        }
    }
}

impl From<ClientError> for Failure {
    fn from(e: ClientError) -> Self {
        Self::Client(e)
    }
}

impl From<io::Error> for Failure {
    fn from(e: io::Error) -> Self {
        match e.kind() {
            io::ErrorKind::BrokenPipe => Self::OutputClosed,
            _ => Self::Failed(format!("cannot write the output: {e}")),
        }
    }
}

/// Makes stdout unreadable for other accounts if it is a file, because a secret follows.
pub(crate) fn make_stdout_private() -> Result<(), Failure> {
    use nix::sys::stat::{Mode, SFlag, fchmod, fstat};
    let Ok(about) = fstat(io::stdout()) else { return Ok(()) };
    let is_file = SFlag::from_bits_truncate(about.st_mode) & SFlag::S_IFMT == SFlag::S_IFREG;
    if !is_file || about.st_mode & 0o077 == 0 {
        return Ok(());
    }
    fchmod(io::stdout(), Mode::S_IRUSR | Mode::S_IWUSR).map_err(|e| {
        Failure::Failed(format!(
            "stdout is a file that other accounts can access, and its mode cannot be changed: {e}. \
             Use a file of your own, or a pipe; nothing was changed"
        ))
    })
}

/// Prints rows under their titles, with the columns aligned.
pub(crate) fn table(titles: &[&str], mut rows: Vec<Vec<String>>) -> io::Result<()> {
    rows.insert(0, titles.iter().map(|title| (*title).to_owned()).collect());
    write!(io::stdout().lock(), "{}", columns(&rows, usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A TLS error has its own hint, such as the missing option.
    #[test]
    fn who_is_refused_by_tls_is_told_what_to_give() {
        let refused = "127.0.0.1:7400: connect: Connection refused (os error 111)";
        assert!(what_helps(refused).starts_with("check that beachd is running"));
        let no_certificate = "receive: the other side requires a certificate, but none was sent";
        assert!(what_helps(no_certificate).contains("--tls-cert"));
    }
}
