//! The gRPC codec, which also limits how much memory decoding a message can allocate.
//!
//! prost reads and writes byte by byte, which costs a call per byte through tonic's buffers. This
//! codec uses `Bytes` and `Vec` instead.

use std::any::TypeId;
use std::marker::PhantomData;

use bytes::{Buf as _, BufMut as _, Bytes};
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, decode_varint, skip_field};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::{PARTS_MAX, v1};

/// The largest hello or heartbeat of a worker, well above what its names and fencing tokens need.
const TOKENS_BYTES_MAX: usize = 2 << 20;

/// The writes, entries and tasks in one frame. A worker's batch of 4 MiB has room for 380,000.
const WRITE_PARTS_MAX: usize = 2 * PARTS_MAX;

/// The codec of a streaming RPC, which encodes `S` and decodes `R`.
#[derive(Default)]
pub(crate) struct ProtoCodec<S, R>(PhantomData<(S, R)>);

pub(crate) struct MessageCodec<M>(PhantomData<M>);

impl<S: Message + 'static, R: Message + Default + 'static> Codec for ProtoCodec<S, R> {
    type Encode = S;
    type Decode = R;
    type Encoder = MessageCodec<S>;
    type Decoder = MessageCodec<R>;

    fn encoder(&mut self) -> MessageCodec<S> {
        MessageCodec(PhantomData)
    }

    fn decoder(&mut self) -> MessageCodec<R> {
        MessageCodec(PhantomData)
    }
}

impl<M: Message> Encoder for MessageCodec<M> {
    type Item = M;
    type Error = Status;

    fn encode(&mut self, message: M, frame: &mut EncodeBuf<'_>) -> Result<(), Status> {
        frame.put_slice(&message.encode_to_vec());
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}

impl<M: Message + Default + 'static> Decoder for MessageCodec<M> {
    type Item = M;
    type Error = Status;

    fn decode(&mut self, frame: &mut DecodeBuf<'_>) -> Result<Option<M>, Status> {
        decode(frame.copy_to_bytes(frame.remaining())).map(Some)
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}

pub(crate) fn decode<M: Message + Default + 'static>(bytes: Bytes) -> Result<M, Status> {
    check_parts(TypeId::of::<M>(), &bytes)?;
    M::decode(bytes).map_err(decode_error)
}

/// Rejects a message with too many elements before decoding allocates memory for them.
fn check_parts(kind: TypeId, bytes: &[u8]) -> Result<(), Status> {
    let with_specs = [
        TypeId::of::<v1::SubmitTaskRequest>(),
        TypeId::of::<v1::SubmitTasksRequest>(),
        TypeId::of::<v1::SubmitWithResultsRequest>(),
        TypeId::of::<v1::UpdateTaskRequest>(),
    ];
    let paths: &[&[u32]] = match bytes.len() > 2 * PARTS_MAX {
        // `tasks`, and their `steps`.
        true if with_specs.contains(&kind) => &[&[1, 92]],
        // `hello`, `heartbeat`; `started`, `reports` and `progress`, and each of their attempts.
        true if kind == TypeId::of::<v1::WorkerToLeader>() => {
            &[&[2], &[3], &[4, 1], &[5, 1], &[9, 1]]
        }
        // The request's `filter` field.
        true if kind == TypeId::of::<v1::ActOnTasksRequest>() => &[&[2]],
        true => &[&[]],
        false => return Ok(()),
    };
    // Fencing tokens are packed: as little as 1 byte on the wire, but 8 once decoded.
    let names_tokens =
        |(number, field): (u32, &[u8])| matches!(number, 2 | 3).then_some(field.len());
    let is_long = kind == TypeId::of::<v1::WorkerToLeader>()
        && fields(bytes).take(2 * PARTS_MAX).filter_map(names_tokens).sum::<usize>()
            > TOKENS_BYTES_MAX;
    // `writes`, and each of them.
    let has_many_writes = kind == TypeId::of::<v1::WorkerToLeader>()
        && count_parts(bytes, &[10, 1]) > WRITE_PARTS_MAX;
    if is_long || has_many_writes || paths.iter().any(|path| count_parts(bytes, path) > PARTS_MAX) {
        return Err(Status::invalid_argument(format!(
            "the message has more than {PARTS_MAX} tasks, steps, reports and list items in total; \
             split it into smaller messages"
        )));
    }
    Ok(())
}

