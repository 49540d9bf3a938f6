//! Serves a file of a sandbox, or one byte range of it.

use std::ops::Range;

use axum::body::Body;
use http::{
    HeaderValue, Method, StatusCode,
    header::{ACCEPT_RANGES, CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_RANGE, IF_RANGE},
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::{
    Problem, Reply, SandboxRequest, files::Download, filesystem::name_of, header, query,
    retry::retry,
};
use crate::compat::body;

pub(super) async fn get(context: &SandboxRequest) -> Reply {
    let request = &context.parts;
    let path = context.defaults.resolve(&query(request).remove("path").unwrap_or_default());
    let files = context.files();
    // Responses have no validator, so the condition of If-Range never holds.
    let (range, size) = match header(request, "range") {
        Some(text) if !request.headers.contains_key(IF_RANGE) => {
            let size = retry(|| files.stat(&path)).await.map_err(Problem::in_sandbox)?.size;
            (parse_range(text, size), size)
        }
        _ => (None, 0),
    };
    if range.as_ref().is_some_and(Range::is_empty) {
        let message = format!("Range: the file has only {size} bytes");
        let mut response = Problem::new(StatusCode::RANGE_NOT_SATISFIABLE, message).into_response();
        response.headers_mut().insert(CONTENT_RANGE, ascii(format!("bytes */{size}")));
        return Ok(response);
    }
    let is_head = request.method == Method::HEAD;
    let offset = range.as_ref().map_or(0, |range| range.start);
    let length = range.as_ref().map(|range| range.end - range.start);
    let reader =
        Download::open(&files, &path, offset, if is_head { Some(0) } else { length }).await;
    let reader = reader.map_err(Problem::in_sandbox)?;
    // A whole file is sent without a length: it may grow, and files in /proc report no size.
    let length = length.or(is_head.then_some(reader.file_size()));
    let body = if is_head { Body::empty() } else { Body::from_stream(reader.into_stream()) };
    let mut response = body::with_content_type("application/octet-stream", body);
    let headers = response.headers_mut();
    let name = utf8_percent_encode(name_of(&path), NON_ALPHANUMERIC);
    headers.insert(CONTENT_DISPOSITION, ascii(format!("attachment; filename*=UTF-8''{name}")));
    headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    headers.extend(length.map(|length| (CONTENT_LENGTH, HeaderValue::from(length))));
    if let Some(Range { start, end }) = range {
        headers.insert(CONTENT_RANGE, ascii(format!("bytes {start}-{}/{size}", end - 1)));
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    }
    Ok(response)
}

fn ascii(text: String) -> HeaderValue {
    HeaderValue::try_from(text).expect("the text is printable ASCII")
}

/// Parses a `Range` header. An empty range cannot be satisfied. Returns `None` for anything but a
/// single valid byte range, which RFC 9110 allows a server to ignore.
fn parse_range(text: &str, size: u64) -> Option<Range<u64>> {
    let number = |digits: &str| digits.parse::<u64>().ok();
    match text.strip_prefix("bytes=")?.trim().split_once('-')? {
        ("", suffix) => Some(size.saturating_sub(number(suffix)?)..size),
        (first, "") => Some(number(first)?..size),
        (first, last) => {
            let (first, last) = (number(first)?, number(last)?);
            (first <= last).then(|| first..last.saturating_add(1).min(size))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_ranges_are_parsed_and_others_are_ignored() {
        for (text, expected) in [
            ("bytes=2-4", Some(2..5)),
            ("bytes=2-", Some(2..10)),
            ("bytes=-3", Some(7..10)),
            ("bytes=0-18446744073709551615", Some(0..10)),
            ("bytes=4-2", None),
            ("bytes=0-1,4-5", None),
            ("lines=1-2", None),
        ] {
            assert_eq!(parse_range(text, 10), expected, "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn a_range_never_ends_beyond_the_file(text in "bytes=[0-9]{0,3}-[0-9]{0,21}", size in 0..999_u64) {
            assert!(parse_range(&text, size).is_none_or(|range| range.end <= size));
        }
    }
}
