//! [`DenseProperties`]: the properties that only sstables of format versions 3 and 4 have.

use super::error::Fault;
use super::format::{BlockType, FILE_HEADER_BYTES, FORMAT_VERSION_SECTIONS, Properties};
use super::sequences::SequenceIndex;

const PAST_BLOCKS: &str = "past_blocks";
const SEQUENCE_INDEX: &str = "sequence_index";
const VALUE_BLOCKS: &str = "value_blocks";
const VALUE_BYTES: &str = "value_bytes";

/// The value blocks and the sequence index of a dense sstable.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct DenseProperties {
    /// The number of value blocks.
    pub value_blocks: u64,
    /// Their bytes in the file, headers included.
    pub value_bytes: u64,
    /// The directory of the sequence index.
    pub sequences: SequenceIndex,
    /// The number of data blocks with superseded versions, which come last in the index. It is
    /// `None` in format version 3, which mixes all versions.
    pub past_blocks: Option<u64>,
}

impl DenseProperties {
    /// Its names and values, for [`Properties::unknown`].
    pub(super) fn encode(&self) -> Vec<(String, Vec<u8>)> {
        let mut all = vec![
            (SEQUENCE_INDEX.into(), self.sequences.encode()),
            (VALUE_BLOCKS.into(), self.value_blocks.to_be_bytes().into()),
            (VALUE_BYTES.into(), self.value_bytes.to_be_bytes().into()),
        ];
        all.extend(
            self.past_blocks.map(|blocks| (PAST_BLOCKS.into(), blocks.to_be_bytes().into())),
        );
        all
    }

    /// Takes its values out of [`Properties::unknown`]. The properties begin at `offset`, and the
    /// data area ends at `data_end`.
    pub(super) fn take(
        properties: &mut Properties,
        version: u8,
        offset: u64,
        data_end: u64,
    ) -> Result<Self, Fault> {
        let fault = |expected: String| {
            Fault::new(offset, BlockType::Properties.name(), expected, "none that is valid")
        };
        let missing = |name: &str| fault(format!("property {name}"));
        let mut take = |name: &str| {
            let at = properties.unknown.iter().position(|(other, _)| other == name)?;
            Some(properties.unknown.remove(at).1)
        };
        let mut number = |name: &str| {
            let bytes = take(name).and_then(|bytes| bytes.try_into().ok());
            bytes.map(u64::from_be_bytes).ok_or_else(|| missing(name))
        };
        let value_blocks = number(VALUE_BLOCKS)?;
        let value_bytes = number(VALUE_BYTES)?;
        let past_blocks = match version {
            FORMAT_VERSION_SECTIONS => Some(number(PAST_BLOCKS)?),
            _ => None,
        };
        let sequences = take(SEQUENCE_INDEX);
        let sequences = sequences.and_then(|bytes| SequenceIndex::decode(&bytes, data_end));
        let sequences = sequences.ok_or_else(|| missing(SEQUENCE_INDEX))?;
        let parts = [properties.data_bytes, value_bytes, sequences.bytes()];
        if parts.into_iter().try_fold(FILE_HEADER_BYTES as u64, u64::checked_add) != Some(data_end)
        {
            return Err(fault(format!("sizes of blocks that end at {data_end}")));
        }
        if past_blocks >= Some(properties.data_blocks) {
            return Err(missing(PAST_BLOCKS));
        }
        Ok(Self { value_blocks, value_bytes, sequences, past_blocks })
    }
}
