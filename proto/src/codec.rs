//! Messages to and from the frames of gRPC.
//!
//! prost reads and writes byte by byte. Through tonic's buffers each byte costs a call; through `Bytes`
//! and a vector it does not.

use std::any::TypeId;
use std::marker::PhantomData;

use bytes::{Buf as _, BufMut as _};
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, decode_varint, skip_field};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::{PARTS_MAX, v1};

/// A hello or a heartbeat: more than all names and tokens of a worker.
const TOKENS_BYTES_MAX: usize = 2 << 20;

/// Sends `S` and receives `R`.
#[derive(Default)]
pub(crate) struct Both<S, R>(PhantomData<(S, R)>);

/// One direction.
pub(crate) struct Of<M>(PhantomData<M>);

impl<S: Message + 'static, R: Message + Default + 'static> Codec for Both<S, R> {
    type Encode = S;
    type Decode = R;
    type Encoder = Of<S>;
    type Decoder = Of<R>;

    fn encoder(&mut self) -> Of<S> {
        Of(PhantomData)
    }

    fn decoder(&mut self) -> Of<R> {
        Of(PhantomData)
    }
}

impl<M: Message> Encoder for Of<M> {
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

impl<M: Message + Default + 'static> Decoder for Of<M> {
    type Item = M;
    type Error = Status;

    fn decode(&mut self, frame: &mut DecodeBuf<'_>) -> Result<Option<M>, Status> {
        let bytes = frame.copy_to_bytes(frame.remaining());
        check_parts(TypeId::of::<M>(), &bytes)?;
        M::decode(bytes).map(Some).map_err(unreadable)
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}

/// Counts the wide parts of a message before memory is taken for them.
fn check_parts(kind: TypeId, bytes: &[u8]) -> Result<(), Status> {
    let with_specs = [
        TypeId::of::<v1::SubmitTaskRequest>(),
        TypeId::of::<v1::SubmitTasksRequest>(),
        TypeId::of::<v1::UpdateTaskRequest>(),
    ];
    let paths: &[&[u32]] = match bytes.len() > 2 * PARTS_MAX {
        // `tasks`, and their `steps`.
        true if with_specs.contains(&kind) => &[&[1, 92]],
        // `hello`, `heartbeat`; `started`, `reports` and `progress`, and each of their attempts.
        true if kind == TypeId::of::<v1::WorkerToLeader>() => {
            &[&[2], &[3], &[4, 1], &[5, 1], &[9, 1]]
        }
        // `filter`.
        true if kind == TypeId::of::<v1::ActOnTasksRequest>() => &[&[2]],
        true => &[&[]],
        false => return Ok(()),
    };
    // Their tokens are packed: a byte each on the wire, and eight once they are read.
    let names_tokens =
        |(number, field): (u32, &[u8])| matches!(number, 2 | 3).then_some(field.len());
    let is_long = kind == TypeId::of::<v1::WorkerToLeader>()
        && fields(bytes).take(2 * PARTS_MAX).filter_map(names_tokens).sum::<usize>()
            > TOKENS_BYTES_MAX;
    if is_long || paths.iter().any(|path| parts(bytes, path) > PARTS_MAX) {
        return Err(Status::invalid_argument(format!(
            "the message has more than {PARTS_MAX} tasks, steps, reports and list items in total; \
             split it into smaller messages"
        )));
    }
    Ok(())
}

/// How many fields lie along a path of their numbers, and how many beside it repeat a number, as the items
/// of lists and maps do. What is malformed is told when it is read.
fn parts(message: &[u8], path: &[u32]) -> usize {
    let (mut sum, mut seen) = (0, 0_u128);
    for (number, mut field) in fields(message) {
        let bit = 1 << (number % u128::BITS);
        if path.first() == Some(&number) && decode_varint(&mut field).is_ok() {
            sum += 1 + parts(field, &path[1..]);
        } else {
            sum += usize::from(seen & bit != 0);
        }
        seen |= bit;
        if sum > PARTS_MAX {
            break;
        }
    }
    sum
}

/// The fields of a message: their numbers, and what follows these.
fn fields(mut rest: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        let (number, kind) = (!rest.is_empty()).then(|| decode_key(&mut rest).ok())??;
        let from = rest;
        if skip_field(kind, number, &mut rest, DecodeContext::default()).is_err() {
            // prost would read what there is of it.
            rest = &[];
        }
        Some((number, &from[..from.len() - rest.len()]))
    })
}

/// Each call has its own, and most messages are small; a stream hands on 32 KiB at a time, as tonic's do.
fn buffers() -> BufferSettings {
    BufferSettings::new(256, 32 << 10)
}

/// The code that gRPC's specification gives it.
fn unreadable(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use v1::worker_to_leader::Frame;

    /// Whether a message passes that has so many parts, each a copy of one.
    fn passes<M: Message + 'static>(one: &M, times: usize) -> bool {
        check_parts(TypeId::of::<M>(), &one.encode_to_vec().repeat(times)).is_ok()
    }

    #[test]
    fn empty_parts_are_counted_before_they_are_read() {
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
    fn packed_tokens_are_bounded_by_their_bytes() {
        let beat = v1::WorkerHeartbeat { seq: 1, tokens: vec![1; 1 << 19] };
        let frame = v1::WorkerToLeader { session: 1, frame: Some(Frame::Heartbeat(beat)) };
        assert!(passes(&frame, 3) && !passes(&frame, 4));
    }

    #[test]
    fn so_are_the_items_of_lists_and_maps() {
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
