use super::input::SPARE_BYTES;
use super::text::INLINE_ID;
use super::*;
use crate::clients::in_flight::FIRST_WINDOW;
use crate::testing::{FakeHost, Recorder};
use beachdb_base::SequenceNumber;
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::{
    CONNECTION_OUTPUT_SOFT_BYTES, MAX_CONNECTION_IN_FLIGHT, MAX_FRAME_BYTES,
    MIN_REQUEST_MEMORY_BYTES,
};
use beachdb_proto::frame::{Decoded, FLAG_NO_CRC};
use beachdb_proto::{Command, Request};
use bytes::Bytes;
use std::ops::Range;

const NOW: Nanos = Nanos(1_000_000_000);
const TIMEOUTS: Timeouts = Timeouts { idle: 60_000_000_000, frame: 10_000_000_000 };

/// The id of each request, and what it asks for.
type TestHost = FakeHost<Vec<(u64, String)>>;

impl Recorder for Vec<(u64, String)> {
    fn request(&mut self, id: u64, request: Request<'_>, _: Range<Nanos>, _: usize) {
        let what = match request {
            Request::Get { key, .. } => format!("get {}", key.escape_ascii()),
            Request::Write { batch, .. } => format!("write {} ops", batch.len()),
            other => other.opcode().name().to_ascii_lowercase(),
        };
        self.push((id, what));
    }

    fn command(&mut self, command: Command<'_>) {
        self.push((command.id, command.operation.opcode().name().to_ascii_lowercase()));
    }
}

fn connect(loopback: bool) -> (Connection, TestHost) {
    (Connection::new(NOW, loopback), TestHost::default())
}

fn get(id: u64, key: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    Request::Get { key, snapshot: SequenceNumber::ZERO }.encode(&mut out, id, 0).unwrap();
    out
}

fn put(id: u64, value: &[u8]) -> Vec<u8> {
    let mut batch = WriteBatch::new();
    batch.put(b"key", value).unwrap();
    let mut out = Vec::new();
    let batch = beachdb_base::batch::BatchRef::parse(batch.as_bytes()).unwrap();
    Request::Write { opcode: Opcode::Put, batch }.encode(&mut out, id, 0).unwrap();
    out
}

/// The request id and the status of each frame in the output.
fn frames(connection: &mut Connection) -> Vec<(u64, u32)> {
    let mut bytes = Vec::new();
    connection.output_mut().write_to(&mut bytes).unwrap();
    let mut rest = &bytes[..];
    let mut found = Vec::new();
    while !rest.is_empty() {
        match frame::decode(rest, CrcPolicy::Required).unwrap() {
            Decoded::Frame { header, consumed, .. } => {
                found.push((header.request_id, header.word));
                rest = &rest[consumed..];
            }
            Decoded::Incomplete { .. } => panic!("half a reply"),
        }
    }
    found
}

fn text(connection: &mut Connection) -> String {
    let mut bytes = Vec::new();
    connection.output_mut().write_to(&mut bytes).unwrap();
    String::from_utf8(bytes).unwrap()
}

fn pong(connection: &mut Connection, id: u64) {
    connection.deliver(NOW, Opcode::Ping, id, Response::Pong.into());
}

#[test]
fn requests_come_out_the_same_however_the_bytes_are_cut() {
    let stream = [get(1, b"a"), put(2, &[7; 5_000]), get(3, b"b"), get(4, b"c")].concat();
    for cut in [1, 2, 7, 23, 24, 25, 100, 5_000, stream.len()] {
        let (mut c, mut host) = connect(false);
        for piece in stream.chunks(cut) {
            assert!(c.wants_bytes());
            c.feed(NOW, piece, &mut host);
        }
        let ids: Vec<u64> = host.asked.iter().map(|(id, _)| *id).collect();
        assert_eq!(ids, [1, 2, 3, 4], "cut {cut}");
        assert_eq!(host.asked[1].1, "write 1 ops");
        assert_eq!((c.held_bytes(), c.input.capacity()), (0, 0), "idle connections hold nothing");
    }
}

#[test]
fn memory_grows_with_the_bytes_that_came_and_not_with_the_length_that_was_announced() {
    let (mut c, mut host) = connect(false);
    let mut head = get(1, b"k")[..24].to_vec();
    head[..4].copy_from_slice(&(MAX_FRAME_BYTES as u32).to_be_bytes());
    c.feed(NOW, &head, &mut host);
    assert!(c.wants_bytes() && c.input.capacity() < 1_000);
    for _ in 0..100 {
        c.feed(NOW, &[0; 1_000], &mut host);
    }
    assert!(c.input.capacity() <= 2 * c.held_bytes() + 2_000, "{}", c.input.capacity());
}

/// A partial request does not keep the memory of a large request that arrived before it.
#[test]
fn the_beginning_of_a_request_does_not_keep_the_memory_of_a_large_one_before_it() {
    let (mut c, mut host) = connect(false);
    let stream = [put(1, &[7; 100_000]), get(2, b"k")].concat();
    let (begun, rest) = stream[..stream.len() - 1].split_at(1_000);
    c.feed(NOW, begun, &mut host);
    c.feed(NOW, rest, &mut host);
    assert_eq!(host.asked.len(), 1);
    assert!(c.held_bytes() > 0 && c.input.capacity() <= SPARE_BYTES, "{}", c.input.capacity());
}

