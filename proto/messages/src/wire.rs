//! Encoding and decoding that is compiled once, in this crate.
//!
//! prost's methods are generic over the buffer, so each crate that calls one compiles it again for
//! every message below the caller's. For a message that contains a pod, that is a megabyte of code.

use bytes::{Buf, Bytes};
use prost::{DecodeError, Message};
use tonic::codec::EncodeBuf;

/// A message whose codec is already compiled. Prefer these methods to those of [`Message`].
pub trait Wire: Message + 'static {
    /// Encodes the message.
    fn to_vec(&self) -> Vec<u8>;

    /// Appends the encoded message to a gRPC frame.
    fn encode_frame(&self, frame: &mut EncodeBuf<'_>);

    /// Merges an encoded message into this one.
    fn merge_input(&mut self, input: Input<'_>) -> Result<(), DecodeError>;

    /// Decodes a message whose `bytes` fields share `encoded`, and keep all of it in memory.
    fn from_bytes(encoded: &Bytes) -> Result<Self, DecodeError>
    where
        Self: Default,
    {
        let mut message = Self::default();
        message.merge_input(Input::shared(encoded))?;
        Ok(message)
    }

    /// Decodes a message whose `bytes` fields are copies.
    fn from_slice(encoded: &[u8]) -> Result<Self, DecodeError>
    where
        Self: Default,
    {
        let mut message = Self::default();
        message.merge_input(Input { unread: encoded, owner: None })?;
        Ok(message)
    }
}

/// The only buffer type that [`Wire`] decodes from.
#[derive(Debug)]
pub struct Input<'a> {
    unread: &'a [u8],
    /// The buffer that `unread` is part of, if fields may share it.
    owner: Option<&'a Bytes>,
}

impl<'a> Input<'a> {
    /// An input that the decoded `bytes` fields share.
    #[must_use]
    pub fn shared(encoded: &'a Bytes) -> Self {
        Self { unread: encoded, owner: Some(encoded) }
    }
}

impl Buf for Input<'_> {
    #[inline]
    fn remaining(&self) -> usize {
        self.unread.len()
    }

    #[inline]
    fn chunk(&self) -> &[u8] {
        self.unread
    }

    #[inline]
    fn advance(&mut self, count: usize) {
        self.unread = &self.unread[count..];
    }

    fn copy_to_bytes(&mut self, count: usize) -> Bytes {
        let field = &self.unread[..count];
        self.advance(count);
        self.owner.map_or_else(|| Bytes::copy_from_slice(field), |owner| owner.slice_ref(field))
    }
}

macro_rules! impl_wire {
    ($($message:ty),+ $(,)?) => {$(
        impl $crate::wire::Wire for $message {
            fn to_vec(&self) -> Vec<u8> {
                prost::Message::encode_to_vec(self)
            }

            fn encode_frame(&self, frame: &mut tonic::codec::EncodeBuf<'_>) {
                prost::Message::encode_raw(self, frame);
            }

            fn merge_input(
                &mut self,
                input: $crate::wire::Input<'_>,
            ) -> Result<(), prost::DecodeError> {
                prost::Message::merge(self, input)
            }
        }
    )+};
}
pub(crate) use impl_wire;

include!(concat!(env!("OUT_DIR"), "/wire.rs"));

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::v1::Secret;

    fn encoded_secret(value: &[u8]) -> Bytes {
        let data = [("key".to_owned(), Bytes::copy_from_slice(value))].into();
        Secret { data, ..Secret::default() }.to_vec().into()
    }

    #[test]
    fn fields_share_a_buffer_but_not_a_slice() {
        let encoded = encoded_secret(b"value");
        let is_shared =
            |secret: Secret| encoded.as_ptr_range().contains(&secret.data["key"].as_ptr());
        assert!(is_shared(Secret::from_bytes(&encoded).unwrap()));
        assert!(!is_shared(Secret::from_slice(&encoded).unwrap()));
    }

    proptest! {
        #[test]
        fn a_damaged_message_is_decoded_as_prost_does(
            value: Vec<u8>, at: prop::sample::Index, byte: u8, cut: prop::sample::Index,
        ) {
            let mut encoded = encoded_secret(&value).to_vec();
            *at.get_mut(&mut encoded) = byte;
            encoded.truncate(cut.index(encoded.len()) + 1);
            let expected = Secret::decode(&*encoded);
            prop_assert_eq!(&Secret::from_slice(&encoded), &expected);
            prop_assert_eq!(&Secret::from_bytes(&encoded.into()), &expected);
        }
    }
}
