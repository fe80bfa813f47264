//! The header that precedes the snapshot in a backup file (docs/internals/storage.md, "A backup").

use alloc::vec::Vec;

use bytes::Bytes;

use crate::consensus::{Membership, SnapshotMeta};
use crate::cursor::{Cursor, Put};
use crate::id::ClusterId;
use crate::time::Timestamp;

const MAGIC: &[u8; 8] = b"DTASKBAK";
const VERSION: u32 = 1;

/// Identifies the cluster and log position that a backup was taken from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupHeader {
    pub cluster: ClusterId,
    /// The state's timestamp, that is, the time of its last applied entry.
    pub at: Timestamp,
    pub meta: SnapshotMeta,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    #[error("the file is not a DTask backup")]
    NotABackup,
    #[error(
        "the backup has format version {0}, but this release reads version {VERSION}; use the \
         release that wrote it"
    )]
    Version(u32),
    #[error("the backup's header is corrupt; use another backup")]
    Corrupt,
}

impl BackupHeader {
    /// An upper bound on the encoded size, so reading this much of a file is enough to decode it.
    pub const BYTES_MAX: usize = 4096;

    pub fn encode(&self) -> Bytes {
        let mut body = Vec::new();
        body.put_u64(self.cluster.0);
        body.put_time(self.at);
        body.put_u64(self.meta.index);
        body.put_u64(self.meta.term);
        self.meta.members.put(&mut body);
        let mut out = Vec::with_capacity(body.len() + 20);
        out.raw(MAGIC);
        out.put_u32(VERSION);
        out.put_u32(crc32c::crc32c(&body));
        out.put_bytes(&body);
        out.into()
    }

    /// Decodes the start of a file. Returns the header and the offset at which the snapshot begins.
    pub fn decode(bytes: &[u8]) -> Result<(Self, usize), BackupError> {
        let rest = bytes.strip_prefix(MAGIC).ok_or(BackupError::NotABackup)?;
        let mut from = Cursor::new(rest);
        let version = from.u32().map_err(|_| BackupError::Corrupt)?;
        if version != VERSION {
            return Err(BackupError::Version(version));
        }
        let crc = from.u32().map_err(|_| BackupError::Corrupt)?;
        let body = from.bytes().map_err(|_| BackupError::Corrupt)?;
        let begin = bytes.len() - from.remaining();
        let read = |mut from: Cursor<'_>| {
            let (cluster, at) = (ClusterId(from.u64()?), from.time()?);
            let (index, term) = (from.u64()?, from.u64()?);
            let members = Membership::read(&mut from)?;
            from.end()?;
            Ok::<_, crate::cursor::DecodeError>(Self {
                cluster,
                at,
                meta: SnapshotMeta { index, term, members },
            })
        };
        let header = read(Cursor::new(body)).ok().filter(|header| header.meta.members.is_valid());
        match header {
            Some(header) if crc32c::crc32c(body) == crc => Ok((header, begin)),
            Some(_) | None => Err(BackupError::Corrupt),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Incarnation, NodeId};

    #[test]
    fn header_round_trips_and_corruption_is_detected() {
        let members = Membership::from_founders(&[(NodeId(1), Incarnation(7))]);
        let header = BackupHeader {
            cluster: ClusterId(u64::MAX),
            at: Timestamp::from_micros(-5),
            meta: SnapshotMeta { index: 9, term: 2, members },
        };
        let mut bytes = header.encode().to_vec();
        let begin = bytes.len();
        assert!(begin < BackupHeader::BYTES_MAX);
        bytes.extend_from_slice(b"the snapshot");
        assert_eq!(BackupHeader::decode(&bytes), Ok((header, begin)));
        for place in 0..begin {
            let mut damaged = bytes.clone();
            damaged[place] ^= 4;
            assert!(BackupHeader::decode(&damaged).is_err(), "byte {place}");
        }
        assert_eq!(BackupHeader::decode(b"SQLite format 3"), Err(BackupError::NotABackup));
        assert!(BackupHeader::decode(&bytes[..begin - 1]).is_err());
    }
}