#[test]
fn what_is_no_frame_is_answered_and_closes() {
    let good = get(9, b"key");
    let broken = |at: usize, byte: u8| {
        let mut frame = good.clone();
        frame[at] = byte;
        frame
    };
    let mut short = good.clone();
    short[..4].copy_from_slice(&3_u32.to_be_bytes());
    let mut zero = good.clone();
    zero[..4].copy_from_slice(&0_u32.to_be_bytes());
    let mut long = good.clone();
    long[..4].copy_from_slice(&(MAX_FRAME_BYTES as u32).to_be_bytes());
    for (frame, code, id) in [
        (broken(4, 2), ErrorCode::BadVersion, 9),
        (broken(24, 0xee), ErrorCode::BadCrc, 9),
        (broken(6, 0x80), ErrorCode::BadFrame, 9),
        (broken(7, FLAG_NO_CRC as u8), ErrorCode::NoCrcNotAllowed, 9),
        (short, ErrorCode::BadFrame, 0),
        (zero, ErrorCode::BadFrame, 0),
    ] {
        let (mut c, mut host) = connect(false);
        c.feed(NOW, &[get(1, b"x"), frame, get(2, b"never seen")].concat(), &mut host);
        assert_eq!(host.asked.len(), 1, "{code}");
        assert!(!c.wants_bytes() && !c.finished(), "request 1 is still answered");
        pong(&mut c, 1);
        assert_eq!(frames(&mut c), [(id, code.status()), (1, 0)], "{code}");
        assert!(c.finished());
    }
    // The largest frame is merely slow. A larger length does not fit in the lower three bytes, and
    // a connection whose first byte is not 00 is not binary.
    let (mut c, mut host) = connect(false);
    c.feed(NOW, &long, &mut host);
    assert!(c.wants_bytes());
    let (mut c, mut host) = connect(false);
    c.feed(NOW, &[get(1, b"x"), vec![0xff; 40]].concat(), &mut host);
    assert_eq!(frames(&mut c), [(0, ErrorCode::FrameTooLarge.status())]);
}

#[test]
fn a_frame_without_checksum_is_taken_from_loopback_only() {
    let mut bytes = Vec::new();
    Request::Ping.encode_with_flags(&mut bytes, 5, 0, FLAG_NO_CRC).unwrap();
    let (mut c, mut host) = connect(true);
    c.feed(NOW, &bytes, &mut host);
    assert_eq!(host.asked, [(5, "ping".to_owned())]);
}

#[test]
fn a_bad_request_in_a_good_frame_is_answered_and_the_connection_goes_on() {
    let (mut c, mut host) = connect(false);
    let mut unknown = Vec::new();
    frame::begin(&mut unknown, 99, 0, 7, 0).finish(&mut unknown).unwrap();
    c.feed(NOW, &[unknown, get(8, b""), get(9, b"k")].concat(), &mut host);
    assert_eq!(host.asked, [(9, "get k".to_owned())]);
    let codes = [(7, ErrorCode::UnknownOpcode.status()), (8, ErrorCode::BadRequest.status())];
    assert_eq!(frames(&mut c), codes);
    assert!(c.wants_bytes());
}

#[test]
fn an_id_in_flight_is_refused_and_the_first_request_still_answered() {
    let (mut c, mut host) = connect(false);
    c.feed(NOW, &[get(1, b"a"), get(1, b"b")].concat(), &mut host);
    assert_eq!(frames(&mut c), [(1, ErrorCode::DuplicateRequestId.status())]);
    pong(&mut c, 1);
    assert_eq!(frames(&mut c), [(1, 0)]);
    c.feed(NOW, &get(1, b"again"), &mut host);
    assert_eq!(host.asked.len(), 2, "an answered id may be used again");
}

#[test]
fn too_many_in_flight_pauses_and_answers_widen_the_window() {
    const MANY: u64 = 3 * MAX_CONNECTION_IN_FLIGHT as u64;
    let (mut c, mut host) = connect(false);
    let many: Vec<u8> = (0..MANY).flat_map(|id| get(id, b"k")).collect();
    c.feed(NOW, &many, &mut host);
    assert_eq!(host.asked.len(), FIRST_WINDOW);
    assert!(!c.wants_bytes() && !c.can_resume());
    let mut widest = 0;
    for id in 0..MANY {
        pong(&mut c, id);
        c.output_mut().write_to(&mut std::io::sink()).unwrap();
        assert!(c.can_resume() || c.held_bytes() == 0, "reply {id}");
        c.advance(NOW, &mut host);
        widest = widest.max(host.asked.len() - 1 - id as usize);
    }
    assert_eq!((host.asked.len() as u64, c.held_bytes()), (MANY, 0));
    assert_eq!(widest, MAX_CONNECTION_IN_FLIGHT);
    assert_eq!(c.check_time(NOW.plus(TIMEOUTS.frame), TIMEOUTS), TimeCheck::InTime);
}

