//! The framing of an attach connection between an agent and a monitor: frames of input and output,
//! each with a kind and a length. Pure: no I/O.

use std::io;

use crate::{commands::record::Record, logs::record::Stream, process::TerminalSize, wire};

/// The maximum output in a frame, which is the default capacity of a pipe.
pub const FRAME_BYTES_MAX: usize = 64 * 1024;
/// The maximum size of the escape sequences that redraw a screen.
pub const SCREEN_BYTES_MAX: usize = FRAME_BYTES_MAX - 10;
/// The maximum size of a record, which repeats most of a request.
const RECORD_BYTES_MAX: usize = 2 * wire::FRAME_BYTES_MAX;
/// The size of the kind and the length.
const HEADER_BYTES: usize = 5;

const ATTACHED: u8 = 0;
const OUTPUT: u8 = 1;
const ERROR_OUTPUT: u8 = 2;
const INPUT: u8 = 3;
const INPUT_END: u8 = 4;
// Release 0.3.0 rejects the kinds below.
const RESIZE: u8 = 5;
const SKIPPED: u8 = 6;
const RECORD: u8 = 7;
const FINISHED: u8 = 8;

/// A frame of an attach connection.
#[derive(Debug, Clone, PartialEq)]
pub enum AttachFrame {
    /// The monitor's first frame: the current record of the process.
    Record(Box<Record>),
    /// The frame that precedes the output.
    Attached(AttachInfo),
    /// Output of the program.
    Output(Stream, Vec<u8>),
    /// Input for the program.
    Input(Vec<u8>),
    /// The end of the program's input.
    InputEnd,
    /// A new terminal size.
    Resize(TerminalSize),
    /// This many bytes of output are no longer available.
    Skipped(u64),
    /// The monitor's last frame: the final record of the process.
    Finished(Box<Record>),
}

/// Describes the process that a client has attached to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AttachInfo {
    /// The offset in the output at which the following frames start.
    pub offset: u64,
    /// Whether the program has a terminal.
    pub terminal: bool,
    /// Whether the program accepts input.
    pub input: bool,
    /// Escape sequences that redraw the current screen, if requested. They are not part of the
    /// output.
    pub screen: Vec<u8>,
}

impl AttachFrame {
    /// Appends the encoded frame to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Attached(AttachInfo { offset, terminal, input, screen }) => {
                let mut bytes = offset.to_le_bytes().to_vec();
                bytes.extend([u8::from(*terminal), u8::from(*input)]);
                bytes.extend_from_slice(screen);
                write(ATTACHED, &bytes, out);
            }
            Self::Output(stream, bytes) => write_output(*stream, bytes, out),
            Self::Input(bytes) => write(INPUT, bytes, out),
            Self::InputEnd => write(INPUT_END, &[], out),
            Self::Resize(size) => write_json(RESIZE, size, out),
            Self::Skipped(bytes) => write_json(SKIPPED, bytes, out),
            Self::Record(record) => write_json(RECORD, record, out),
            Self::Finished(record) => write_json(FINISHED, record, out),
        }
    }
}

/// Appends output to `out`, split into frames.
fn write_output(stream: Stream, bytes: &[u8], out: &mut Vec<u8>) {
    let kind = match stream {
        Stream::Stdout => OUTPUT,
        Stream::Stderr => ERROR_OUTPUT,
    };
    bytes.chunks(FRAME_BYTES_MAX).for_each(|bytes| write(kind, bytes, out));
}

fn write_json(kind: u8, value: &impl serde::Serialize, out: &mut Vec<u8>) {
    write(kind, &serde_json::to_vec(value).expect("all map keys are strings"), out);
}

fn write(kind: u8, bytes: &[u8], out: &mut Vec<u8>) {
    let length = u32::try_from(bytes.len()).expect("the frame length fits in a u32");
    out.push(kind);
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(bytes);
}

/// Decodes frames from a byte stream.
#[derive(Debug, Default)]
pub struct Decoder {
    pending: Vec<u8>,
}

impl Decoder {
    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.pending.extend_from_slice(bytes);
    }

    /// Returns the next frame if it is complete. An error means that the peer uses another
    /// protocol.
    pub fn decode(&mut self) -> io::Result<Option<AttachFrame>> {
        let Some(header) = self.pending.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let [kind, length @ ..] = *header;
        let length = u32::from_le_bytes(length) as usize;
        if length > RECORD_BYTES_MAX {
            return Err(invalid_frame());
        }
        let Some(bytes) = self.pending.get(HEADER_BYTES..HEADER_BYTES + length) else {
            return Ok(None);
        };
        let frame = read(kind, bytes).ok_or_else(invalid_frame)?;
        self.pending.drain(..HEADER_BYTES + length);
        Ok(Some(frame))
    }
}

fn read(kind: u8, bytes: &[u8]) -> Option<AttachFrame> {
    match kind {
        ATTACHED => {
            let (offset, [terminal, input, screen @ ..]) = bytes.split_first_chunk::<8>()? else {
                return None;
            };
            Some(AttachFrame::Attached(AttachInfo {
                offset: u64::from_le_bytes(*offset),
                terminal: *terminal != 0,
                input: *input != 0,
                screen: screen.to_vec(),
            }))
        }
        OUTPUT => Some(AttachFrame::Output(Stream::Stdout, bytes.to_vec())),
        ERROR_OUTPUT => Some(AttachFrame::Output(Stream::Stderr, bytes.to_vec())),
        INPUT => Some(AttachFrame::Input(bytes.to_vec())),
        INPUT_END => Some(AttachFrame::InputEnd),
        RESIZE => serde_json::from_slice(bytes).ok().map(AttachFrame::Resize),
        SKIPPED => serde_json::from_slice(bytes).ok().map(AttachFrame::Skipped),
        RECORD => serde_json::from_slice(bytes).ok().map(AttachFrame::Record),
        FINISHED => serde_json::from_slice(bytes).ok().map(AttachFrame::Finished),
        _ => None,
    }
}

fn invalid_frame() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "invalid attach frame")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_survive_any_split() {
        let frames = [
            AttachFrame::Attached(AttachInfo {
                offset: 1 << 40,
                terminal: true,
                input: false,
                screen: b"$ ".to_vec(),
            }),
            AttachFrame::Output(Stream::Stdout, b"out".to_vec()),
            AttachFrame::Output(Stream::Stderr, b"err".to_vec()),
            AttachFrame::Input(b"in".to_vec()),
            AttachFrame::InputEnd,
            AttachFrame::Resize(TerminalSize::default()),
            AttachFrame::Skipped(7),
            AttachFrame::Finished(Box::default()),
        ];
        let mut bytes = Vec::new();
        frames.iter().for_each(|frame| frame.write(&mut bytes));
        for split in 0..bytes.len() {
            let mut decoder = Decoder::default();
            let mut decoded = Vec::new();
            for part in [&bytes[..split], &bytes[split..]] {
                decoder.push(part);
                while let Some(frame) = decoder.decode().unwrap() {
                    decoded.push(frame);
                }
            }
            assert_eq!(decoded, frames, "split at {split}");
        }
    }

    #[test]
    fn an_invalid_frame_is_an_error() {
        for bytes in
            [&[9, 0, 0, 0, 0][..], &[OUTPUT, 255, 255, 255, 255], &[ATTACHED, 1, 0, 0, 0, 7]]
        {
            let mut decoder = Decoder::default();
            decoder.push(bytes);
            assert!(decoder.decode().is_err(), "{bytes:?}");
        }
    }
}
