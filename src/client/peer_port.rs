//! Sends one SURVEY to the peer port of a node, and blocks until its reply.

use crate::ClientTls;
use crate::blocking::socket::Socket;
use crate::blocking::{CLOCK, left};
use crate::core::deadline::after;
use beachdb_env::Clock;
use beachdb_proto::frame::{self, CrcPolicy, Decoded};
use beachdb_proto::peer::{self, PeerFrame};
use beachdb_proto::text::without_controls;
use beachdb_proto::{Survey, SurveyReply};
use std::io::{self, ErrorKind};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

/// The time for the connection, and again for the exchange.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Why a survey has no reply.
#[derive(Debug, thiserror::Error)]
pub enum SurveyError {
    /// No process has accepted the connection.
    #[error("cannot connect: {0}")]
    Unreachable(io::Error),
    /// A process has accepted it, and may have received the request.
    #[error("no reply: {0}")]
    NoReply(#[from] io::Error),
    /// The node has done nothing.
    #[error("{}", without_controls(.0))]
    Refused(String),
}

/// Asks the node whose peer port is at `address`.
pub fn survey(
    address: &str,
    tls: Option<&ClientTls>,
    request: &Survey,
) -> Result<SurveyReply, SurveyError> {
    let stream = connect(address).map_err(SurveyError::Unreachable)?;
    let frame = exchange(stream, address, tls, request).map_err(|error| match error.kind() {
        ErrorKind::WouldBlock => ErrorKind::TimedOut.into(),
        _ => error,
    })?;

    if let Some(reply) = SurveyReply::decode(&frame) {
        return Ok(reply);
    }
    Err(SurveyError::Refused(match peer::decode(frame.into()) {
        Ok(PeerFrame::Refused(error)) => error.message,
        _ => "this is not the peer port of a node".to_owned(),
    }))
}

fn connect(address: &str) -> io::Result<TcpStream> {
    let mut result = Err(ErrorKind::NotFound.into());
    for address in address.to_socket_addrs()? {
        result = result.or_else(|_| TcpStream::connect_timeout(&address, TIMEOUT));
    }
    result
}

fn exchange(
    stream: TcpStream,
    address: &str,
    tls: Option<&ClientTls>,
    request: &Survey,
) -> io::Result<Vec<u8>> {
    let limit = after(CLOCK.now(), TIMEOUT);
    let mut socket = Socket::open(stream, address, tls, limit)?;
    let mut output = Vec::new();
    request.encode(&mut output).map_err(io::Error::other)?;
    socket.send(&output, limit)?;

    let mut input = Vec::new();
    let mut chunk = [0; 4 << 10];
    while let Decoded::Incomplete { .. } =
        frame::decode(&input, CrcPolicy::Required).map_err(io::Error::other)?
    {
        match socket.read(&mut chunk, left(limit)) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(len) => input.extend(&chunk[..len]),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(input)
}
