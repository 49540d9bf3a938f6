//! Tests of escaping request targets, with different read sizes.

use futures_util::FutureExt;
use http::uri::PathAndQuery;
use tokio::io::AsyncReadExt;

use super::*;

/// Returns what hyper would read, in reads of at most `size` bytes.
pub(super) fn escaped(input: &[u8], size: usize) -> io::Result<Vec<u8>> {
    let mut socket = EscapeTargets::new(input);
    let mut buffer = vec![0; size];
    let mut output = Vec::new();
    loop {
        match socket.read(&mut buffer).now_or_never().expect("a slice is always ready")? {
            0 => return Ok(output),
            length => output.extend_from_slice(&buffer[..length]),
        }
    }
}

#[test]
fn exactly_the_visible_bytes_that_hyper_refuses_are_escaped() {
    for start in ["/", "/?"] {
        for byte in (0x21..=u8::MAX).filter(|byte| *byte != 0x7f) {
            let target = [start.as_bytes(), &[byte]].concat();
            let mut output = Vec::new();
            escape(&target, &mut output);
            assert!(PathAndQuery::try_from(&output[..]).is_ok(), "{target:?}");
            assert_eq!(output == target, PathAndQuery::try_from(&target[..]).is_ok(), "{target:?}");
        }
    }
}

#[test]
fn request_lines_are_escaped_and_headers_bodies_and_upgraded_connections_are_not() {
    let stream = "GET /?@ HTTP/1.1\r\nreferer: /?<\r\nUpgrade: h2c\r\n\r\n\
        \r\nPUT /@ HTTP/1.1\nContent-Length: 7\n\nGET /<\n\
        PUT /@ HTTP/1.1\r\ntransfer-encoding: chunked\r\ncontent-length: 1\r\n\r\n\
        a;x=<\r\n\r\n\r\nG /<\r\n\r\n0\r\ntrailer: <\r\n\r\n\
        GET /@ HTTP/1.1\r\nupgrade: websocket\r\n\r\nGET /< HTTP/1.1\r\n\r\nrest";
    for size in [1, 2, 7, 4_096] {
        let output = escaped(stream.replace('@', "<").as_bytes(), size).unwrap();
        assert_eq!(String::from_utf8(output).unwrap(), stream.replace('@', "%3C"), "{size}");
    }
}

#[test]
fn an_indexed_path_is_escaped_each_time_that_it_is_used() {
    let frame = |kind: u8, flags: u8, payload: &[u8]| {
        [&[0, 0, u8::try_from(payload.len()).unwrap(), kind, flags, 0, 0, 0, 1], payload].concat()
    };
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    let data = frame(0, 1, b"\x44\x02/<");
    let input = [
        preface.clone(),
        // Padded, with a priority, and continued.
        frame(1, 0x28, b"\x01\0\0\0\0\0\x82\x44\0"),
        frame(9, 0x4, b"\x02/<"),
        data.clone(),
        frame(1, 0x5, b"\x82\xbe"),
    ];
    let fields = b"\x82\0\x05:path\x04/%3C";
    let expected = [preface.clone(), frame(1, 0x4, fields), data, frame(1, 0x5, fields)];
    for size in [1, 5, 4_096] {
        assert_eq!(escaped(&input.concat(), size).unwrap(), expected.concat(), "{size}");
    }
    let flood = [preface, frame(1, 0, b""), frame(9, 0, b"").repeat(100)];
    assert!(escaped(&flood.concat(), 4_096).is_err());
}
