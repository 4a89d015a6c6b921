//! [`Connection`]: a [`Wire`] whose node has answered HELLO. Its owner handles retries.
//!
//! Invariant: after any error the connection is dropped by its owner; a stream in an unknown state
//! is never reused.

use super::Wire;
use super::attempt::WireError;
use super::deadline::Limits;
use crate::ClientOptions;
use beachdb_base::access::Secret;
use beachdb_base::{Nanos, RegionId};
use beachdb_proto::ClusterIdentity;
use beachdb_proto::documents::MembersStatus;
use beachdb_proto::{AuthRequest, HelloReply, HelloRequest, PROTOCOL_VERSION, Request, Response};
use std::sync::Arc;

/// A connection that has completed HELLO.
#[derive(Clone, Debug)]
pub(crate) struct Connection<W> {
    pub wire: W,
    /// The node is expected to accept a write, because it leads or forwards.
    pub takes_writes: bool,
    greeting: Arc<Greeting>,
    is_logged_in: bool,
}

/// What a node has said about itself.
#[derive(Clone, Debug)]
struct Greeting {
    hello: HelloReply,
    /// `None` if the server does not reveal it.
    identity: Option<ClusterIdentity>,
    region: RegionId,
}

impl<W: Wire> Connection<W> {
    /// Sends HELLO. With `redirect`, it asks the node to redirect writes to the leader.
    pub async fn open(
        mut wire: W,
        options: &ClientOptions,
        redirect: bool,
        deadline: Nanos,
    ) -> Result<Self, WireError> {
        let request = HelloRequest {
            min_version: PROTOCOL_VERSION,
            max_version: PROTOCOL_VERSION,
            name: &options.name,
            cluster: &options.cluster,
            redirect,
        };
        let mut hello = match ask(&mut wire, &Request::Hello(request), deadline).await? {
            Response::Hello(reply) => reply,
            other => return Err(refusal("HELLO", other)),
        };

        let region = hello.region().unwrap_or(RegionId::FIRST);
        let identity = ClusterIdentity::take_from(&mut hello);
        let greeting = Arc::new(Greeting { hello, identity, region });
        Ok(Self { wire, takes_writes: !redirect, greeting, is_logged_in: false })
    }

    pub fn hello(&self) -> &HelloReply {
        &self.greeting.hello
    }

    /// The region and the cluster of the node, if it has revealed them.
    pub fn cluster(&self) -> Option<(RegionId, &ClusterIdentity)> {
        if self.is_blank() {
            return None;
        }
        Some((self.greeting.region, self.greeting.identity.as_ref()?))
    }

    /// Whether the node was still waiting to join a cluster when it answered HELLO.
    pub fn is_blank(&self) -> bool {
        let Greeting { identity, region, .. } = &*self.greeting;
        !region.is_valid() || identity.as_ref().is_some_and(|found| found.uid.is_none())
    }

    /// Makes a request that changes no data.
    pub async fn ask(
        &mut self,
        request: &Request<'_>,
        deadline: Nanos,
    ) -> Result<Response, WireError> {
        ask(&mut self.wire, request, deadline).await
    }

    /// Asks for the members. Returns `None` if the node refuses.
    pub async fn members(&mut self, deadline: Nanos) -> Result<Option<MembersStatus>, WireError> {
        match self.ask(&Request::Members, deadline).await? {
            Response::Members(json) => Ok(serde_json::from_str(&json).ok()),
            Response::Error(_) => Ok(None),
            other => Err(refusal("MEMBERS", other)),
        }
    }

    /// Sends the login of `options`, if there is one and it was not sent before.
    pub async fn log_in(
        &mut self,
        options: &ClientOptions,
        deadline: Nanos,
    ) -> Result<(), WireError> {
        let Some(login) = &options.login else { return Ok(()) };
        if std::mem::replace(&mut self.is_logged_in, true) {
            return Ok(());
        }
        let token = Secret(login.token.reveal().as_bytes());
        match self.ask(&Request::Auth(AuthRequest { user: &login.user, token }), deadline).await? {
            Response::LoggedIn => Ok(()),
            other => Err(refusal("AUTH", other)),
        }
    }
}

/// Why a reply to `request` is not its answer.
pub(super) fn refusal(request: &str, reply: Response) -> WireError {
    match reply {
        Response::Error(reply) => WireError::Closed(reply, 0),
        other => WireError::Protocol(format!("unexpected reply to {request}: {other:?}")),
    }
}

async fn ask(
    wire: &mut impl Wire,
    request: &Request<'_>,
    deadline: Nanos,
) -> Result<Response, WireError> {
    wire.exchange(request, 0, Limits::at(deadline)).await.map_err(|failure| failure.cause)
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the server is a thread")]
mod tests {
    use super::*;

    use beachdb_proto::frame::{self, CrcPolicy, Decoded};
    use std::io::{Read, Write};
    use std::net::TcpListener;

    /// The flag of each HELLO that a client sends until its connection is open.
    fn greetings(follow_leader: bool) -> Vec<bool> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let server = std::thread::spawn(move || {
            let mut stream = listener.accept().unwrap().0;
            let mut flags = Vec::new();
            let mut length = [0; 4];
            while stream.read_exact(&mut length).is_ok() {
                let mut bytes = length.to_vec();
                bytes.resize(u32::from_be_bytes(length) as usize, 0);
                stream.read_exact(&mut bytes[4..]).unwrap();
                let Ok(Decoded::Frame { header, body, .. }) =
                    frame::decode(&bytes, CrcPolicy::Required)
                else {
                    panic!("not a frame")
                };
                let Ok(Request::Hello(hello)) = Request::decode_frame(&header, body) else {
                    panic!("not HELLO")
                };
                flags.push(hello.redirect);
                let response =
                    Response::Hello(HelloReply::with_limits(beachdb_base::NodeId(1), "test", 0));
                let mut out = Vec::new();
                response.encode(&mut out, header.opcode, header.request_id);
                stream.write_all(&out).unwrap();
            }
            flags
        });
        let options = ClientOptions { follow_leader, ..ClientOptions::new([endpoint]) };
        drop(crate::Client::with_options(options).unwrap());
        server.join().unwrap()
    }

    #[test]
    fn hello_asks_for_redirects_if_the_client_follows_the_leader() {
        assert_eq!(greetings(true), [true]);
        assert_eq!(greetings(false), [false]);
    }
}
