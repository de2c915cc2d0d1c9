//! The gRPC codec: protobuf, with a check of a request's decoded size before it is decoded.

use std::marker::PhantomData;

use prost::bytes::{Buf, Bytes};
use prost::{Message, Name};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic_prost::{ProstDecoder, ProstEncoder};

use crate::weight;

/// Initial buffer size per request. tonic's default of 8 KiB would be most of an open request's memory. For a longer
/// message the buffer grows to its length in one step.
const FIRST_BUFFER_BYTES: usize = 1024;
/// Ready responses are batched up to this size: tonic's default.
const YIELD_BYTES: usize = 32 * 1024;

/// The codec of all services and their clients.
pub(crate) struct BoundedCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for BoundedCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> Codec for BoundedCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Name + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = BoundedDecoder<U>;

    fn encoder(&mut self) -> ProstEncoder<T> {
        ProstEncoder::default()
    }

    fn decoder(&mut self) -> BoundedDecoder<U> {
        BoundedDecoder(ProstDecoder::default())
    }
}

/// Decodes one message under the same limit as the generated services apply.
///
/// # Errors
/// `OUT_OF_RANGE` if the decoded message would take too much memory, `INTERNAL` if the bytes are no such message.
pub fn decode_bounded<M: Message + Default + Name>(bytes: Bytes) -> Result<M, Status> {
    weight::check::<M>(&bytes).map_err(|error| Status::out_of_range(error.to_string()))?;
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

/// A decoder that rejects messages whose decoded size would exceed the limit.
pub(crate) struct BoundedDecoder<U>(ProstDecoder<U>);

impl<U: Message + Default + Name> Decoder for BoundedDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        // The whole message is contiguous. If that ever changes, only its first chunk is checked.
        weight::check::<U>(buffer.chunk())
            .map_err(|error| Status::out_of_range(error.to_string()))?;
        self.0.decode(buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(FIRST_BUFFER_BYTES, YIELD_BYTES)
    }
}
