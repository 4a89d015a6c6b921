//! [`BoltReader`]: reads the buckets of a bbolt file, each in the order of its keys.
//!
//! Invariants:
//! - It holds one leaf, and the page numbers of the branches above it.
//! - No input makes it panic or loop. It checks every offset, and reads at most as many pages for a
//!   bucket as the file has.

use super::{
    BRANCH, ELEMENT_BYTES, FORMAT_VERSION, IS_BUCKET, LEAF, MAGIC, PAGE_HEADER_BYTES, fnv1a,
};

/// The bytes of a meta page that its checksum covers.
const META_BYTES: usize = 56;
/// A bucket's value begins with its root page and a counter.
const BUCKET_BYTES: usize = 16;
/// A page with its overflow pages. It can hold several of the largest values.
const MAX_NODE_BYTES: u64 = 64 << 20;
const MAX_DEPTH: usize = 32;

/// A file that can be read at any offset.
pub trait Source {
    /// Its length.
    fn bytes(&self) -> u64;
    /// Fills `into`. The error is a message for the operator.
    fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<(), String>;
}

impl Source for [u8] {
    fn bytes(&self) -> u64 {
        self.len() as u64
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<(), String> {
        let bytes = self.get(offset as usize..).and_then(|rest| rest.get(..into.len()));
        into.copy_from_slice(bytes.ok_or("the file is too short")?);
        Ok(())
    }
}

/// Receives the flags, the key, and the value of an element.
type Visit<'a, E> = dyn FnMut(u32, &[u8], &[u8]) -> Result<(), E> + 'a;

/// The last committed state of a bbolt file.
pub(crate) struct BoltReader<'a, S: ?Sized> {
    source: &'a S,
    page_bytes: u64,
    pages: u64,
    /// The page that lists the buckets.
    root: u64,
}

fn damaged(what: impl std::fmt::Display) -> String {
    format!("the etcd backup is damaged: {what}; make a new one")
}