/// A connection with many waiting watches still serves other requests, and is not idle.
#[test]
fn watches_take_no_place_of_other_requests() {
    let watch = |id: u64| {
        let from = SequenceNumber::ZERO;
        let start = b"k";
        let end = b"l";
        let watch = Request::Watch { from, wait_ms: 60_000, max_bytes: 0, start, end };
        let mut out = Vec::new();
        watch.encode(&mut out, id, 0).unwrap();
        out
    };
    let (mut c, mut host) = connect(false);
    let watches: Vec<u8> = (1..=100).flat_map(watch).collect();
    c.feed(NOW, &watches, &mut host);
    assert_eq!(host.asked.len(), 100);
    let gets: Vec<u8> = (101..=110).flat_map(|id| get(id, b"k")).collect();
    c.feed(NOW, &gets, &mut host);
    assert_eq!(host.asked.len(), 100 + FIRST_WINDOW, "the others have their own window");
    for id in 101..=110 {
        pong(&mut c, id);
        c.advance(NOW, &mut host);
    }
    assert_eq!(host.asked.len(), 110);
    frames(&mut c);
    assert_eq!(c.check_time(NOW.plus(2 * TIMEOUTS.idle), TIMEOUTS), TimeCheck::InTime);
    assert_eq!(c.idle_since(), None);
    let endless: Vec<u8> = (200..=5_000).flat_map(watch).collect();
    c.feed(NOW, &endless, &mut host);
    while c.can_resume() {
        c.advance(NOW, &mut host);
    }
    assert_eq!(c.requests_in_flight(), 2 * MAX_CONNECTION_IN_FLIGHT, "they are bounded, too");
}

fn trusted(host: &mut TestHost) -> Connection {
    let mut c = Connection::new(NOW, false);
    for id in 1..=MAX_CONNECTION_IN_FLIGHT as u64 {
        c.feed(NOW, &get(id, b"k"), host);
        pong(&mut c, id);
    }
    frames(&mut c);
    host.asked.clear();
    c
}

#[test]
fn many_requests_are_taken_in_rounds() {
    let mut host = TestHost::default();
    let mut c = trusted(&mut host);
    let burst: Vec<u8> = (1..=300).flat_map(|id| get(id, b"k")).collect();
    c.feed(NOW, &burst, &mut host);
    for round in 1..3 {
        assert_eq!(host.asked.len(), round * REQUESTS_PER_ROUND);
        assert!(c.can_resume() && !c.wants_bytes());
        c.advance(NOW, &mut host);
    }
    assert_eq!(host.asked.len(), 300);
    assert!(!c.can_resume() && c.wants_bytes());
}

#[test]
fn requests_in_flight_are_bounded_in_bytes_too() {
    let mut host = TestHost::default();
    let mut c = trusted(&mut host);
    let large = vec![7; 5 << 20];
    let mut id = 0;
    while c.wants_bytes() {
        id += 1;
        c.feed(NOW, &put(id, &large), &mut host);
    }
    assert_eq!(id, 4, "the one that reaches 16 MiB is the last");
    pong(&mut c, 1);
    assert!(c.can_resume() || c.wants_bytes(), "an answer frees a place");
}

#[test]
fn where_memory_is_short_a_connection_has_fewer_bytes_in_flight() {
    let memory = RequestMemory::of(MIN_REQUEST_MEMORY_BYTES);
    let mut c = Connection::new(NOW, true).within(&memory);
    for (id, wants_more) in [(1, true), (2, false)] {
        c.feed(NOW, &put(id, &[7; 1 << 20]), &mut TestHost::default());
        assert_eq!(c.wants_bytes(), wants_more, "{id}");
    }
}

#[test]
fn a_connection_that_is_refused_is_read_more_slowly_until_it_is_served_again() {
    let mut host = TestHost::default();
    let mut c = trusted(&mut host);
    c.feed(NOW, &(1..=9).flat_map(|id| get(id, b"k")).collect::<Vec<u8>>(), &mut host);
    let busy = Response::Error(ErrorReply::new(ErrorCode::Busy, Effect::None, "queue: full"));
    for id in 1..=2 {
        c.deliver(NOW, Opcode::Get, id, busy.clone().into());
    }
    assert_eq!(c.in_flight.window(), MAX_CONNECTION_IN_FLIGHT / 4);
    pong(&mut c, 3);
    assert_eq!(c.in_flight.window(), MAX_CONNECTION_IN_FLIGHT / 4 + 1);
    for id in 4..=9 {
        c.deliver(NOW, Opcode::Get, id, busy.clone().into());
    }
    assert_eq!(c.in_flight.window(), FIRST_WINDOW, "and never stopped");
}

/// A limited number of refused requests occupy no place in the window, so that their replies leave
/// in one write.
#[test]
fn a_few_are_refused_together_and_no_more_than_before_are_admitted() {
    let many = |ids: std::ops::Range<u64>| ids.flat_map(|id| get(id, b"k")).collect::<Vec<u8>>();
    let (mut c, mut host) = connect(false);
    c.feed(NOW, &many(1..FIRST_WINDOW as u64), &mut host);
    assert_eq!(host.asked.len(), FIRST_WINDOW - 1);
    let mut refusing = TestHost { is_busy: true, ..TestHost::default() };
    c.feed(NOW, &many(10..30), &mut refusing);
    assert_eq!(refusing.asked.len(), 1 + FIRST_WINDOW);
    assert!(!c.can_resume(), "not before they are answered");
    let busy = Response::Error(ErrorReply::new(ErrorCode::Busy, Effect::None, "queue: full"));
    for id in 10..=10 + FIRST_WINDOW as u64 {
        c.deliver(NOW, Opcode::Get, id, busy.clone().into());
    }
    c.advance(NOW, &mut host);
    assert_eq!(host.asked.len(), FIRST_WINDOW, "there was one place");
}

