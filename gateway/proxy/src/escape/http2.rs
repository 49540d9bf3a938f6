//! Finds the header blocks of an HTTP/2 connection (RFC 9113). All other frames pass unchanged.

use bytes::{BufMut, BytesMut};

use super::{ParseProgress, hpack::Transcoder};
use crate::listener::HEADER_BYTES_MAX;

/// The length of the connection preface after its first line.
pub(super) const PREFACE_REST_BYTES: u64 = 8;
const FRAME_HEADER_BYTES: usize = 9;
/// The default of `SETTINGS_MAX_FRAME_SIZE`, which the listener keeps.
const FRAME_BYTES_MAX: usize = 16_384;
/// The maximum size of a header block. It exceeds the listener's header limit, so that a slightly
/// oversized request still reaches hyper and gets a 431 response.
pub(super) const BLOCK_BYTES_MAX: usize = 2 * HEADER_BYTES_MAX as usize;
/// Bounds a flood of small `CONTINUATION` frames, which hyper never receives.
const FRAMES_PER_BLOCK_MAX: usize = 32;
const PRIORITY_BYTES: usize = 5;

/// Frame types.
const HEADERS: u8 = 0x1;
const CONTINUATION: u8 = 0x9;
/// Flags.
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

#[derive(Default)]
pub(super) struct Http2 {
    transcoder: Transcoder,
    /// The header block whose last frame has not arrived yet.
    partial: Option<Block>,
}

struct Block {
    stream: [u8; 4],
    /// [`END_STREAM`], or 0.
    flags: u8,
    fields: Vec<u8>,
    frames: usize,
}

impl Http2 {
    /// Takes one frame from the input. Returns `None` for a connection error.
    pub(super) fn step(
        &mut self,
        input: &mut BytesMut,
        output: &mut BytesMut,
    ) -> Option<ParseProgress> {
        let Some(&[high, middle, low, kind, flags, stream @ ..]) =
            input.first_chunk::<FRAME_HEADER_BYTES>()
        else {
            return Some(ParseProgress::Incomplete);
        };
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        if kind != HEADERS && self.partial.is_none() {
            output.extend_from_slice(&input.split_to(FRAME_HEADER_BYTES));
            return Some(ParseProgress::Pass(length as u64));
        }
        if input.len() < FRAME_HEADER_BYTES + length {
            return (length <= FRAME_BYTES_MAX).then_some(ParseProgress::Incomplete);
        }
        let frame = input.split_to(FRAME_HEADER_BYTES + length);
        let payload = &frame[FRAME_HEADER_BYTES..];
        let block = match self.partial.take() {
            None => {
                let fields = fragment(payload, flags)?.to_vec();
                Block { stream, flags: flags & END_STREAM, fields, frames: 1 }
            }
            Some(mut block) if kind == CONTINUATION && stream == block.stream => {
                block.fields.extend_from_slice(payload);
                Block { frames: block.frames + 1, ..block }
            }
            Some(_) => return None,
        };
        if block.fields.len() > BLOCK_BYTES_MAX || block.frames > FRAMES_PER_BLOCK_MAX {
            return None;
        }
        if flags & END_HEADERS == 0 {
            self.partial = Some(block);
        } else {
            let fields = self.transcoder.transcode(&block.fields)?;
            Block { fields, ..block }.write(output);
        }
        Some(ParseProgress::Pass(0))
    }
}

impl Block {
    fn write(&self, output: &mut BytesMut) {
        let mut first = Some((HEADERS, self.flags));
        let mut rest = &self.fields[..];
        while first.is_some() || !rest.is_empty() {
            let (kind, flags) = first.take().unwrap_or((CONTINUATION, 0));
            let (payload, after) = rest.split_at(rest.len().min(FRAME_BYTES_MAX));
            output.put_uint(payload.len() as u64, 3);
            output.put_u8(kind);
            output.put_u8(if after.is_empty() { flags | END_HEADERS } else { flags });
            output.put_slice(&self.stream);
            output.put_slice(payload);
            rest = after;
        }
    }
}

/// Returns the payload of a `HEADERS` frame without its padding and its priority, which hyper
/// ignores.
fn fragment(mut payload: &[u8], flags: u8) -> Option<&[u8]> {
    if flags & PADDED != 0 {
        let (padding, rest) = payload.split_first()?;
        payload = &rest[..rest.len().checked_sub(usize::from(*padding))?];
    }
    if flags & PRIORITY == 0 { Some(payload) } else { payload.get(PRIORITY_BYTES..) }
}