/// Counts the nested messages along `path`, a list of field numbers, plus repeated occurrences of
/// other fields (list and map items). Malformed input is left for the decoder to report.
fn count_parts(message: &[u8], path: &[u32]) -> usize {
    let (mut sum, mut seen) = (0, 0_u128);
    for (number, mut field) in fields(message) {
        let bit = 1 << (number % u128::BITS);
        if path.first() == Some(&number) && decode_varint(&mut field).is_ok() {
            sum += 1 + count_parts(field, &path[1..]);
        } else {
            sum += usize::from(seen & bit != 0);
        }
        seen |= bit;
        if sum > WRITE_PARTS_MAX {
            break;
        }
    }
    sum
}

/// Iterates over a message's fields as pairs of field number and encoded value.
fn fields(mut rest: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        let (number, kind) = (!rest.is_empty()).then(|| decode_key(&mut rest).ok())??;
        let from = rest;
        if skip_field(kind, number, &mut rest, DecodeContext::default()).is_err() {
            // Count a truncated field too, since prost would decode the part that is present.
            rest = &[];
        }
        Some((number, &from[..from.len() - rest.len()]))
    })
}

/// Starts small, because each RPC has its own buffer and most messages are short. A stream yields
/// every 32 KiB, like tonic's default.
pub(crate) fn buffers() -> BufferSettings {
    BufferSettings::new(256, 32 << 10)
}

/// The gRPC specification assigns INTERNAL to a message that cannot be parsed.
fn decode_error(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use v1::worker_to_leader::Frame;

    /// Whether `times` concatenated copies of `one` pass `check_parts`.
    fn passes<M: Message + 'static>(one: &M, times: usize) -> bool {
        check_parts(TypeId::of::<M>(), &one.encode_to_vec().repeat(times)).is_ok()
    }

    #[test]
    fn empty_elements_are_counted_before_decoding() {
        let spec = v1::TaskSpec { steps: vec![v1::Step::default(); 999], ..Default::default() };
        let batch = v1::SubmitTasksRequest { tasks: vec![spec.clone()], ..Default::default() };
        assert!(passes(&batch, 200) && !passes(&batch, 201));
        assert!(!passes(&v1::UpdateTaskRequest { task: Some(spec), ..Default::default() }, 201));
        let reports = v1::WorkerReports { reports: vec![Default::default(); 999] };
        let frame = Some(Frame::Reports(reports));
        assert!(!passes(&v1::WorkerToLeader { session: 0, frame }, 201));
        let hello = v1::WorkerHello { kinds: vec![String::new(); 1_002], ..Default::default() };
        let progress = v1::WorkerProgress { attempts: vec![Default::default(); 999] };
        let started = v1::WorkerStarted { attempts: vec![Default::default(); 999] };
        for frame in [Frame::Hello(hello), Frame::Progress(progress), Frame::Started(started)] {
            let frame = v1::WorkerToLeader { session: 0, frame: Some(frame) };
            assert!(passes(&frame, 100) && !passes(&frame, 201));
        }
    }

    #[test]
    fn journal_entries_are_counted() {
        let write =
            v1::JournalWrite { entries: vec![Default::default(); 999], ..Default::default() };
        let frame = Some(Frame::Writes(v1::WorkerWrites { writes: vec![write] }));
        let frame = v1::WorkerToLeader { session: 0, frame };
        assert!(passes(&frame, 400) && !passes(&frame, 401));
    }

    #[test]
    fn packed_tokens_are_bounded_by_their_bytes() {
        let beat = v1::WorkerHeartbeat { seq: 1, tokens: vec![1; 1 << 19] };
        let frame = v1::WorkerToLeader { session: 1, frame: Some(Frame::Heartbeat(beat)) };
        assert!(passes(&frame, 3) && !passes(&frame, 4));
    }

    #[test]
    fn list_and_map_items_are_counted() {
        let filter = v1::ListTasksRequest { tag: vec!["ab".into(); 1_000], ..Default::default() };
        assert!(passes(&filter, 200) && !passes(&filter, 201));
        assert!(!passes(
            &v1::ActOnTasksRequest { filter: Some(filter), ..Default::default() },
            201
        ));
        let tags = (0..1_000).map(|n| (n.to_string(), String::new())).collect();
        let tasks = vec![v1::TaskSpec { tags, ..Default::default() }];
        let batch = v1::SubmitTasksRequest { tasks, ..Default::default() };
        assert!(passes(&batch, 200) && !passes(&batch, 201));
    }
}