#[test]
fn large_replies_narrow_the_window_and_small_ones_widen_it_again() {
    let (mut c, mut host) = connect(false);
    let seq = SequenceNumber(1);
    let reply = |c: &mut Connection, id: u64, size: usize| {
        let value = Bytes::from(vec![1; size]);
        c.deliver(NOW, Opcode::Get, id, Response::Value { seq, applied: seq, value }.into());
        c.output_mut().write_to(&mut std::io::sink()).unwrap();
        c.in_flight.most_in_flight()
    };
    let many: Vec<u8> = (0..500).flat_map(|id| get(id, b"k")).collect();
    c.feed(NOW, &many, &mut host);
    let mut narrowest = usize::MAX;
    for id in 0..500 {
        let most = reply(&mut c, id, if id == 100 { CONNECTION_OUTPUT_SOFT_BYTES } else { 100 });
        narrowest = narrowest.min(most);
        c.advance(NOW, &mut host);
    }
    assert_eq!(narrowest, 1);
    assert!(c.in_flight.most_in_flight() > 400, "{}", c.in_flight.most_in_flight());
}

#[test]
fn unsent_replies_pause_reading_until_they_are_taken() {
    let (mut c, mut host) = connect(false);
    c.feed(NOW, &get(1, b"k"), &mut host);
    let value = Bytes::from(vec![1; CONNECTION_OUTPUT_SOFT_BYTES]);
    let applied = SequenceNumber(1);
    c.deliver(NOW, Opcode::Get, 1, Response::Value { seq: applied, applied, value }.into());
    assert!(!c.wants_bytes());
    assert_eq!(frames(&mut c).len(), 1);
    assert!(c.wants_bytes());
}

#[test]
fn text_commands_of_different_kinds_are_taken_one_at_a_time() {
    let (mut c, mut host) = connect(false);
    c.feed(NOW, b"PING\r\n\nGET k\nNONSENSE\nPUT k v\nQUIT\nPING\n", &mut host);
    assert_eq!(host.asked.len(), 1);
    let mut transcript = String::new();
    while !c.finished() {
        if c.requests_in_flight() > 0 {
            pong(&mut c, INLINE_ID);
        }
        transcript += &text(&mut c);
        if c.can_resume() {
            c.advance(NOW, &mut host);
        }
    }
    assert_eq!(host.asked.len(), 3, "nothing is taken after QUIT");
    let lines: Vec<&str> = transcript.lines().collect();
    assert_eq!(lines[..2], ["PONG", "PONG"]);
    assert!(lines[2].starts_with("ERR BAD_REQUEST"), "{}", lines[2]);
    assert_eq!(lines[3..], ["PONG", "BYE"]);
}

fn value(connection: &mut Connection, id: u64, applied: u64) {
    let (seq, value) = (SequenceNumber(applied), applied.to_string().into());
    let response = Response::Value { seq, applied: seq, value };
    connection.deliver(NOW, Opcode::Get, id, response.into());
}

fn written(connection: &mut Connection, id: u64, seq: u64) {
    let (index, seq) = (beachdb_base::LogIndex(seq), SequenceNumber(seq));
    let response = Response::Written { index, first_seq: seq, last_seq: seq };
    connection.deliver(NOW, Opcode::Put, id, response.into());
}

fn busy(connection: &mut Connection, opcode: Opcode, id: u64) {
    let error = ErrorReply::new(ErrorCode::Busy, Effect::refused(opcode), "full");
    connection.deliver(NOW, opcode, id, Response::Error(error).into());
}

/// The first two words of each line in the output.
fn replies(connection: &mut Connection) -> Vec<String> {
    let words = |line: &str| Vec::from_iter(line.split(' ').take(2)).join(" ");
    text(connection).lines().map(words).collect()
}

#[test]
fn text_writes_overlap_and_a_get_waits_for_them() {
    let (mut c, mut host) = connect(false);
    c.feed(NOW, b"PUT a 1\nDEL b\nPUT c 3\nGET a\nGET b\nPUT d 4\n", &mut host);
    assert_eq!(host.asked.len(), 3);
    written(&mut c, 2, 12);
    busy(&mut c, Opcode::Put, 1);
    assert!(replies(&mut c).is_empty() && !c.can_resume());
    written(&mut c, 0, 11);
    assert_eq!(replies(&mut c), ["OK seq=11", "ERR BUSY", "OK seq=12"]);

    c.advance(NOW, &mut host);
    assert_eq!(host.asked[3..], [(0, "get a".to_owned()), (1, "get b".to_owned())]);
}

#[test]
fn overlapping_gets_are_repeated_instead_of_refused() {
    let (mut c, mut host) = connect(false);
    c.feed(NOW, b"GET a\nGET b\nGET c\nPING\n", &mut host);
    value(&mut c, 0, 1);
    busy(&mut c, Opcode::Get, 1);
    value(&mut c, 2, 2);
    assert_eq!(replies(&mut c), ["VALUE 1"]);

    c.advance(NOW, &mut host);
    assert_eq!(host.asked[3..], [(0, "get b".to_owned()), (1, "get c".to_owned())]);
    // A lone GET would have been refused, too.
    busy(&mut c, Opcode::Get, 0);
    value(&mut c, 1, 3);
    assert_eq!(replies(&mut c), ["ERR BUSY", "VALUE 3"]);
}

#[test]
fn overlapping_gets_never_go_back_in_time() {
    let (mut c, mut host) = connect(false);
    c.feed(NOW, b"GET flag\nGET data\n", &mut host);
    c.feed_end(NOW, &mut host);
    value(&mut c, 1, 5);
    value(&mut c, 0, 6);
    assert_eq!(replies(&mut c), ["VALUE 6"]);

    c.advance(NOW, &mut host);
    assert_eq!(host.asked[2..], [(0, "get data".to_owned())]);
    value(&mut c, 0, 7);
    assert_eq!(replies(&mut c), ["VALUE 7"]);
    c.advance(NOW, &mut host);
    assert!(c.finished());
}

