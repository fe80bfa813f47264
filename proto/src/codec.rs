//! Messages to and from the frames of gRPC.
//!
//! prost reads and writes byte by byte. Through tonic's buffers each byte costs a call; through `Bytes`
//! and a vector it does not.

use std::marker::PhantomData;

use bytes::{Buf as _, BufMut as _};
use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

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

impl<M: Message + Default> Decoder for Of<M> {
    type Item = M;
    type Error = Status;

    fn decode(&mut self, frame: &mut DecodeBuf<'_>) -> Result<Option<M>, Status> {
        M::decode(frame.copy_to_bytes(frame.remaining())).map(Some).map_err(unreadable)
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}

/// Each call has its own, and most messages are small; a stream hands on 32 KiB at a time, as tonic's do.
fn buffers() -> BufferSettings {
    BufferSettings::new(256, 32 << 10)
}

/// The code that gRPC's specification gives it.
fn unreadable(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}
