//! etcd's API as JSON over HTTP/1.1.

use super::Caller;
use crate::op::{Op, TTL_SECONDS, end_of};
use crate::systems::System;
use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Deserializer, Value, json};
use std::io::BufReader;

pub struct Json {
    agent: ureq::Agent,
    endpoint: String,
    mark: u64,
}

fn text(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

/// The path after `/v3/`, and the body.
pub fn request(op: &Op, mark: u64) -> Option<(&'static str, Value)> {
    let put = |key: &str, value: &str| json!({"key": text(key), "value": text(value)});
    let put_if = |key: &str, value: &str, version_is: &str| {
        let compare =
            json!({"key": text(key), "target": "VERSION", "result": version_is, "version": 0});
        json!({"compare": [compare], "success": [{"request_put": put(key, value)}]})
    };
    let range = |prefix: &str, name: &str, option: Value| json!({"key": text(prefix), "range_end": text(end_of(prefix)), name: option});
    let watch = |prefix: &str, prev_kv: bool| {
        let mut create = range(prefix, "start_revision", json!(mark + 1));
        create["prev_kv"] = json!(prev_kv);
        json!({"create_request": create})
    };
    Some(match op {
        Op::Put(key, value) => ("kv/put", put(key, value)),
        Op::PutLeased(key, value, id) => {
            ("kv/put", json!({"key": text(key), "value": text(value), "lease": id.0}))
        }
        Op::Create(key, value) => ("kv/txn", put_if(key, value, "EQUAL")),
        Op::Replace(key, value) => ("kv/txn", put_if(key, value, "GREATER")),
        Op::Batch(pairs, _) => {
            let puts = pairs.iter().map(|(key, value)| json!({"request_put": put(key, value)}));
            ("kv/txn", json!({"success": Vec::from_iter(puts)}))
        }
        Op::Delete(key) => ("kv/deleterange", json!({"key": text(key)})),
        Op::DeletePrefix(prefix) => ("kv/deleterange", range(prefix, "prev_kv", json!(false))),
        Op::Get(key) => ("kv/range", json!({"key": text(key)})),
        Op::GetAtMark(key) => ("kv/range", json!({"key": text(key), "revision": mark})),
        Op::MultiGet(keys) => {
            let gets = keys.iter().map(|key| json!({"request_range": {"key": text(key)}}));
            ("kv/txn", json!({"success": Vec::from_iter(gets)}))
        }
        Op::Page(prefix, limit) => ("kv/range", range(prefix, "limit", json!(limit))),
        Op::Scan(prefix) => ("kv/range", range(prefix, "limit", json!(0))),
        Op::Keys(prefix) => ("kv/range", range(prefix, "keys_only", json!(true))),
        Op::Count(prefix) => ("kv/range", range(prefix, "count_only", json!(true))),
        Op::Replay(prefix, _) => ("watch", watch(prefix, false)),
        Op::ReplayWithPrevious(prefix, _) => ("watch", watch(prefix, true)),
        Op::Grant(id) => ("lease/grant", json!({"ID": id.0, "TTL": TTL_SECONDS})),
        Op::Renew(id) => ("lease/keepalive", json!({"ID": id.0})),
        Op::Revoke(id) => ("lease/revoke", json!({"ID": id.0})),
        Op::LeaseKeys(id) => ("lease/timetolive", json!({"ID": id.0, "keys": true})),
        Op::Leases => ("lease/leases", json!({})),
        Op::Status => ("maintenance/status", json!({})),
        _ => return None,
    })
}

fn len(list: &Value) -> u64 {
    list.as_array().map_or(0, Vec::len) as u64
}

impl Json {
    pub fn connect(system: &System) -> Result<Self> {
        let agent = ureq::Agent::config_builder().proxy(None).build().into();
        let mut json = Self { agent, endpoint: system.endpoints[0].clone(), mark: system.mark };
        json.call(&Op::Get("key".to_owned()))?;
        Ok(json)
    }
}

impl Caller for Json {
    fn call(&mut self, op: &Op) -> Result<u64> {
        let (path, body) = request(op, self.mark).context("the operation is not offered")?;
        let url = format!("http://{}/v3/{path}", self.endpoint);
        let body = self.agent.post(url).send(body.to_string())?.into_body();
        let reader = BufReader::new(body.into_reader());

        // A response is read to its end, so that the connection is used again. A watch has no end.
        let mut items = 0;
        for reply in Deserializer::from_reader(reader).into_iter::<Value>() {
            let reply = reply?;
            items += match op {
                Op::Create(..) | Op::Replace(..) => (reply["succeeded"] == true).into(),
                Op::Get(_) | Op::GetAtMark(_) | Op::Page(..) | Op::Scan(_) | Op::Keys(_) => {
                    len(&reply["kvs"])
                }
                Op::MultiGet(_) => len(&reply["responses"]),
                Op::Count(_) => reply["count"].as_str().context("no count")?.parse()?,
                Op::Replay(..) | Op::ReplayWithPrevious(..) => len(&reply["result"]["events"]),
                Op::Renew(_) => reply["result"]["TTL"].is_string().into(),
                Op::LeaseKeys(_) => len(&reply["keys"]),
                Op::Leases => len(&reply["leases"]),
                _ => reply["header"].is_object().into(),
            };
            if matches!(op, Op::Replay(_, all) | Op::ReplayWithPrevious(_, all) if items >= *all) {
                break;
            }
        }
        Ok(items)
    }
}