#[test]
fn goodbye_keeps_the_places_of_overlapping_replies() {
    let (mut c, mut host) = connect(false);
    c.feed(NOW, b"PUT a 1\nPUT b 2\nPUT c 3\n", &mut host);
    written(&mut c, 1, 12);
    c.say_goodbye(NOW);
    assert_eq!(replies(&mut c), ["ERR SHUTTING_DOWN", "OK seq=12", "ERR SHUTTING_DOWN"]);
}

#[test]
fn closing_connection_answers_each_get_and_never_goes_back_in_time() {
    for node_refuses in [false, true] {
        let (mut c, mut host) = connect(false);
        c.feed(NOW, b"GET a\nGET b\nGET c\n", &mut host);
        value(&mut c, 1, 5);
        value(&mut c, 0, 6);
        if node_refuses {
            c.deliver(NOW, Opcode::Get, 2, Response::Error(goodbye()).into());
        }
        c.say_goodbye(NOW);
        assert_eq!(replies(&mut c), ["VALUE 6", "ERR BUSY", "ERR SHUTTING_DOWN"]);
    }
}

#[test]
fn the_last_line_needs_no_line_end() {
    let (mut c, mut host) = connect(false);
    c.feed(NOW, b"PI", &mut host);
    c.feed(NOW, b"NG", &mut host);
    c.feed_end(NOW, &mut host);
    assert_eq!(host.asked.len(), 1);
    assert!(!c.finished());
    pong(&mut c, INLINE_ID);
    assert_eq!(text(&mut c), "PONG\n");
    c.advance(NOW, &mut host);
    assert!(c.finished());
}

/// A write without a line end is refused when the input ends, because the line may be cut off.
#[test]
fn a_write_that_may_be_cut_off_is_refused() {
    for line in ["PUT k 12", "DEL user/1", "DELRANGE a b"] {
        let (mut c, mut host) = connect(false);
        c.feed(NOW, line.as_bytes(), &mut host);
        c.feed_end(NOW, &mut host);
        assert!(host.asked.is_empty(), "{line}");
        assert!(text(&mut c).starts_with("ERR BAD_REQUEST effect=not_applied"), "{line}");
        assert!(c.finished());
    }
}

#[test]
fn cut_frame_is_refused_after_all_replies() {
    // Some of the complete frames wait in the input, because they exceed the window.
    let complete = 2 * FIRST_WINDOW as u64;
    let last = get(99, b"k");
    for len in 1..last.len() {
        let (mut c, mut host) = connect(false);
        let mut stream: Vec<u8> = (1..=complete).flat_map(|id| get(id, b"k")).collect();
        stream.extend(&last[..len]);
        c.feed(NOW, &stream, &mut host);
        c.feed_end(NOW, &mut host);
        for id in 1..=complete {
            assert!(!c.finished());
            c.advance(NOW, &mut host);
            pong(&mut c, id);
        }

        let mut expected: Vec<_> = (1..=complete).map(|id| (id, 0)).collect();
        expected.push((if len < frame::HEADER_BYTES { 0 } else { 99 }, ErrorCode::BadFrame as u32));
        assert_eq!(frames(&mut c), expected, "{len} bytes");
        assert!(c.finished());
    }
}

