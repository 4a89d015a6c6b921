//! Reports of every kind match `report.schema.json`, and the schema describes every field.

use super::server::{Lie, Store, server};
use serde_json::{Map, Value, json};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use testkit::{program, wait_until};

/// Implements the part of JSON Schema that the file uses.
struct Schema(Value);

impl Schema {
    fn read() -> Self {
        Self(serde_json::from_str(include_str!("../../../report.schema.json")).unwrap())
    }

    /// The errors in `value`, with their locations.
    fn errors(&self, value: &Value) -> Vec<String> {
        let mut errors = Vec::new();
        self.check(&self.0, value, "report", &mut errors);
        errors
    }

    fn check(&self, schema: &Value, value: &Value, at: &str, errors: &mut Vec<String>) {
        let mut expect = |good: bool, what: &str, than: &Value| {
            if !good {
                errors.push(format!("{at}: {value} is not {what} {than}"));
            }
        };
        let mut inner: Vec<(&Value, &Value, String)> = Vec::new();
        for (word, than) in schema.as_object().unwrap() {
            match word.as_str() {
                "$schema" | "$id" | "title" | "description" | "$defs" => {}
                "const" => expect(value == than, "the constant", than),
                "enum" => expect(than.as_array().unwrap().contains(value), "one of", than),
                "type" => {
                    let types = than.as_array().map_or(std::slice::from_ref(than), |types| types);
                    expect(types.iter().any(|one| is_a(value, one)), "of type", than);
                }
                "minimum" => {
                    let least = than.as_f64();
                    expect(value.as_f64().is_none_or(|n| Some(n) >= least), "at least", than);
                }
                "required" => {
                    let there = |name: &Value| value.get(name.as_str().unwrap()).is_some();
                    let all = value.is_null() || than.as_array().unwrap().iter().all(there);
                    expect(all, "complete, it must have", than);
                }
                "anyOf" => {
                    let fits = |one: &Value| {
                        let mut errors = Vec::new();
                        self.check(one, value, at, &mut errors);
                        errors.is_empty()
                    };
                    expect(than.as_array().unwrap().iter().any(fits), "any of", than);
                }
                "$ref" => {
                    let path = than.as_str().unwrap().strip_prefix('#').unwrap();
                    inner.push((self.0.pointer(path).unwrap(), value, at.to_owned()));
                }
                "items" => {
                    let items = value.as_array().into_iter().flatten().enumerate();
                    inner.extend(items.map(|(i, item)| (than, item, format!("{at}[{i}]"))));
                }
                "properties" | "additionalProperties" => {
                    let known = schema.get("properties").and_then(Value::as_object);
                    for (name, value) in value.as_object().into_iter().flatten() {
                        let declared = known.and_then(|known| known.get(name));
                        match (word.as_str(), declared) {
                            ("properties", Some(declared)) => {
                                inner.push((declared, value, format!("{at}.{name}")));
                            }
                            ("additionalProperties", None) if than.is_boolean() => {
                                expect(than == true, "allowed to have", &name.as_str().into());
                            }
                            ("additionalProperties", None) => {
                                inner.push((than, value, format!("{at}.{name}")));
                            }
                            _ => {}
                        }
                    }
                }
                other => panic!("this test does not know `{other}`, which the schema has at {at}"),
            }
        }
        for (schema, value, at) in inner {
            self.check(schema, value, &at, errors);
        }
    }
}

fn is_a(value: &Value, name: &Value) -> bool {
    match name.as_str().unwrap() {
        "object" => value.is_object(),
        "array" => value.is_array(),
        "string" => value.is_string(),
        "boolean" => value.is_boolean(),
        "null" => value.is_null(),
        "number" => value.is_number(),
        "integer" => value.is_u64() || value.is_i64(),
        other => panic!("no type is called {other}"),
    }
}

/// Calls `see` with every property that is declared in a schema, at any depth.
fn properties(schema: &Value, see: &mut impl FnMut(&str, &Value, &Map<String, Value>)) {
    if let Some(object) = schema.as_object() {
        let declared = object.get("properties").and_then(Value::as_object);
        for (name, property) in declared.into_iter().flatten() {
            see(name, property, object);
        }
        object.values().for_each(|inner| properties(inner, see));
    }
}

#[test]
fn every_field_is_described_and_always_there() {
    let (schema, mut count) = (Schema::read().0, 0);
    properties(&schema, &mut |name, property, object| {
        let text = property.get("description").and_then(Value::as_str).unwrap_or_default();
        assert!(text.ends_with('.'), "{name} has no description");
        assert!(object["required"].as_array().unwrap().contains(&name.into()), "{name}");
        assert_eq!(object["additionalProperties"], false, "beside {name}");
        count += 1;
    });
    assert!(count > 100, "{count}");
}

