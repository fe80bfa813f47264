//! How a node announces that a connection carries Raft messages, so that the receiver can serve it
//! on its peers thread. The announcement grants no permission.
//!
//! It is a particular value of `SETTINGS_MAX_HEADER_LIST_SIZE` in the first HTTP/2 frame. That is
//! ordinary HTTP/2, with or without TLS.

use tonic::transport::Endpoint;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;
const SETTINGS: u8 = 0x4;
/// The length of one setting: a 16-bit id and a 32-bit value.
const SETTING_BYTES: usize = 6;
const MAX_HEADER_LIST_SIZE: u8 = 0x6;
/// "DT" in ASCII. It is slightly more than hyper's default of 16 KiB.
const PEER_HEADER_LIST_SIZE: u32 = 0x4454;

/// [`is_peer_announcement`] decides within this many bytes, which have space for 16 settings.
pub const ANNOUNCEMENT_BYTES_MAX: usize = PREFACE.len() + FRAME_HEADER_BYTES + 16 * SETTING_BYTES;

pub(super) fn announce_peer(endpoint: Endpoint) -> Endpoint {
    endpoint.http2_max_header_list_size(PEER_HEADER_LIST_SIZE)
}

/// Whether a connection that starts with `bytes` announces a peer. `None` if more bytes are needed.
pub fn is_peer_announcement(bytes: &[u8]) -> Option<bool> {
    let Some(frame) = bytes.strip_prefix(PREFACE) else {
        return (!PREFACE.starts_with(bytes)).then_some(false);
    };
    let (&[high, middle, low, kind, ..], payload) =
        frame.split_first_chunk::<FRAME_HEADER_BYTES>()?;
    let length = u32::from_be_bytes([0, high, middle, low]) as usize;
    if kind != SETTINGS || PREFACE.len() + FRAME_HEADER_BYTES + length > ANNOUNCEMENT_BYTES_MAX {
        return Some(false);
    }
    let mut settings = payload.get(..length)?.chunks(SETTING_BYTES);
    let value = PEER_HEADER_LIST_SIZE.to_be_bytes();
    Some(settings.any(|setting| setting.strip_prefix(&[0, MAX_HEADER_LIST_SIZE]) == Some(&value)))
}

#[cfg(test)]
mod tests {
    use super::super::frames::samples::frame;
    use super::*;

    #[test]
    fn only_the_peer_value_in_a_complete_first_frame_announces_a_peer() {
        let start = |kind, payload: &[u8]| [PREFACE, &frame(kind, 0, payload)].concat();
        let settings = [0, 2, 0, 0, 0, 0, 0, 6, 0, 0, 0x44, 0x54];
        let peer = start(SETTINGS, &settings);
        assert_eq!(is_peer_announcement(&peer), Some(true));
        assert!((0..peer.len()).all(|end| is_peer_announcement(&peer[..end]).is_none()));
        for other in [
            start(SETTINGS, &[]),
            start(SETTINGS, &[0, 6, 0, 0, 0x40, 0]),
            start(SETTINGS, &settings[..11]),
            start(0, &settings),
            start(SETTINGS, &settings.repeat(9))[..ANNOUNCEMENT_BYTES_MAX].to_vec(),
            b"G".to_vec(),
        ] {
            assert_eq!(is_peer_announcement(&other), Some(false), "{other:?}");
        }
    }
}