/// The little-endian number of `N` bytes at `at`.
fn number<const N: usize>(bytes: &[u8], at: usize) -> Option<u64> {
    let field = bytes.get(at..)?.first_chunk::<N>()?;
    Some(field.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

impl<'a, S: Source + ?Sized> BoltReader<'a, S> {
    /// Reads the meta pages of a database that has the first `len` bytes of `source`.
    pub fn open(source: &'a S, len: u64) -> Result<Self, String> {
        let first = Self::of_meta(source, 0)?;
        // The second meta page is newer after every other commit.
        let second = Self::of_meta(source, first.1.page_bytes)?;
        let (_, reader) = if second.0 > first.0 { second } else { first };
        match reader.pages.checked_mul(reader.page_bytes) {
            Some(needed) if needed <= len => Ok(reader),
            _ => Err(damaged(format!("it has {len} bytes, but {} pages", reader.pages))),
        }
    }

    /// The state in one meta page, with the number of its transaction.
    fn of_meta(source: &'a S, offset: u64) -> Result<(u64, Self), String> {
        let mut meta = [0; META_BYTES + 8];
        source.read_at(offset + PAGE_HEADER_BYTES as u64, &mut meta)?;
        let [magic, version, page_bytes] = [0, 4, 8].map(|at| number::<4>(&meta, at).unwrap_or(0));
        let [root, pages, transaction, checksum] =
            [16, 40, 48, META_BYTES].map(|at| number::<8>(&meta, at).unwrap_or(0));
        let is_valid = (magic, version) == (MAGIC.into(), FORMAT_VERSION.into())
            && checksum == fnv1a(&meta[..META_BYTES])
            && (512..=1 << 20).contains(&page_bytes);
        let reader = Self { source, page_bytes, pages, root };
        is_valid.then_some((transaction, reader)).ok_or_else(|| damaged("a meta page is not valid"))
    }

    /// Calls `visit` with each key and value of a bucket. A missing bucket is empty.
    pub fn each<E: From<String>>(
        &self,
        bucket: &str,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut header = Vec::new();
        self.walk::<E>(self.root, &mut |flags, name, value| {
            if flags & IS_BUCKET != 0 && name == bucket.as_bytes() {
                header = value.to_vec();
            }
            Ok(())
        })?;
        let mut last_key = Vec::new();
        let visit = &mut |_, key: &[u8], value: &[u8]| {
            if *key <= *last_key {
                return Err(damaged(format!("the keys of bucket {bucket} are out of order")).into());
            }
            key.clone_into(&mut last_key);
            visit(key, value)
        };
        match (number::<8>(&header, 0), header.get(BUCKET_BYTES..)) {
            _ if header.is_empty() => Ok(()),
            // A small bucket has its only page within its value.
            (Some(0), Some(page)) => leaf(page, visit),
            (Some(root), Some(_)) => self.walk(root, visit),
            _ => Err(damaged(format!("bucket {bucket} has no root")).into()),
        }
    }

    fn walk<E: From<String>>(&self, root: u64, visit: &mut Visit<'_, E>) -> Result<(), E> {
        let mut unread = vec![(root, 0)];
        let mut pages_left = self.pages;
        let mut page = Vec::new();
        while let Some((page_number, depth)) = unread.pop() {
            let bad = || damaged(format!("page {page_number} is not valid"));
            let pages = self.read_page(page_number, &mut page)?.ok_or_else(bad)?;
            pages_left = pages_left.checked_sub(pages).ok_or_else(bad)?;
            if number::<2>(&page, 8) != Some(BRANCH.into()) {
                leaf(&page, visit)?;
                continue;
            }
            if depth == MAX_DEPTH {
                return Err(bad().into());
            }
            for at in elements(&page).rev() {
                unread.push((number::<8>(&page, at + 8).ok_or_else(bad)?, depth + 1));
            }
        }
        Ok(())
    }

    /// Reads a page with its overflow pages, and returns their number. `None`: it is not valid.
    fn read_page(&self, page_number: u64, page: &mut Vec<u8>) -> Result<Option<u64>, String> {
        if page_number >= self.pages {
            return Ok(None);
        }
        let offset = page_number * self.page_bytes;
        let first = self.page_bytes as usize;
        page.resize(first, 0);
        self.source.read_at(offset, page)?;
        let pages = 1 + number::<4>(page, 12).unwrap_or(0);
        let is_valid = number::<8>(page, 0) == Some(page_number)
            && pages <= self.pages - page_number
            && pages * self.page_bytes <= MAX_NODE_BYTES;
        if is_valid && pages > 1 {
            page.resize(first * pages as usize, 0);
            self.source.read_at(offset + self.page_bytes, &mut page[first..])?;
        }
        Ok(is_valid.then_some(pages))
    }
}

/// The offsets of a page's elements.
fn elements(page: &[u8]) -> impl DoubleEndedIterator<Item = usize> + use<> {
    let count = number::<2>(page, 10).unwrap_or(0) as usize;
    (0..count).map(|n| PAGE_HEADER_BYTES + n * ELEMENT_BYTES)
}

fn leaf<E: From<String>>(page: &[u8], visit: &mut Visit<'_, E>) -> Result<(), E> {
    let bad = || damaged(format!("page {} is not a valid leaf", number::<8>(page, 0).unwrap_or(0)));
    if number::<2>(page, 8) != Some(LEAF.into()) {
        return Err(bad().into());
    }
    for at in elements(page) {
        let element = || {
            let [flags, start, key_len, value_len] =
                [0, 4, 8, 12].map(|n| number::<4>(page, at + n));
            let (key, rest) =
                page.get(at + start? as usize..)?.split_at_checked(key_len? as usize)?;
            Some((flags? as u32, key, rest.get(..value_len? as usize)?))
        };
        let (flags, key, value) = element().ok_or_else(bad)?;
        visit(flags, key, value)?;
    }
    Ok(())
}