fn run(store: &Arc<Mutex<Store>>, more: &[&str]) -> Command {
    let endpoint = server(Arc::clone(store), Lie::Nothing).to_string();
    let mut command = program(env!("CARGO_BIN_EXE_beach-loadgen"));
    command.args(["--endpoints", &endpoint, "--quiet", "--json", "-", "--clients", "2"]);
    command.args(["--keys", "50", "--warmup", "0s", "--value-size", "40"]).args(more);
    command.stdout(Stdio::piped());
    command
}

/// Whether a report has the fields that are specific to its kind.
fn has_its_figures(kind: &str, report: &Value) -> bool {
    match kind {
        // Includes events, which only a server with STATUS and STATS reports.
        "closed" => report["events"][0].is_object() && report["of_ideal"].is_number(),
        "open" => report["p50_over_probe"]["get"].is_number(),
        "sweep" => report["of_echo"].is_number() == report["sweep"]["knee_ops_s"].is_number(),
        _ => report["write_backs"]["by_session"].as_u64() > Some(0),
    }
}

#[test]
fn reports_of_every_kind_fit_it() {
    let (schema, dir) = (Schema::read(), tempfile::tempdir().unwrap());
    let probe = ["--probe", dir.path().to_str().unwrap()];
    let open = [&["--rate", "300", "--arrivals", "poisson"], &probe[..]].concat();
    for (kind, field, more) in [
        ("closed", "/probe/ideal", [&["--workload", "a", "--duration", "1100ms"], &probe[..]]),
        ("open", "/pacing/p99_us", [&["--workload", "b", "--duration", "300ms"], &open[..]]),
        ("sweep", "/sweep/steps/0", [&["--sweep", "--duration", "30ms"], &open[..]]),
        (
            "check",
            "/check/keys",
            [&["--workload", "ycsb-f", "--duration", "200ms"], &["--check", "--no-probe"]],
        ),
    ] {
        let mut reports = (0..5).map(|_| {
            let output = run(&Arc::default(), &more.concat()).output().unwrap();
            let report: Value = serde_json::from_slice(&output.stdout).unwrap();
            assert_eq!(schema.errors(&report), [""; 0], "{kind}");
            println!("{report}");
            report
        });
        // If the machine or its disk stalled, a report may have no values.
        let is_there = |report: &Value| report.pointer(field).is_some_and(|value| !value.is_null());
        let report = reports.find(|report| is_there(report) && has_its_figures(kind, report));
        let report = report.unwrap_or_else(|| panic!("{kind}: not one of five is whole"));
        if kind == "closed" {
            assert_eq!(report["probe_row"], "inline");
        }
        if kind == "check" {
            assert_eq!(report["write_backs"]["plain"], 0);
        }
    }
}

#[test]
fn so_does_the_report_of_an_interrupted_run() {
    let store = Arc::default();
    let mut run = run(&store, &["--workload", "a", "--duration", "1h", "--no-probe", "--check"]);
    let mut child = run.spawn().unwrap();
    wait_until("100 requests", || {
        assert_eq!(child.try_wait().unwrap(), None, "it ended before it was interrupted");
        store.lock().unwrap().seq >= 100
    });
    testkit::signal(&child, signal_hook::consts::SIGINT);
    let output = child.wait_with_output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(Schema::read().errors(&report), [""; 0]);
    assert_eq!(report["ended_early"], "interrupted");
    let check = &report["check"];
    assert!(check["written_keys"].as_u64() > Some(0), "{check}");
    assert_eq!(check["read_back_keys"], check["written_keys"]);
}

#[test]
fn what_does_not_fit_is_found() {
    let schema = Schema(json!({
        "type": "object", "additionalProperties": false, "required": ["a"],
        "properties": {"a": {"type": ["integer", "null"], "minimum": 1}, "b": {"$ref": "#/$defs/b"}},
        "$defs": {"b": {"type": "array", "items": {"anyOf": [{"const": 1}, {"enum": ["x"]}]}}}
    }));
    let wrong = |value: Value| schema.errors(&value).len();
    assert_eq!(wrong(json!({"a": 1, "b": [1, "x"]})) + wrong(json!({"a": null})), 0);
    for value in [json!({}), json!({"a": 0}), json!({"a": 1.5}), json!({"a": 1, "c": 1})] {
        assert_eq!(wrong(value.clone()), 1, "{value}");
    }
    assert_eq!(wrong(json!({"a": 1, "b": [1, 2, "y"]})), 2);
}
