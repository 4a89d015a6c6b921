//! [`BoltWriter`]: writes a file of bbolt, etcd's storage engine, from front to back.
//!
//! ```text
//!  meta | meta | empty free list | the pages of each bucket, children first | the list of buckets
//! ```
//!
//! The first pages contain the length of the file. A caller that cannot seek therefore writes
//! everything twice. The first pass only counts the bytes.
//!
//! Invariants:
//! - The writer holds one leaf, and one branch for each level of the tree.
//! - Every branch has at least two children. bbolt asserts this when it deletes a key.

mod reader;

pub(crate) use reader::BoltReader;
pub use reader::Source;

use std::collections::BTreeMap;

const PAGE_BYTES: usize = 4_096;
const PAGE_HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
/// The bytes for one child in a branch. It suits etcd's keys of 17 bytes.
const CHILD_BYTES: usize = 34;
/// The children of a full branch.
const FANOUT: usize = PAGE_BYTES / CHILD_BYTES;
pub(crate) const MAGIC: u32 = 0xED0C_DAED;
const FORMAT_VERSION: u32 = 2;
const FREE_LIST_PAGE: u64 = 2;
pub(crate) const FIRST_DATA_PAGE: u64 = 3;

// The kinds of pages.
const BRANCH: u16 = 0x01;
const LEAF: u16 = 0x02;
const META: u16 = 0x04;
const FREE_LIST: u16 = 0x10;
/// The flag of an element whose value is a bucket.
const IS_BUCKET: u32 = 0x01;

/// The first key of a page, and its number.
type Child = (Vec<u8>, u64);

/// The pages of a leaf with only this pair; `None` if two such pairs fit in one page.
pub(crate) const fn own_leaf_pages(pair_bytes: usize) -> Option<u64> {
    let bytes = ELEMENT_BYTES + pair_bytes;
    if fits_in_page(2 * bytes) { None } else { Some(pages_for(bytes)) }
}

const fn fits_in_page(body_bytes: usize) -> bool {
    PAGE_HEADER_BYTES + body_bytes <= PAGE_BYTES
}

const fn pages_for(body_bytes: usize) -> u64 {
    (PAGE_HEADER_BYTES + body_bytes).div_ceil(PAGE_BYTES) as u64
}

/// The pairs of a leaf that is not written yet.
#[derive(Default)]
struct Leaf {
    /// The lengths of each key and its value.
    lengths: Vec<(usize, usize)>,
    data: Vec<u8>,
}

impl Leaf {
    fn push(&mut self, key: &[u8], value: &[u8]) {
        self.lengths.push((key.len(), value.len()));
        self.data.extend(key);
        self.data.extend(value);
    }

    const fn bytes(&self) -> usize {
        self.lengths.len() * ELEMENT_BYTES + self.data.len()
    }
}

/// Writes a bbolt file sequentially, one bucket after the other.
pub(crate) struct BoltWriter {
    /// `None` if it only counts the pages.
    output: Option<Vec<u8>>,
    next_page: u64,
    leaf: Leaf,
    /// The children that have no parent yet, from the lowest level up.
    levels: Vec<Vec<Child>>,
    /// The root page of each bucket.
    buckets: BTreeMap<&'static str, u64>,
}

impl BoltWriter {
    /// The writer of the first pass, which has no output.
    pub fn counter() -> Self {
        let (leaf, levels, buckets) = Default::default();
        Self { output: None, next_page: FIRST_DATA_PAGE, leaf, levels, buckets }
    }

    /// `file_bytes` is the length that [`BoltWriter::finish`] has returned in the first pass.
    pub fn new(file_bytes: u64) -> Self {
        let mut file = Self { output: Some(Vec::new()), next_page: 0, ..Self::counter() };
        for number in 0..FREE_LIST_PAGE {
            file.write_page(META, 0, &[&meta(file_bytes, number)]);
        }
        file.write_page(FREE_LIST, 0, &[]);
        file
    }

