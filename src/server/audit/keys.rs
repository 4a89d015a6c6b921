//! [`Keys`]: the keys and ranges of an audit line, in bounded memory.

use beachdb_base::batch::{BatchRef, Op};
use beachdb_base::limits::MAX_KEY_BYTES;
use beachdb_base::txn::{OpResult, Txn, TxnOp, TxnResult};
use smallvec::SmallVec;

/// A line lists keys until they have this many bytes, and counts the others.
const MAX_LISTED_BYTES: usize = 16 << 10;
/// The access, whether it is a range, and the lengths of both bounds.
const HEAD_BYTES: usize = 6;
/// Every valid range fits, even if its bounds follow the longest key.
const MAX_SPAN_BYTES: usize = HEAD_BYTES + 2 * (MAX_KEY_BYTES + 1);
const _: () = assert!(MAX_SPAN_BYTES <= u16::MAX as usize);

/// What a request does with a key. The most important one comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Access {
    Delete,
    Put,
    Read,
}

impl Access {
    pub const ALL: [Self; 3] = [Self::Delete, Self::Put, Self::Read];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Delete => "delete",
            Self::Put => "put",
            Self::Read => "read",
        }
    }
}

/// One key, or a range without its `end`. An empty `end` is after the last key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span<'a> {
    pub access: Access,
    pub start: &'a [u8],
    pub end: Option<&'a [u8]>,
}

impl<'a> Span<'a> {
    fn of_op(op: Op<'a>) -> Option<Self> {
        let (access, start, end) = match op {
            Op::Put { key, .. } => (Access::Put, key, None),
            Op::Delete { key } => (Access::Delete, key, None),
            // This range has no key. A snapshot for etcd deletes it to take a revision.
            Op::DeleteRange { start: b"", end: b"\0" } => return None,
            Op::DeleteRange { start, end } => (Access::Delete, start, Some(end)),
            _ => return None,
        };
        Some(Self { access, start, end })
    }

    fn of_txn_op(op: &'a TxnOp) -> Option<Self> {
        let (access, start, end) = match op {
            TxnOp::Put { key, .. } | TxnOp::Update { key, .. } => (Access::Put, key, None),
            TxnOp::Delete { key } => (Access::Delete, key, None),
            TxnOp::DeleteEach { start, end } => (Access::Delete, start, Some(&end[..])),
            TxnOp::Read { start, end, .. } => (Access::Read, start, end.as_deref()),
            TxnOp::Txn(_) => return None,
        };
        Some(Self { access, start, end })
    }

    fn bytes(&self) -> usize {
        HEAD_BYTES + self.start.len() + self.end.map_or(0, <[u8]>::len)
    }
}

/// A list of spans in at most one allocation. The writer's thread would be slow to free it.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    encoded: SmallVec<[u8; 64]>,
    /// The number of spans that did not fit.
    omitted: u64,
    /// The most important access of all spans, including the omitted ones.
    access: Option<Access>,
}

impl Keys {
    /// Lists the spans with these kinds of access. Deletes come first, so that a request cannot
    /// hide them behind many puts.
    pub fn of<'a, I>(kinds: &[Access], spans: impl Fn() -> I) -> Self
    where
        I: Iterator<Item = Span<'a>>,
    {
        let mut keys = Self::default();
        for kind in kinds {
            spans().filter(|span| span.access == *kind).for_each(|span| keys.push(span));
        }
        keys
    }

    pub fn of_batch(kinds: &[Access], batch: &BatchRef<'_>) -> Self {
        Self::of(kinds, || batch.ops().filter_map(Span::of_op))
    }

    fn push(&mut self, span: Span<'_>) {
        self.note(span.access);
        if self.encoded.len() >= MAX_LISTED_BYTES || span.bytes() > MAX_SPAN_BYTES {
            self.omitted += 1;
            return;
        }

        let end = span.end.unwrap_or_default();
        self.encoded.reserve(span.bytes());
        let ([a, b], [c, d]) =
            ((span.start.len() as u16).to_be_bytes(), (end.len() as u16).to_be_bytes());
        self.encoded.extend_from_slice(&[span.access as u8, span.end.is_some().into(), a, b, c, d]);
        self.encoded.extend_from_slice(span.start);
        self.encoded.extend_from_slice(end);
    }

