//! Reads YAML into trees of bounded size. libyaml itself limits neither nesting nor aliases.
//!
//! Invariants:
//! - The limits count an alias as a copy of its value, so any walk of a tree is bounded.
//! - The reader refuses the whole text if any part has a syntax error.

mod events;

use events::{Event, Parser};
use std::collections::BTreeMap;
use std::rc::Rc;

const MAX_DEPTH: usize = 100;
const MAX_NODES: usize = 100_000;
const MAX_TEXT_BYTES: usize = 2 << 20;
/// libyaml copies the prefix of a `%TAG` for each use, which takes quadratic time.
const MAX_BYTES_WITH_TAG: usize = 16 << 10;

/// A key or a value. A clone shares the contents.
#[derive(Clone)]
pub enum Node {
    Null,
    /// A scalar without quotes, which may be a number or a boolean.
    Plain(Rc<str>),
    Text(Rc<str>),
    List(Rc<[Node]>),
    /// Keys and values alternate, as they were written.
    Mapping(Rc<[Node]>),
}

pub fn documents(text: &str) -> Result<Rc<[Node]>, String> {
    if text.len() > MAX_BYTES_WITH_TAG && text.contains("%TAG") {
        return Err(format!(
            "a file with %TAG may have {MAX_BYTES_WITH_TAG} bytes; remove that line"
        ));
    }

    let mut loader =
        Loader { parser: Parser::new(text), anchors: BTreeMap::new(), nodes: 0, text_bytes: 0 };
    loader.read_nodes(0).map_err(|why| format!("line {}: {why}", loader.parser.line_number()))
}

struct Loader<'a> {
    parser: Parser<'a>,
    anchors: BTreeMap<String, Node>,
    nodes: usize,
    text_bytes: usize,
}

impl Loader<'_> {
    /// Reads up to the end of a list, of a mapping, or of the text.
    fn read_nodes(&mut self, depth: usize) -> Result<Rc<[Node]>, String> {
        self.count(depth, "")?;
        let mut nodes = Vec::new();
        loop {
            let (event, anchor) = self.parser.next_event()?;
            let node = match event {
                Event::End => return Ok(nodes.into()),
                Event::List => Node::List(self.read_nodes(depth + 1)?),
                Event::Mapping => Node::Mapping(self.read_nodes(depth + 1)?),
                Event::Scalar { text, is_plain } => {
                    self.count(depth, &text)?;
                    match &text[..] {
                        _ if !is_plain => Node::Text(text.into()),
                        "" | "~" | "null" | "Null" | "NULL" => Node::Null,
                        _ => Node::Plain(text.into()),
                    }
                }
                Event::Alias(name) => {
                    let Some(node) = self.anchors.get(&name).cloned() else {
                        return Err(format!("no earlier value has the anchor &{name}"));
                    };
                    self.count_copy(depth, &node)?;
                    node
                }
            };

            // Only a complete value gets its anchor, so no value contains itself.
            if let Some(name) = anchor {
                self.anchors.insert(name, node.clone());
            }
            nodes.push(node);
        }
    }

    fn count_copy(&mut self, depth: usize, node: &Node) -> Result<(), String> {
        match node {
            Node::Null => self.count(depth, ""),
            Node::Plain(text) | Node::Text(text) => self.count(depth, text),
            Node::List(nodes) | Node::Mapping(nodes) => {
                self.count(depth + 1, "")?;
                nodes.iter().try_for_each(|inner| self.count_copy(depth + 1, inner))
            }
        }
    }

    /// Counts one node against the limits.
    fn count(&mut self, depth: usize, text: &str) -> Result<(), String> {
        self.nodes += 1;
        self.text_bytes += text.len();

        if depth > MAX_DEPTH {
            return Err(format!("values are nested in more than {MAX_DEPTH} levels; use fewer"));
        }
        if self.nodes > MAX_NODES || self.text_bytes > MAX_TEXT_BYTES {
            return Err(format!(
                "with its aliases expanded, the file has more than {MAX_NODES} keys and values, \
                 or more than {MAX_TEXT_BYTES} bytes; remove the unused ones"
            ));
        }
        Ok(())
    }
}
