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

const PAGE_BYTES: usize = 4_096;
const PAGE_HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
/// The children of a full branch. With etcd's keys of 17 bytes, one page has room for 123.
const FANOUT: usize = 120;
pub(crate) const MAGIC: u32 = 0xED0C_DAED;
const FORMAT_VERSION: u32 = 2;
const FREE_LIST_PAGE: u64 = 2;
const FIRST_DATA_PAGE: u64 = 3;

// The kinds of pages.
const BRANCH: u16 = 0x01;
const LEAF: u16 = 0x02;
const META: u16 = 0x04;
const FREE_LIST: u16 = 0x10;
/// The flag of an element whose value is a bucket.
const IS_BUCKET: u32 = 0x01;

type Pair = (Vec<u8>, Vec<u8>);
/// The first key of a page, and its number.
type Child = (Vec<u8>, u64);

/// Writes a bbolt file sequentially, one bucket after the other.
pub(crate) struct BoltWriter {
    output: Vec<u8>,
    next_page: u64,
    leaf: Vec<Pair>,
    leaf_bytes: usize,
    /// The children that have no parent yet, from the lowest level up.
    levels: Vec<Vec<Child>>,
    buckets: Vec<Pair>,
}

impl BoltWriter {
    /// `file_bytes` is 0 in the first pass. In the second pass, it is the length that
    /// [`BoltWriter::finish`] has returned.
    pub fn new(file_bytes: u64) -> Self {
        let mut output = Vec::new();
        for number in 0..FREE_LIST_PAGE {
            append_page(
                &mut output,
                number,
                META,
                0,
                &meta(file_bytes / PAGE_BYTES as u64, number),
            );
        }
        append_page(&mut output, FREE_LIST_PAGE, FREE_LIST, 0, &[]);
        let (leaf, levels, buckets) = Default::default();
        Self { output, next_page: FIRST_DATA_PAGE, leaf, leaf_bytes: 0, levels, buckets }
    }

    /// Adds a pair to the current bucket. Keys must ascend.
    pub fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        let bytes = ELEMENT_BYTES + key.len() + value.len();
        if !self.leaf.is_empty() && PAGE_HEADER_BYTES + self.leaf_bytes + bytes > PAGE_BYTES {
            self.end_leaf();
        }
        self.leaf.push((key, value));
        self.leaf_bytes += bytes;
    }

    /// Ends the current bucket, and gives it a name. Names must ascend.
    pub fn end_bucket(&mut self, name: &str) {
        self.end_leaf();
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
        self.buckets.push((name.into(), bucket(root)));
    }

    /// Writes the list of buckets, and returns the length of the file.
    pub fn finish(&mut self) -> u64 {
        let buckets = std::mem::take(&mut self.buckets);
        let number = self.write_leaf(&buckets, IS_BUCKET);
        assert_eq!(number + 1, self.next_page, "the list of buckets is the last page");
        self.next_page * PAGE_BYTES as u64
    }

    /// The bytes that were written since the last call.
    pub fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }

    fn end_leaf(&mut self) {
        let mut pairs = std::mem::take(&mut self.leaf);
        self.leaf_bytes = 0;
        let number = self.write_leaf(&pairs, 0);
        let first = pairs.drain(..).next().unwrap_or_default().0;
        self.add_child(0, (first, number));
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
        let number = self.write_page(BRANCH, children.len(), &body);
        self.add_child(level, (children.swap_remove(0).0, number));
    }

    fn write_leaf(&mut self, pairs: &[Pair], flags: u32) -> u64 {
        let mut body = vec![0; pairs.len() * ELEMENT_BYTES];
        for ((key, value), at) in pairs.iter().zip((0..).step_by(ELEMENT_BYTES)) {
            let element = [flags, (body.len() - at) as u32, key.len() as u32, value.len() as u32];
            body[at..at + ELEMENT_BYTES]
                .copy_from_slice(element.map(u32::to_le_bytes).as_flattened());
            body.extend(key);
            body.extend(value);
        }
        self.write_page(LEAF, pairs.len(), &body)
    }

    fn write_page(&mut self, kind: u16, elements: usize, body: &[u8]) -> u64 {
        let number = self.next_page;
        self.next_page += append_page(&mut self.output, number, kind, elements, body);
        number
    }
}

/// Appends a page, and overflow pages if the body is long. Returns the number of pages.
fn append_page(output: &mut Vec<u8>, number: u64, kind: u16, elements: usize, body: &[u8]) -> u64 {
    let pages = (PAGE_HEADER_BYTES + body.len()).div_ceil(PAGE_BYTES);
    let end = output.len() + pages * PAGE_BYTES;
    output.extend(number.to_le_bytes());
    output.extend(kind.to_le_bytes());
    output.extend((elements as u16).to_le_bytes());
    output.extend((pages as u32 - 1).to_le_bytes());
    output.extend(body);
    output.resize(end, 0);
    pages as u64
}

/// A bucket's root page, and its unused counter.
fn bucket(root: u64) -> Vec<u8> {
    [root, 0].map(u64::to_le_bytes).concat()
}

fn meta(pages: u64, transaction: u64) -> Vec<u8> {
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