    /// Adds a pair to the current bucket. Keys must ascend.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        let (key, value) = (key.as_ref(), value.as_ref());
        if !fits_in_page(self.leaf.bytes() + ELEMENT_BYTES + key.len() + value.len()) {
            self.end_leaf();
        }
        self.leaf.push(key, value);
    }

    /// Writes a leaf with one pair at the next page. Such leaves may come in any order.
    pub fn write_own_leaf(&mut self, key: &[u8], value: &[u8]) {
        self.write_page(LEAF, 1, &[&leaf_elements(&[(key.len(), value.len())], 0), key, value]);
    }

    /// Adds such a leaf to the current bucket, in place of a [`BoltWriter::put`].
    pub fn link_leaf(&mut self, key: &[u8], page: u64) {
        self.end_leaf();
        self.add_child(0, (key.to_vec(), page));
    }

    pub const fn next_page(&self) -> u64 {
        self.next_page
    }

    /// Counts pages without writing them, and returns the number of the first one.
    pub const fn count_pages(&mut self, pages: u64) -> u64 {
        self.next_page += pages;
        self.next_page - pages
    }

    /// Ends the current bucket, and gives it a name.
    pub fn end_bucket(&mut self, name: &'static str) {
        // Even an empty bucket has a root.
        self.end_leaf();
        if self.levels.is_empty() {
            let page = self.write_leaf(&Leaf::default(), 0);
            self.link_leaf(&[], page);
        }

        let mut level = 0;
        let root = loop {
            let children = std::mem::take(&mut self.levels[level]);
            if let [(_, root)] = children[..] {
                break root;
            }
            level += 1;
            self.write_branch(level, children);
        };
        self.levels.clear();
        self.buckets.insert(name, root);
    }

    /// Writes the list of buckets, and returns the length of the file.
    pub fn finish(&mut self) -> u64 {
        let mut buckets = Leaf::default();
        self.buckets.iter().for_each(|(name, root)| buckets.push(name.as_bytes(), &bucket(*root)));
        let number = self.write_leaf(&buckets, IS_BUCKET);
        assert_eq!(number + 1, self.next_page, "the list of buckets is the last page");
        self.next_page * PAGE_BYTES as u64
    }

    /// The bytes that were written since the last call.
    pub fn take_output(&mut self) -> Vec<u8> {
        self.output.as_mut().map(std::mem::take).unwrap_or_default()
    }

    pub fn output_bytes(&self) -> usize {
        self.output.as_ref().map_or(0, Vec::len)
    }

    fn end_leaf(&mut self) {
        let Some(&(key_bytes, _)) = self.leaf.lengths.first() else { return };
        let mut leaf = std::mem::take(&mut self.leaf);
        let number = self.write_leaf(&leaf, 0);
        self.add_child(0, (leaf.data[..key_bytes].to_vec(), number));

        // The next leaf reuses the memory.
        leaf.lengths.clear();
        leaf.data.clear();
        self.leaf = leaf;
    }

    fn add_child(&mut self, level: usize, child: Child) {
        if level == self.levels.len() {
            self.levels.push(Vec::new());
        }
        let children = &mut self.levels[level];
        children.push(child);
        // Two children are kept, because the next branch needs at least two.
        if children.len() == FANOUT + 2 {
            let full = children.drain(..FANOUT).collect();
            self.write_branch(level + 1, full);
        }
    }

    fn write_branch(&mut self, level: usize, mut children: Vec<Child>) {
        let mut body = vec![0; children.len() * ELEMENT_BYTES];
        for ((key, page), at) in children.iter().zip((0..).step_by(ELEMENT_BYTES)) {
            let sizes = [body.len() - at, key.len()].map(|size| (size as u32).to_le_bytes());
            body[at..at + ELEMENT_BYTES]
                .copy_from_slice(&[sizes.as_flattened(), &page.to_le_bytes()].concat());
            body.extend(key);
        }
        let number = self.write_page(BRANCH, children.len(), &[&body]);
        self.add_child(level, (children.swap_remove(0).0, number));
    }

    fn write_leaf(&mut self, leaf: &Leaf, flags: u32) -> u64 {
        self.write_page(
            LEAF,
            leaf.lengths.len(),
            &[&leaf_elements(&leaf.lengths, flags), &leaf.data],
        )
    }

    /// Writes a page, and overflow pages if the body is long. Returns its number.
    fn write_page(&mut self, kind: u16, elements: usize, body: &[&[u8]]) -> u64 {
        let pages = pages_for(body.iter().map(|piece| piece.len()).sum());
        let number = self.count_pages(pages);
        let Some(output) = &mut self.output else { return number };

        let bytes = pages as usize * PAGE_BYTES;
        let end = output.len() + bytes;
        output.reserve(bytes);
        output.extend(number.to_le_bytes());
        output.extend(kind.to_le_bytes());
        output.extend((elements as u16).to_le_bytes());
        output.extend((pages as u32 - 1).to_le_bytes());
        body.iter().for_each(|piece| output.extend_from_slice(piece));
        output.resize(end, 0);
        number
    }
}