#[test]
fn http_tls_and_noise_are_told_what_this_port_speaks() {
    for (bytes, answer) in [
        (&b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"[..], &b"HTTP/1.1 400"[..]),
        (b"PUT /k HTTP/1.1\r\n\r\n", b"HTTP/1.1 400"),
        (b"\x16\x03\x01\x02\x00\x01", b"\x15\x03"),
        (b"\xff\xfe\xfd", b"ERR WRONG_PROTOCOL"),
    ] {
        let (mut c, mut host) = connect(true);
        c.feed(NOW, bytes, &mut host);
        let mut said = Vec::new();
        c.output_mut().write_to(&mut said).unwrap();
        assert!(said.starts_with(answer), "{}", said.escape_ascii());
        assert!(c.finished() && host.asked.is_empty());
    }
}

#[test]
fn an_endless_line_is_refused() {
    let (mut c, mut host) = connect(true);
    c.feed(NOW, &[b'x'; MAX_INLINE_BYTES], &mut host);
    assert!(c.wants_bytes());
    c.feed(NOW, b"x", &mut host);
    assert!(text(&mut c).starts_with("ERR FRAME_TOO_LARGE"));
    assert!(c.finished());
}

/// A text command may arrive byte by byte, up to the limit for its length.
#[test]
fn a_line_may_come_byte_by_byte() {
    for (needs_login, most) in [(true, MAX_LOGIN_FRAME_BYTES), (false, MAX_INLINE_BYTES)] {
        let mut c = Connection::new(NOW, true);
        let mut host = TestHost { needs_login, ..TestHost::default() };
        for byte in b"get k\n" {
            assert!(host.asked.is_empty() && c.wants_bytes());
            c.feed(NOW, &[*byte], &mut host);
        }
        assert_eq!(host.asked[0].1, "get k");
        let mut c = Connection::new(NOW, true);
        for _ in 0..most {
            c.feed(NOW, b"x", &mut host);
        }
        assert_eq!((c.wants_bytes(), c.held_bytes()), (true, most));
        c.feed(NOW, b"x", &mut host);
        assert!(text(&mut c).starts_with("ERR FRAME_TOO_LARGE") && c.finished());
    }
}

#[test]
fn a_slow_frame_an_idle_connection_and_a_deaf_one_are_given_up() {
    let frame = NOW.plus(TIMEOUTS.frame + 1);
    let idle = NOW.plus(TIMEOUTS.idle + 1);
    let mut host = TestHost::default();
    // Half a frame: even if a byte comes now and then.
    let mut c = Connection::new(NOW, true);
    c.feed(NOW, &get(1, b"key")[..10], &mut host);
    c.feed(NOW.plus(TIMEOUTS.frame), &get(1, b"key")[10..11], &mut host);
    assert_eq!(c.check_time(NOW.plus(TIMEOUTS.frame), TIMEOUTS), TimeCheck::InTime);
    assert_eq!(c.check_time(frame, TIMEOUTS), TimeCheck::TimedOut);
    assert_eq!(frames(&mut c), [(0, ErrorCode::SlowFrame.status())]);
    // Half a line is answered as text.
    let mut c = Connection::new(NOW, true);
    c.feed(NOW, b"GET ", &mut host);
    assert_eq!(c.check_time(frame, TIMEOUTS), TimeCheck::TimedOut);
    assert!(text(&mut c).starts_with("ERR SLOW_FRAME"));
    // Nothing at all.
    let mut c = Connection::new(NOW, true);
    assert_eq!(c.check_time(frame, TIMEOUTS), TimeCheck::InTime);
    assert_eq!(c.check_time(idle, TIMEOUTS), TimeCheck::TimedOut);
    assert_eq!(frames(&mut c), [(0, ErrorCode::IdleTimeout.status())]);
    // A client that waits for a reply is not idle. A client that does not read the reply is deaf.
    let mut c = Connection::new(NOW, true);
    c.feed(NOW, &get(1, b"key"), &mut host);
    assert_eq!(c.check_time(idle, TIMEOUTS), TimeCheck::InTime);
    c.deliver(idle, Opcode::Ping, 1, Response::Pong.into());
    assert_eq!(c.check_time(idle, TIMEOUTS), TimeCheck::InTime);
    assert_eq!(c.check_time(idle.plus(TIMEOUTS.frame + 1), TIMEOUTS), TimeCheck::NotReading);
}

/// Pending requests are answered after a slow frame has been refused.
#[test]
fn what_is_in_flight_is_answered_after_a_slow_frame_was_given_up() {
    let (mut c, mut host) = connect(true);
    c.feed(NOW, &[&get(1, b"k")[..], &get(2, b"k")[..30]].concat(), &mut host);
    let late = NOW.plus(TIMEOUTS.frame + 1);
    assert_eq!(c.check_time(late, TIMEOUTS), TimeCheck::TimedOut);
    assert_eq!(frames(&mut c), [(0, ErrorCode::SlowFrame.status())]);
    assert_eq!(c.check_time(late.plus(1), TIMEOUTS), TimeCheck::InTime);
    pong(&mut c, 1);
    assert_eq!(frames(&mut c), [(1, 0)]);
    assert!(c.finished());
}

/// The time limit of a frame does not run while the server does not read the connection.
#[test]
fn a_frame_is_not_slow_while_the_server_does_not_read_it() {
    let (mut c, mut host) = connect(false);
    let bytes = [get(1, b"slow"), get(2, b"large"), get(3, b"half")[..30].to_vec()].concat();
    c.feed(NOW, &bytes, &mut host);
    let seq = SequenceNumber(1);
    let value = Bytes::from(vec![1; CONNECTION_OUTPUT_SOFT_BYTES]);
    c.deliver(NOW, Opcode::Get, 2, Response::Value { seq, applied: seq, value }.into());
    assert_eq!(frames(&mut c), [(2, 0)]);
    let late = NOW.plus(2 * TIMEOUTS.frame);
    assert!(!c.wants_bytes());
    assert_eq!(c.check_time(late, TIMEOUTS), TimeCheck::InTime);
    pong(&mut c, 1);
    assert_eq!(frames(&mut c), [(1, 0)]);
    assert!(c.wants_bytes());
    assert_eq!(c.check_time(late.plus(TIMEOUTS.frame), TIMEOUTS), TimeCheck::InTime);
    assert_eq!(c.check_time(late.plus(TIMEOUTS.frame + 1), TIMEOUTS), TimeCheck::TimedOut);
}

/// A request gets more time as its bytes arrive, so that a large value can be written over a slow
/// network.
/// Guarantee: M4
#[test]
fn a_large_request_has_the_time_that_a_slow_network_takes() {
    let (mut c, mut host) = connect(true);
    let mut now = NOW;
    let large = put(1, &vec![7; 4 << 20]);
    // 1 Mbit a second.
    for piece in large.chunks(125_000) {
        assert_eq!(c.check_time(now, TIMEOUTS), TimeCheck::InTime);
        c.feed(now, piece, &mut host);
        now = now.plus(1_000_000_000);
    }
    assert_eq!(host.asked, [(1, "write 1 ops".to_owned())]);
    assert!(now > NOW.plus(3 * TIMEOUTS.frame));
    // The rest of a skipped frame gets extra time too, unless the client stops sending.
    c.feed(now, &large[..1 << 20], &mut host);
    assert!(c.skip_partial_frame(now, 250));
    assert_eq!(frames(&mut c), [(1, ErrorCode::Busy.status())]);
    let last = now.plus(TIMEOUTS.frame);
    c.feed(last, b"more", &mut host);
    assert_eq!(c.check_time(last.plus(TIMEOUTS.frame), TIMEOUTS), TimeCheck::InTime);
    assert_eq!(c.check_time(last.plus(TIMEOUTS.frame + 1), TIMEOUTS), TimeCheck::TimedOut);
}

#[test]
fn a_large_half_frame_can_be_skipped_and_is_answered_busy() {
    let (mut c, mut host) = connect(true);
    let large = put(5, &[9; 200_000]);
    c.feed(NOW, &large[..100_000], &mut host);
    assert!(c.skip_partial_frame(NOW, 250));
    let mut sent = Vec::new();
    c.output_mut().write_to(&mut sent).unwrap();
    let Decoded::Frame { header, body, .. } = frame::decode(&sent, CrcPolicy::Required).unwrap()
    else {
        panic!("half a reply")
    };
    match Response::decode(&header, &Bytes::copy_from_slice(body)).unwrap() {
        Response::Error(e) => assert_eq!((e.code, e.retry_after_ms), (ErrorCode::Busy, 250)),
        other => panic!("{other:?}"),
    }
    assert_eq!(header.request_id, 5);
    assert_eq!(c.held_bytes(), 0);
    c.feed(NOW, &large[100_000..150_000], &mut host);
    c.feed(NOW, &[large[150_000..].to_vec(), get(6, b"k")].concat(), &mut host);
    assert_eq!(host.asked, [(6, "get k".to_owned())]);
    assert!(!c.skip_partial_frame(NOW, 250));
}

/// A frame that follows a skipped one has its own time limit.
#[test]
fn a_frame_behind_a_skipped_one_has_its_own_time() {
    let (mut c, mut host) = connect(true);
    let large = put(5, &[9; 200_000]);
    let late = NOW.plus(TIMEOUTS.frame);
    c.feed(NOW, &large[..100_000], &mut host);
    assert!(c.skip_partial_frame(NOW, 250));
    assert_eq!(frames(&mut c), [(5, ErrorCode::Busy.status())]);
    c.feed(late, &[&large[100_000..], &get(6, b"k")[..30]].concat(), &mut host);
    assert_eq!(c.check_time(late.plus(TIMEOUTS.frame), TIMEOUTS), TimeCheck::InTime);
    assert_eq!(c.check_time(late.plus(TIMEOUTS.frame + 1), TIMEOUTS), TimeCheck::TimedOut);
}

#[test]
fn no_large_frame_is_collected_of_who_has_not_logged_in() {
    let mut c = Connection::new(NOW, true);
    let mut host = TestHost { needs_login: true, ..TestHost::default() };
    let large = put(5, &[9; 2 * MAX_LOGIN_FRAME_BYTES]);
    c.feed(NOW, &large[..100], &mut host);
    assert_eq!(
        (frames(&mut c), c.held_bytes()),
        (vec![(5, ErrorCode::Unauthenticated.status())], 0)
    );
    c.feed(NOW, &large[100..5_000], &mut host);
    let small = get(6, b"k");
    c.feed(NOW, &[&large[5_000..], &small[..30]].concat(), &mut host);
    assert_eq!(c.held_bytes(), 30, "HELLO and AUTH may come in pieces");
    c.feed(NOW, &small[30..], &mut host);
    assert_eq!(host.asked, [(6, "get k".to_owned())]);
}

#[test]
fn no_long_line_is_collected_of_who_has_not_logged_in() {
    let half = vec![b'x'; MAX_LOGIN_FRAME_BYTES + 1];
    for needs_login in [true, false] {
        let mut c = Connection::new(NOW, true);
        let mut host = TestHost { needs_login, ..TestHost::default() };
        c.feed(NOW, &half, &mut host);
        assert_eq!((c.held_bytes() == 0, c.output().is_empty()), (needs_login, !needs_login));
    }
}

#[test]
fn half_a_line_whose_memory_others_need_ends_its_connection() {
    let (mut c, mut host) = connect(true);
    assert!(!c.refuse_partial(NOW), "there is none");
    c.feed(NOW, b"PUT tide hi", &mut host);
    assert!(!c.skip_partial_frame(NOW, 250) && c.refuse_partial(NOW));
    assert_eq!(c.held_bytes(), 0);
    assert!(!c.output().is_empty() && !c.refuse_partial(NOW), "it is told once");
}

#[test]
fn the_goodbye_follows_the_answers_and_says_that_nothing_else_was_taken() {
    let goodbye = (0, ErrorCode::ShuttingDown.status());
    // The cases are: no request, all requests answered, half a frame, and a frame after a pause.
    let many: Vec<u8> = (1..=8).flat_map(|id| get(id, b"k")).collect();
    for bytes in [&[][..], &get(1, b"k"), &get(1, b"k")[..30], &many] {
        let (mut c, mut host) = connect(false);
        c.feed(NOW, bytes, &mut host);
        for (id, _) in &host.asked {
            pong(&mut c, *id);
        }
        c.say_goodbye(NOW);
        let said = frames(&mut c);
        assert_eq!(said.len(), host.asked.len() + 1, "{said:?}");
        assert_eq!(said.last(), Some(&goodbye));
        assert!(c.finished() && c.held_bytes() == 0);
        c.feed(NOW, &get(9, b"late"), &mut host);
        c.say_goodbye(NOW);
        assert!(frames(&mut c).is_empty(), "once");
    }
    // A request that reached the node after the drain gets no reply.
    let (mut c, mut host) = connect(false);
    c.feed(NOW, &get(1, b"k"), &mut host);
    c.say_goodbye(NOW);
    assert_eq!(frames(&mut c), [goodbye]);
    assert!(c.finished());
}

#[test]
fn a_refusal_of_a_server_that_stops_is_followed_by_the_goodbye_when_the_others_are_answered() {
    let (mut c, mut host) = connect(false);
    let half = get(3, b"never taken")[..30].to_vec();
    c.feed(NOW, &[get(1, b"a"), get(2, b"b"), half].concat(), &mut host);
    let stops = ErrorReply::new(ErrorCode::ShuttingDown, Effect::None, "it stops");
    c.deliver(NOW, Opcode::Get, 2, Response::Error(stops.clone()).into());
    let status = ErrorCode::ShuttingDown.status();
    assert_eq!(frames(&mut c), [(2, status)]);
    // The partial frame is dropped, so it does not count as slow.
    assert_eq!(c.check_time(NOW.plus(TIMEOUTS.frame + 1), TIMEOUTS), TimeCheck::InTime);
    c.feed(NOW, &get(4, b"never taken"), &mut host);
    pong(&mut c, 1);
    assert_eq!(frames(&mut c), [(1, 0), (0, status)]);
    assert!(c.finished() && host.asked.len() == 2);
    // A text client reads the goodbye in the reply to its command. An idle text client gets it
    // separately.
    let mut c = Connection::new(NOW, false);
    c.feed(NOW, b"GET k\nGET l\n", &mut host);
    c.deliver(NOW, Opcode::Get, INLINE_ID, Response::Error(stops).into());
    c.say_goodbye(NOW);
    assert_eq!(text(&mut c).lines().count(), 1);
    let mut c = Connection::new(NOW, false);
    c.feed(NOW, b"GET ", &mut host);
    c.say_goodbye(NOW);
    assert!(text(&mut c).starts_with("ERR SHUTTING_DOWN"));
}

#[test]
fn txn_result_that_does_not_fit_is_replaced_by_its_effect() {
    use beachdb_base::txn::{Entry, OpResult, TxnResult};
    let c = Connection::new(NOW, false);
    let seq = SequenceNumber(1);
    let refusal = |changes: &[OpResult], value_bytes| {
        let key = Bytes::from_static(b"k");
        let value = Bytes::from(vec![0; value_bytes]);
        let entry = Entry {
            key,
            value,
            version: 1,
            created: seq,
            modified: seq,
            lease: Default::default(),
        };
        let read = OpResult::Read { entries: vec![entry], more: false, count: None };
        // The changes are in a nested transaction.
        let nested = OpResult::Txn(TxnResult { seq, succeeded: true, ops: changes.to_vec() });
        let result = TxnResult { seq, succeeded: true, ops: vec![read, nested] };
        let response = Response::Txn(result);
        assert_eq!(c.refusal(&response, true), None);
        c.refusal(&response, false).map(|refusal| match refusal {
            Response::Error(error) => (error.code, error.effect),
            other => panic!("{other:?}"),
        })
    };
    let put = OpResult::Put;
    let deleted = |count| OpResult::Deleted { count };
    let applied = Some((ErrorCode::ReplyTooLarge, Effect::Applied));
    assert_eq!(refusal(std::slice::from_ref(&put), 1 << 20), applied);
    assert_eq!(refusal(&[deleted(1)], 1 << 20), applied);
    assert_eq!(refusal(&[put], 10), None, "it is small");
    assert_eq!(refusal(&[deleted(0)], 1 << 20), Some((ErrorCode::Busy, Effect::None)));
}

/// The write would otherwise run as the previous user of the connection.
#[test]
fn expired_login_refuses_later_writes() {
    let (mut connection, mut host) = connect(true);
    let token = beachdb_base::access::Secret(b"sand");
    let mut auth = Vec::new();
    Request::Auth(beachdb_proto::AuthRequest { user: "app", token })
        .encode(&mut auth, 1, 0)
        .unwrap();
    connection.feed(NOW, &auth, &mut host);
    let late = ErrorReply::new(ErrorCode::DeadlineExceeded, beachdb_proto::Effect::None, "");
    connection.deliver(NOW, Opcode::Auth, 1, Response::Error(late).into());

    connection.feed(NOW, &put(2, b"value"), &mut host);
    assert_eq!(host.asked, [(1, "auth".to_owned())]);
}

#[test]
fn calls_of_etcd_reach_the_host() {
    let leases = "POST /v3/lease/leases HTTP/1.1\r\nHost:";
    for (head, expected) in [
        (format!("{leases} own"), "ebb"),
        (format!("{leases} other"), "421 Misdirected"),
        ("GET /metrics HTTP/1.1".into(), "tides 2"),
    ] {
        let (mut c, mut host) = connect(true);
        c.feed(NOW, format!("{head}\r\nContent-Length: 2\r\n\r\n{{}}").as_bytes(), &mut host);
        if let Some((id, _)) = host.asked.pop() {
            let error = ErrorReply::new(ErrorCode::BadRequest, Effect::None, "ebb");
            c.deliver(NOW, Opcode::Get, id, Response::Error(error).into());
        }
        c.advance(NOW, &mut host);
        let response = text(&mut c);
        assert!(response.contains(expected), "{head}: {response}");
    }
}
