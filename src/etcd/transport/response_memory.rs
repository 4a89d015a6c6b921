//! The memory of the responses that HTTP/2 has not written yet.
//!
//! Each connection counts its whole responses. One event may be in the responses of thousands of
//! watchers, so the node's total omits the [`SharedValues`] that were counted more than once.

use crate::Rope;
use bytes::{Buf, Bytes};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::rc::Rc;

/// The memory of a waiting message, in addition to its bytes.
const MESSAGE_BYTES: usize = 192;

/// The values in the unwritten events of all connections.
#[derive(Debug, Default)]
pub struct SharedValues {
    /// The number of uses of each address and length. Each use keeps its value allocated.
    uses: RefCell<BTreeMap<(usize, usize), usize>>,
    repeated_bytes: Cell<usize>,
}

impl SharedValues {
    /// The bytes of all uses of each value, except for its first one.
    pub fn repeated_bytes(&self) -> usize {
        self.repeated_bytes.get()
    }

    fn add(&self, value: &Bytes) {
        match self.uses.borrow_mut().entry((value.as_ptr().addr(), value.len())) {
            Entry::Vacant(first) => _ = first.insert(1),
            Entry::Occupied(mut uses) => {
                *uses.get_mut() += 1;
                self.repeated_bytes.update(|bytes| bytes + value.len());
            }
        }
    }

    fn remove(&self, value: &Bytes) {
        match self.uses.borrow_mut().entry((value.as_ptr().addr(), value.len())) {
            Entry::Vacant(_) => unreachable!("each use is removed once"),
            Entry::Occupied(last) if *last.get() == 1 => _ = last.remove(),
            Entry::Occupied(mut uses) => {
                *uses.get_mut() -= 1;
                self.repeated_bytes.update(|bytes| bytes - value.len());
            }
        }
    }
}

/// Bytes of a response. The whole response is counted until `h2` has written or dropped all parts.
#[derive(Debug, Default)]
pub(super) struct Counted(Rope, Option<Rc<Charge>>);

/// A share of the memory of a connection's responses.
#[derive(Debug)]
struct Charge {
    bytes: usize,
    total: Rc<Cell<usize>>,
    shared: Option<(Rc<SharedValues>, Vec<Bytes>)>,
}

impl Counted {
    /// Adds a response to its connection's `total`, and its values to `shared`.
    pub fn wrap(rope: Rope, total: &Rc<Cell<usize>>, shared: Option<&Rc<SharedValues>>) -> Self {
        let bytes = MESSAGE_BYTES + rope.remaining();
        total.update(|total| total + bytes);
        let mut charge = Charge { bytes, total: Rc::clone(total), shared: None };
        if let Some(shared) = shared {
            rope.values().for_each(|value| shared.add(value));
            charge.shared = Some((Rc::clone(shared), rope.values().cloned().collect()));
        }
        Self(rope, Some(Rc::new(charge)))
    }

    /// The bytes that its whole response adds to the total.
    pub fn counted_bytes(&self) -> usize {
        self.1.as_ref().map_or(0, |charge| charge.bytes)
    }

    /// Removes and returns the first `len` bytes.
    pub fn split_to(&mut self, len: usize) -> Self {
        Self(self.0.split_to(len), self.1.clone())
    }
}

impl Buf for Counted {
    fn remaining(&self) -> usize {
        self.0.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.0.chunk()
    }

    fn advance(&mut self, count: usize) {
        self.0.advance(count);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.total.update(|total| total - self.bytes);
        if let Some((shared, values)) = &self.shared {
            values.iter().for_each(|value| shared.remove(value));
        }
    }
}
