//! The operations of a workload as calls of etcd's API. Each request is a framed gRPC body.

use super::rpc::{Method, framed, unframed};
use beachdb_etcd::messages::{
    Empty, HeaderResponse, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
};
use bytes::Bytes;
use std::collections::BTreeMap;

/// A request for the ids of the member and of its leader.
#[must_use]
pub fn status() -> Bytes {
    framed(&Empty {})
}

/// A put of one key.
#[must_use]
pub fn put(key: &[u8], value: &[u8]) -> Bytes {
    framed(&put_request(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)))
}

fn put_request(key: Bytes, value: Bytes) -> PutRequest {
    PutRequest { key, value, ..PutRequest::default() }
}

/// A transaction of puts without a compare. etcd refuses one that puts a key twice.
#[must_use]
pub fn batch(puts: BTreeMap<Vec<u8>, Vec<u8>>) -> Bytes {
    let success = puts.into_iter().map(|(key, value)| RequestOp {
        request_put: Some(put_request(key.into(), value.into())),
        ..RequestOp::default()
    });
    framed(&TxnRequest { success: success.collect(), ..TxnRequest::default() })
}

/// A linearizable read of one key.
#[must_use]
pub fn get(key: &[u8]) -> Bytes {
    framed(&RangeRequest { key: Bytes::copy_from_slice(key), ..RangeRequest::default() })
}

/// A linearizable read of `limit` keys of a range.
#[must_use]
pub fn scan(start: &[u8], end: &[u8], limit: u32) -> Bytes {
    // For etcd, this bound is an open end.
    let bound = |key: &[u8]| Bytes::copy_from_slice(if key.is_empty() { b"\0" } else { key });
    framed(&RangeRequest {
        key: bound(start),
        range_end: bound(end),
        limit: limit.into(),
        ..RangeRequest::default()
    })
}

/// Checks a response. Returns false if it belongs to a read that has found no key.
pub fn has_found(method: Method, body: Bytes) -> Result<bool, String> {
    let (header, found) = if method == Method::Range {
        let response: RangeResponse = unframed(body)?;
        (response.header, !response.kvs.is_empty())
    } else {
        (unframed::<HeaderResponse>(body)?.header, true)
    };
    match header {
        Some(header) if header.revision != 0 => Ok(found),
        _ => Err("a response whose header has no revision".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // What etcdctl 3.4.23 and etcd 3.4.23 sent each other.
    const PUT_REQUEST: &str = "00000000190a106b65793a303030303030303030303037120568656c6c6f";
    const GET_REQUEST: &str = "00000000120a106b65793a303030303030303030303037";
    const SCAN_REQUEST: &str = "000000000c0a056b65793a301201001802";
    const ONLY_HEADER: &str = "000000001b0a19089b8b87afaaed9ae47d10f3e780cac1d1b4cfd10118032002";
    const GET_RESPONSE: &str = "000000003e0a19089b8b87afaaed9ae47d10f3e780cac1d1b4cfd10118032002\
         121f0a106b65793a3030303030303030303030371003180320012a0568656c6c6f2001";

    fn bytes(hex: &str) -> Bytes {
        let digit = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        (0..hex.len()).step_by(2).map(digit).collect()
    }

    #[test]
    fn requests_match_etcdctl() {
        assert_eq!(put(b"key:000000000007", b"hello"), bytes(PUT_REQUEST));
        assert_eq!(get(b"key:000000000007"), bytes(GET_REQUEST));
        assert_eq!(scan(b"key:0", b"", 2), bytes(SCAN_REQUEST));
    }

    #[test]
    fn batch_is_txn_of_puts() {
        let puts = BTreeMap::from([("a".into(), "1".into()), ("b".into(), "23".into())]);
        assert_eq!(batch(puts), bytes("0000000015120812060a0161120131120912070a016212023233"));
    }

    #[test]
    fn only_an_empty_range_is_a_miss() {
        assert_eq!(has_found(Method::Put, bytes(ONLY_HEADER)), Ok(true));
        assert_eq!(has_found(Method::Range, bytes(ONLY_HEADER)), Ok(false));
        assert_eq!(has_found(Method::Range, bytes(GET_RESPONSE)), Ok(true));
    }

    #[test]
    fn bad_responses_are_refused() {
        let error = |body| has_found(Method::Range, body).unwrap_err();
        assert!(error(bytes("0000000000")).contains("no revision"));
        assert!(error(bytes("0100000000")).contains("compressed"));
        assert!(error(bytes("000000000180")).contains("varint"));
        let whole = bytes(GET_RESPONSE);
        for end in 0..whole.len() {
            assert!(error(whole.slice(..end)).contains("bytes"), "cut at {end}");
        }
    }
}
