//! Passes the messages of unary calls through tonic as bytes.
//!
//! tonic's framing, bodies and streams are generic over the message types, so they would be
//! compiled again for each RPC, on both sides. With bytes, they are compiled once, and only the
//! conversions in this file are repeated. `build.rs` makes the generated code call them.

use std::future::ready;

use bytes::{Buf as _, BufMut as _, Bytes};
use prost::Message;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::BoxFuture;
use tonic::server::UnaryService;
use tonic::{Request, Response, Status};

use crate::codec::{buffers, decode};

/// Encodes a message when tonic is ready to send it. Until then, a response shares its payload with
/// the node's state, so a client that does not read causes no copy that its quota has not counted.
type Outgoing = Box<dyn FnOnce() -> Vec<u8> + Send + Sync>;

fn outgoing(message: impl Message + 'static) -> Outgoing {
    Box::new(move || message.encode_to_vec())
}

/// The codec of every unary RPC.
#[derive(Default)]
pub(crate) struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Outgoing;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for BytesCodec {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, frame: &mut EncodeBuf<'_>) -> Result<(), Status> {
        frame.put_slice(&message());
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, frame: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(frame.copy_to_bytes(frame.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}

pub(crate) fn encode_request(request: Request<impl Message + 'static>) -> Request<Outgoing> {
    request.map(outgoing)
}

pub(crate) fn decode_response<M: Message + Default + 'static>(
    response: Response<Bytes>,
) -> Result<Response<M>, Status> {
    let (metadata, bytes, extensions) = response.into_parts();
    Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
}

type Call = BoxFuture<Response<Outgoing>, Status>;

/// The server's handler of any unary RPC.
pub(crate) struct BytesHandler(Box<dyn FnMut(Request<Bytes>) -> Call + Send>);

impl BytesHandler {
    pub(crate) fn new<M, S>(mut handler: S) -> Self
    where
        M: Message + Default + 'static,
        S: UnaryService<M, Response: Message + 'static, Future: Send + 'static> + Send + 'static,
    {
        Self(Box::new(move |request| {
            let (metadata, extensions, bytes) = request.into_parts();
            let call = match decode(bytes) {
                Ok(message) => handler.call(Request::from_parts(metadata, extensions, message)),
                Err(status) => return Box::pin(ready(Err(status))),
            };
            Box::pin(async { Ok(call.await?.map(outgoing)) })
        }))
    }
}

impl UnaryService<Bytes> for BytesHandler {
    type Response = Outgoing;
    type Future = Call;

    fn call(&mut self, request: Request<Bytes>) -> Call {
        (self.0)(request)
    }
}
