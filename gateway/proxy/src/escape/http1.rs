//! Finds the request lines of an HTTP/1 connection.
//!
//! If hyper could disagree about where a body ends, the rest of the connection passes unchanged,
//! so that no byte of a body is ever rewritten.

use bytes::BytesMut;

use super::{ParseProgress, escape};
use crate::{headers::may_upgrade_to, listener::HEADER_BYTES_MAX};

const HTTP2_PREFACE_LINE: &[u8] = b"PRI * HTTP/2.0\r\n";

#[derive(Default)]
pub(super) struct Http1 {
    next: Line,
    /// How much of the input is known to have no line feed.
    scanned: usize,
}

/// The kind of line that the parser expects next.
#[derive(Clone, Copy, Default)]
enum Line {
    #[default]
    Request,
    /// A header line. Carries the body framing that the preceding headers declared.
    Header(Body),
    ChunkSize,
    Trailer,
}

#[derive(Clone, Copy)]
enum Body {
    Length(u64),
    Chunked,
}

impl Http1 {
    /// Moves one line from the input to the output.
    pub(super) fn step(&mut self, input: &mut BytesMut, output: &mut BytesMut) -> ParseProgress {
        let Some(end) = input[self.scanned..].iter().position(|byte| *byte == b'\n') else {
            self.scanned = input.len();
            // Pass binary or oversized input through, because hyper rejects it immediately. An
            // example is a TLS handshake on a plain HTTP port.
            let is_binary = input.first().is_some_and(|byte| *byte < b' ' && *byte != b'\r');
            let is_too_long = input.len() >= HEADER_BYTES_MAX as usize;
            return if is_binary || is_too_long {
                ParseProgress::PASS_ALL
            } else {
                ParseProgress::Incomplete
            };
        };
        let line = input.split_to(std::mem::take(&mut self.scanned) + end + 1);
        let method_bytes = line.iter().position(|byte| *byte == b' ');
        if let (Line::Request, Some(method_bytes)) = (self.next, method_bytes) {
            output.extend_from_slice(&line[..method_bytes]);
            escape(&line[method_bytes..], output);
        } else {
            output.extend_from_slice(&line);
        }
        self.advance(&line).unwrap_or(ParseProgress::PASS_ALL)
    }

    /// Returns `None` if the next request cannot be found.
    fn advance(&mut self, line: &[u8]) -> Option<ParseProgress> {
        let is_empty = matches!(line, b"\r\n" | b"\n");
        let (next, verbatim) = match self.next {
            Line::Request if line == HTTP2_PREFACE_LINE => return Some(ParseProgress::Http2),
            Line::Request if is_empty => (Line::Request, 0),
            Line::Request => (Line::Header(Body::Length(0)), 0),
            Line::Header(Body::Length(length)) if is_empty => (Line::Request, length),
            Line::Header(Body::Chunked) if is_empty => (Line::ChunkSize, 0),
            Line::Header(body) => (Line::Header(framing(line, body)?), 0),
            Line::ChunkSize | Line::Trailer if !line.ends_with(b"\r\n") => return None,
            Line::ChunkSize => match parse_number(line.split(|byte| *byte == b';').next()?, 16)? {
                0 => (Line::Trailer, 0),
                // A line break follows the data.
                size => (Line::ChunkSize, size.checked_add(2)?),
            },
            Line::Trailer if is_empty => (Line::Request, 0),
            Line::Trailer => (Line::Trailer, 0),
        };
        self.next = next;
        Some(ParseProgress::Pass(verbatim))
    }
}

/// Returns the framing after one more header, or `None` if another protocol may follow the request.
fn framing(header: &[u8], previous: Body) -> Option<Body> {
    let colon = header.iter().position(|byte| *byte == b':')?;
    let is_named = |name: &str| header[..colon].eq_ignore_ascii_case(name.as_bytes());
    let value = header[colon + 1..].trim_ascii();
    if is_named("upgrade") && may_upgrade_to(value) {
        None
    } else if is_named("transfer-encoding") {
        Some(Body::Chunked)
    } else if is_named("content-length") && matches!(previous, Body::Length(_)) {
        parse_number(value, 10).map(Body::Length)
    } else {
        Some(previous)
    }
}

fn parse_number(digits: &[u8], radix: u32) -> Option<u64> {
    u64::from_str_radix(str::from_utf8(digits.trim_ascii()).ok()?, radix).ok()
}