    fn note(&mut self, access: Access) {
        self.access = Some(self.access.unwrap_or(access).min(access));
    }

    /// Joins the lists of several branches.
    fn join(mut lists: Vec<Self>) -> Self {
        if lists.len() <= 1 {
            return lists.pop().unwrap_or_default();
        }
        let mut all = Self::of(&Access::ALL, || lists.iter().flat_map(Self::spans));
        for list in &lists {
            all.omitted += list.omitted;
            list.access.into_iter().for_each(|access| all.note(access));
        }
        all
    }

    /// Keeps only the first spans, which together have at most this many bytes.
    pub fn shorten(&mut self, most_bytes: usize) {
        let (mut bytes, mut kept_bytes, mut omitted) = (0, 0, 0);
        for span in self.spans() {
            bytes += span.bytes();
            if bytes <= most_bytes {
                kept_bytes = bytes;
            } else {
                omitted += 1;
            }
        }
        self.omitted += omitted;
        self.encoded.truncate(kept_bytes);
        self.encoded.shrink_to_fit();
    }

    pub fn spans(&self) -> impl Iterator<Item = Span<'_>> {
        let mut rest = &self.encoded[..];
        std::iter::from_fn(move || {
            let [access, is_range, a, b, c, d] = *rest.split_off(..HEAD_BYTES)?.as_array()?;
            let start = rest.split_off(..usize::from(u16::from_be_bytes([a, b])))?;
            let end = rest.split_off(..usize::from(u16::from_be_bytes([c, d])))?;
            let access = Access::ALL[usize::from(access)];
            Some(Span { access, start, end: (is_range != 0).then_some(end) })
        })
    }

    /// `None` without any span.
    pub const fn access(&self) -> Option<Access> {
        self.access
    }

    pub const fn omitted(&self) -> u64 {
        self.omitted
    }

    pub fn memory_bytes(&self) -> usize {
        if self.encoded.spilled() { self.encoded.capacity() } else { 0 }
    }
}

/// The keys of both branches of a transaction, until its result shows which one ran.
#[derive(Debug)]
pub struct Branches([Branch; 2]);

#[derive(Debug)]
struct Branch {
    keys: Keys,
    nested: Vec<Branches>,
}

impl Branches {
    pub fn of(kinds: &[Access], txn: &Txn) -> Self {
        let nested = |op: &TxnOp| match op {
            TxnOp::Txn(txn) => Some(Self::of(kinds, txn)),
            _ => None,
        };
        Self([&txn.then_ops, &txn.else_ops].map(|ops| Branch {
            keys: Keys::of(kinds, || ops.iter().filter_map(Span::of_txn_op)),
            nested: ops.iter().filter_map(nested).collect(),
        }))
    }

    pub fn is_empty(&self) -> bool {
        let is_empty =
            |it: &Branch| it.keys.access.is_none() && it.nested.iter().all(Self::is_empty);
        self.0.iter().all(is_empty)
    }

    /// The keys of the branches that ran. Without a result, any branch may have run.
    pub fn select(self, result: Option<&TxnResult>) -> Keys {
        let mut lists = Vec::new();
        self.collect(result, &mut lists);
        Keys::join(lists)
    }

    fn collect(self, result: Option<&TxnResult>, lists: &mut Vec<Keys>) {
        for (branch, is_then) in self.0.into_iter().zip([true, false]) {
            if result.is_some_and(|result| result.succeeded != is_then) {
                continue;
            }
            if branch.keys.access.is_some() {
                lists.push(branch.keys);
            }

            let ops = result.into_iter().flat_map(|result| &result.ops);
            let mut results = ops.filter_map(|op| match op {
                OpResult::Txn(result) => Some(result),
                _ => None,
            });
            branch.nested.into_iter().for_each(|nested| nested.collect(results.next(), lists));
        }
    }
}
