//! S93 for the wire formats: a message that is encoded and decoded is the same message.

use dtask_core::consensus::Envelope;
use dtask_core::frame::{LeaderFrame, WorkerFrame};
use dtask_core::id::SessionId;
use dtask_core::wire::{peer, worker};

use super::{Verdict, hold};

pub fn s93_worker_frame_survives(session: Option<SessionId>, frame: &WorkerFrame) -> Verdict {
    let decoded = worker::decode_worker_frame(worker::encode_worker_frame(session, frame.clone()));
    let is_same = decoded.as_ref().is_ok_and(|it| (it.0, &it.1) == (session, frame));
    hold!("S93", is_same, "{frame:?} on {session:?} arrives as {decoded:?}");
    Ok(())
}

pub fn s93_leader_frame_survives(frame: &LeaderFrame) -> Verdict {
    let decoded = worker::decode_leader_frame(worker::encode_leader_frame(frame.clone()));
    hold!("S93", decoded.as_ref() == Ok(frame), "{frame:?} arrives as {decoded:?}");
    Ok(())
}

pub fn s93_envelope_survives(envelope: &Envelope) -> Verdict {
    let decoded = peer::decode_envelope(peer::encode_envelope(envelope.clone()));
    hold!("S93", decoded.as_ref() == Ok(envelope), "{envelope:?} arrives as {decoded:?}");
    Ok(())
}
