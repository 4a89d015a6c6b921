//! Calls with several steps have one deadline. The tests count attempts, and measure no time.

use super::*;
use beachdb_base::LeaseId;
use beachdb_proto::{LeaseReply, Registered};
use std::sync::Barrier;

const SHORT: Duration = Duration::from_millis(100);

/// A server with one thread for each connection. It sends no reply if `script` returns `None`.
fn concurrent(script: impl Fn(Opcode) -> Option<Response> + Send + Sync + 'static) -> String {
    let script = Arc::new(script);
    let (endpoint, _) = serve(move |_, mut peer| {
        let script = Arc::clone(&script);
        std::thread::spawn(move || {
            while let Some((opcode, id, _)) = peer.request() {
                if let Some(response) = script(Opcode::from_u8(opcode).unwrap()) {
                    peer.reply(opcode, id, &response);
                }
            }
        });
    });
    endpoint
}

fn granted() -> Response {
    let lease = LeaseInfo { id: LeaseId(1), ttl_ms: 3_600_000, ..LeaseInfo::default() };
    Response::Leases(LeaseReply { leases: vec![lease], ..LeaseReply::default() })
}

/// Guarantee: K4
/// Guarantee (client): K4
#[test]
fn revocations_do_not_wait_for_each_other() {
    let all_have_arrived = Barrier::new(4);
    let mut client = client(&concurrent(move |opcode| {
        if opcode == Opcode::LeaseGrant {
            return Some(granted());
        }
        all_have_arrived.wait();
        Some(written(1))
    }));

    let leases = [(); 4].map(|()| client.lease(LONG).unwrap());
    for thread in leases.map(|lease| std::thread::spawn(|| lease.revoke())) {
        assert_eq!(thread.join().unwrap(), Ok(()));
    }
}

#[test]
fn pages_of_a_list_share_one_deadline() {
    let pages = AtomicUsize::new(0);
    let mut client = client(&concurrent(move |_| {
        std::thread::sleep(SHORT / 2);
        let Response::Leases(page) = granted() else { unreachable!() };
        let more = pages.fetch_add(1, Ordering::SeqCst) < 20;
        Some(Response::Leases(LeaseReply { more, ..page }))
    }));
    client.set_timeout(SHORT);
    assert!(client.list_leases().unwrap_err().safe_to_retry());
}

#[test]
fn silent_endpoints_do_not_each_add_a_grace_period() {
    let mute = [(); 8].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let options = ClientOptions::new(mute.iter().map(|it| it.local_addr().unwrap().to_string()));
    let error = Client::with_options(ClientOptions { timeout: SHORT, ..options }).unwrap_err();
    assert!(error.to_string().matches("127.0.0.1").count() < mute.len(), "{error}");
}

#[test]
fn bulk_write_gives_up_during_an_outage() {
    let mut client = client(&concurrent(|opcode| {
        let registered = Registered { client_id: 1, window: 8, applied: SequenceNumber(1) };
        (opcode == Opcode::Register).then_some(Response::Registered(registered))
    }));
    let mut session = client.session().unwrap();
    session.client().set_timeout(SHORT);

    let batches = vec![put_batch("k"); 20];
    for outcomes in [session.write_many(&batches, 1), session.client().write_many(&batches, 1)] {
        assert_eq!(outcomes.len(), batches.len());
        assert!(outcomes[2..].iter().all(|it| matches!(it, Err(ClientError::NotSent { .. }))));
    }
}

#[test]
fn reply_that_keeps_arriving_outlasts_its_share_of_the_time() {
    let (endpoint, _) = serve(|_, mut peer| {
        let (opcode, id, _) = peer.request().unwrap();
        let mut reply = Vec::new();
        Response::Pong.encode(&mut reply, opcode, id);
        for byte in reply {
            peer.raw(&[byte]);
            std::thread::sleep(Duration::from_millis(170));
        }
    });
    let mut client = client_of([&endpoint, &endpoint]);
    client.set_timeout(Duration::from_secs(9));
    assert_eq!((client.ping(), client.retries()), (Ok(()), 0));
}
