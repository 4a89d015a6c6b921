//! For tests: the documents of three real nodes, and edits of their JSON.

use super::{Answer, Survey};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// An [`Answer`] whose documents are JSON.
#[derive(Deserialize, Serialize)]
pub(crate) struct Untyped {
    pub status: Value,
    pub stats: Value,
    pub members: Value,
    pub clients: Value,
    pub refusal: Option<String>,
    pub earlier: Value,
    pub ahead_ms: Option<(i64, i64)>,
}

/// Three healthy nodes on one machine, as `doctor --save` wrote them. Node 1 leads.
pub(crate) fn three_nodes() -> Survey {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/golden/beachctl/doctor.json");
    let text = std::fs::read_to_string(path).unwrap();
    Survey::from_json(&serde_json::from_str(&text).unwrap()).unwrap()
}

/// Edits the documents of each node that has answered.
pub(crate) fn on_all(survey: &mut Survey, mut change: impl FnMut(&mut Untyped)) {
    for answer in survey.nodes.iter_mut().filter_map(|node| node.answer.as_mut().ok()) {
        edit(answer, &mut change);
    }
}

/// Edits the documents of one node.
pub(crate) fn on(survey: &mut Survey, node: usize, change: impl FnOnce(&mut Untyped)) {
    edit(survey.nodes[node - 1].answer.as_mut().unwrap(), change);
}

fn edit(answer: &mut Answer, change: impl FnOnce(&mut Untyped)) {
    let mut untyped = Untyped::deserialize(json!(answer)).unwrap();
    change(&mut untyped);
    *answer = Answer::deserialize(json!(untyped)).unwrap();
}
