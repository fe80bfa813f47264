//! Fuzzes the decoding of peer messages. An accepted envelope must survive a round trip.

use dtask_core::wire::peer::{decode_envelope, encode_envelope};
use dtask_proto::v1;
use prost::Message as _;

use crate::meter;

/// The memory allowed per input byte: an empty Raft message is 2 bytes on the wire, and about 200
/// in each of a growing list, the protobuf type and the domain type.
const FACTOR: usize = 800;

/// Reads the bytes as a peer's message.
pub(crate) fn run(data: &[u8]) {
    meter::bounded(data.len(), FACTOR, || {
        let Ok(message) = v1::PeerEnvelope::decode(data) else { return };
        let Ok(envelope) = decode_envelope(message) else { return };
        let bytes = encode_envelope(envelope.clone()).encode_to_vec();
        let message = v1::PeerEnvelope::decode(bytes.as_slice()).expect("it was just encoded");
        assert_eq!(decode_envelope(message), Ok(envelope));
    });
}
