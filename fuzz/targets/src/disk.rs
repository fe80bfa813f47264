//! A lossless in-memory disk, and functions that repair the lengths, checksums and chain links of
//! fuzzed logs. docs/internals/storage.md describes the offsets.

use std::collections::BTreeMap;

use dtask_core::log::{DataFile, DiskOp};

/// The size of a segment header.
pub(crate) const HEADER: usize = 4_096;
/// The size of a record header.
const HEAD: usize = 80;

/// An in-memory disk on which every operation is durable immediately.
#[derive(Debug, Default)]
pub(crate) struct LosslessDisk {
    segments: BTreeMap<u64, Vec<u8>>,
    rest: BTreeMap<DataFile, Vec<u8>>,
}

impl LosslessDisk {
    /// A disk with these segments, and an empty file for each of `others`.
    pub(crate) fn holding(segments: BTreeMap<u64, Vec<u8>>, others: Vec<DataFile>) -> Self {
        Self { segments, rest: others.into_iter().map(|file| (file, Vec::new())).collect() }
    }

    pub(crate) fn segments(&self) -> &BTreeMap<u64, Vec<u8>> {
        &self.segments
    }

    pub(crate) fn others(&self) -> Vec<DataFile> {
        self.rest.keys().copied().collect()
    }

    /// Performs disk operations. Panics if one needs a missing file, which is a bug in the log.
    pub(crate) fn perform(&mut self, ops: &[DiskOp]) {
        for op in ops {
            match op {
                DiskOp::Create { file, len } => self.put(*file, vec![0; *len as usize]),
                DiskOp::Write { file, offset, bytes } => {
                    let mut content = self.take(file).expect("it writes to a file that exists");
                    let at = *offset as usize;
                    content[at..at + bytes.len()].copy_from_slice(bytes);
                    self.put(*file, content);
                }
                DiskOp::Rename { from, to } => {
                    let content = self.take(from).expect("it renames a file that exists");
                    self.put(*to, content);
                }
                DiskOp::Remove { file } | DiskOp::Keep { file, .. } => {
                    self.take(file);
                }
                DiskOp::Sync { .. } | DiskOp::SyncDir => {}
            }
        }
    }

    fn put(&mut self, file: DataFile, content: Vec<u8>) {
        match file {
            DataFile::Segment(number) => self.segments.insert(number, content),
            DataFile::SegmentTemp(_) | DataFile::Snapshot(_) | DataFile::SnapshotTemp(_) => {
                self.rest.insert(file, content)
            }
        };
    }

    fn take(&mut self, file: &DataFile) -> Option<Vec<u8>> {
        match file {
            DataFile::Segment(number) => self.segments.remove(number),
            DataFile::SegmentTemp(_) | DataFile::Snapshot(_) | DataFile::SnapshotTemp(_) => {
                self.rest.remove(file)
            }
        }
    }
}

/// The values that the next record or header must have to continue the checksum chain.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChainPosition {
    seed: u32,
    offset: u64,
    life: u64,
    group: u64,
    node: u64,
    incarnation: u64,
}

/// Repairs a header's magic, version, number, length and checksum. With `link`, also repairs its
/// owner and its place in the chain.
pub(crate) fn repair_header(
    segment: &mut [u8],
    number: u64,
    link: bool,
    chain: &mut Option<ChainPosition>,
) {
    let len = segment.len() as u64;
    segment[..8].copy_from_slice(b"DTASKLOG");
    put(segment, 8, &2_u32.to_le_bytes());
    put(segment, 24, &number.to_le_bytes());
    put(segment, 72, &len.to_le_bytes());
    if link {
        let last = chain.unwrap_or(ChainPosition {
            seed: u32_at(segment, 20),
            offset: u64_at(segment, 64),
            life: u64_at(segment, 56),
            group: 1,
            node: 2,
            incarnation: u64_at(segment, 48),
        });
        put(segment, 20, &last.seed.to_le_bytes());
        put(segment, 32, &last.group.to_le_bytes());
        put(segment, 40, &last.node.to_le_bytes());
        put(segment, 48, &last.incarnation.to_le_bytes());
        put(segment, 56, &last.life.to_le_bytes());
        put(segment, 64, &last.offset.to_le_bytes());
        *chain = Some(last);
    }
    put(segment, 12, &[0; 8]);
    let crc = crc32c::crc32c(&segment[..HEADER]);
    put(segment, 16, &crc.to_le_bytes());
}

/// Repairs the lengths and checksums of a segment's records. With `link`, also chains each record
/// to the previous one.
pub(crate) fn repair_records(segment: &mut [u8], link: bool, chain: &mut Option<ChainPosition>) {
    let mut at = HEADER;
    while segment.len() >= at + HEAD {
        let room = (segment.len() - at) & !7;
        let wanted = (u32_at(segment, at) as usize & !7).max(HEAD);
        if u32_at(segment, at) == 0 {
            return;
        }
        let len = wanted.min(room);
        let record = &mut segment[at..at + len];
        put(record, 0, &(len as u32).to_le_bytes());
        if let (true, Some(chain)) = (link, chain.as_mut()) {
            put(record, 8, &chain.seed.to_le_bytes());
            put(record, 16, &chain.group.to_le_bytes());
            // A record of kind 1 marks a new start of the node.
            chain.life = chain.life.wrapping_add(u64::from(record[72] == 1));
            put(record, 24, &chain.life.to_le_bytes());
            put(record, 32, &chain.offset.to_le_bytes());
            chain.offset = chain.offset.wrapping_add(len as u64);
        }
        let seed = u32_at(record, 8);
        let crc = crc32c::crc32c_append(crc32c::crc32c_append(seed, &record[..4]), &record[8..]);
        put(record, 4, &crc.to_le_bytes());
        if let Some(chain) = chain.as_mut() {
            chain.seed = crc;
        }
        at += len;
    }
}

fn put(bytes: &mut [u8], at: usize, value: &[u8]) {
    bytes[at..at + value.len()].copy_from_slice(value);
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