/// The elements of a leaf whose keys and values have these lengths.
fn leaf_elements(lengths: &[(usize, usize)], flags: u32) -> Vec<u8> {
    let mut key_at = lengths.len() * ELEMENT_BYTES;
    let mut elements = Vec::with_capacity(key_at);
    for &(key, value) in lengths {
        let element = [flags, (key_at - elements.len()) as u32, key as u32, value as u32];
        elements.extend(element.map(u32::to_le_bytes).as_flattened());
        key_at += key + value;
    }
    elements
}

/// A bucket's root page, and its unused counter.
fn bucket(root: u64) -> Vec<u8> {
    [root, 0].map(u64::to_le_bytes).concat()
}

fn meta(file_bytes: u64, transaction: u64) -> Vec<u8> {
    let pages = file_bytes / PAGE_BYTES as u64;
    let mut body = [MAGIC, FORMAT_VERSION, PAGE_BYTES as u32, 0].map(u32::to_le_bytes).concat();
    body.extend(bucket(pages.saturating_sub(1)));
    body.extend([FREE_LIST_PAGE, pages, transaction].map(u64::to_le_bytes).concat());
    body.extend(fnv1a(&body).to_le_bytes());
    body
}

fn fnv1a(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

#[cfg(test)]
mod tests {
    use super::*;

    type Pair = (Vec<u8>, Vec<u8>);

    fn number<const N: usize>(bytes: &[u8], at: usize) -> usize {
        bytes[at..at + N].iter().rev().fold(0, |sum, byte| sum << 8 | usize::from(*byte))
    }

    /// Adds the pairs below a page, and checks its branches.
    fn read(file: &[u8], page: usize, pairs: &mut Vec<Pair>) {
        let bytes = &file[page * PAGE_BYTES..];
        let count = number::<2>(bytes, 10);
        assert_eq!(number::<8>(bytes, 0), page);
        for element in (0..count).map(|n| &bytes[PAGE_HEADER_BYTES + n * ELEMENT_BYTES..]) {
            let [a, b, c, d] = [0, 4, 8, 12].map(|at| number::<4>(element, at));
            if number::<2>(bytes, 8) == usize::from(LEAF) {
                pairs.push((element[b..][..c].to_vec(), element[b + c..][..d].to_vec()));
            } else {
                let first = pairs.len();
                read(file, c, pairs);
                assert!(count >= 2 && pairs[first].0 == element[a..][..b], "page {page}");
            }
        }
    }

    #[test]
    #[ignore = "long"]
    fn trees_of_every_height_are_read_back() {
        let full = FANOUT * FANOUT;
        for count in [0, 1, 2, FANOUT + 1, FANOUT + 2, FANOUT + 3, full + FANOUT + 2, full + 250] {
            // Each pair fills a leaf, and some need two pages.
            let pair = |n: usize| (n.to_be_bytes().to_vec(), vec![n as u8; 2_100 + n % 21 * 100]);
            let write = |file_bytes| {
                let mut writer = BoltWriter::new(file_bytes);
                (0..count).map(pair).for_each(|(key, value)| writer.put(key, value));
                writer.end_bucket("key");
                (writer.finish(), writer.take_output())
            };
            let (file_bytes, file) = write(write(0).0);
            assert_eq!(file_bytes, file.len() as u64);
            let mut buckets = Vec::new();
            let mut pairs = Vec::new();
            read(&file, number::<8>(&file, 32), &mut buckets);
            read(&file, number::<8>(&buckets[0].1, 0), &mut pairs);
            assert!(pairs.into_iter().eq((0..count).map(pair)), "{count} pairs");
        }
    }
}
