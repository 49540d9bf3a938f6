//! Replaces the errors for oversized requests with ones that state the limit. Otherwise HTTP/2
//! would only close the stream, and tonic would report "out of range".

use boss_proto::{
    encoded::TOO_MANY_PARTS,
    limits::{HEADER_LIST_BYTES_MAX, REQUEST_BYTES_MAX, REQUEST_PARTS_MAX},
};
use boss_server_access::error::{Error, status};
use http::{HeaderMap, Response};
use tonic::{Code, body::Body};

use super::authorize::code_of;

/// The overhead that HTTP/2 counts for each header, in addition to its name and value.
const HEADER_OVERHEAD_BYTES: usize = 32;
/// The prefix of tonic's error for an oversized message, plain and percent-encoded.
const TOO_LARGE_PREFIXES: [&str; 2] = [
    "Error, decoded message length too large",
    "Error,%20decoded%20message%20length%20too%20large",
];

/// Rejects a request whose headers exceed the size limit.
pub(super) fn check_headers(headers: &HeaderMap) -> Result<(), Error> {
    let bytes: usize = headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + HEADER_OVERHEAD_BYTES)
        .sum();
    if bytes <= HEADER_LIST_BYTES_MAX as usize {
        return Ok(());
    }
    Err(Error::TooLarge {
        problem: format!(
            "the request's headers have {bytes} bytes, the limit is {HEADER_LIST_BYTES_MAX}"
        ),
        hint: "send fewer or shorter headers; a token is at most 8 KiB".to_owned(),
    })
}

/// Replaces an error about a message that is too large, encoded or decoded. Other responses pass
/// unchanged.
pub(super) fn rewrite_size_error(response: Response<Body>) -> Response<Body> {
    if code_of(&response) != Code::OutOfRange || response.headers().contains_key(status::ERROR_INFO)
    {
        return response;
    }
    let message = response.headers().get("grpc-message").and_then(|value| value.to_str().ok());
    let problem = match message.unwrap_or_default() {
        TOO_MANY_PARTS => Some(too_many_parts()),
        message if TOO_LARGE_PREFIXES.iter().any(|prefix| message.starts_with(prefix)) => {
            Some(too_large())
        }
        _ => None,
    };
    problem.map_or(response, |problem| status::to_status(&problem).into_http())
}

/// Returns the error for a message above the request size limit.
pub(super) fn too_large() -> Error {
    Error::TooLarge {
        problem: format!("the request has more than {REQUEST_BYTES_MAX} bytes, which is the limit"),
        hint: "send smaller objects, or fewer at once".to_owned(),
    }
}

fn too_many_parts() -> Error {
    Error::TooLarge {
        problem: format!(
            "the lists in the request have more than {REQUEST_PARTS_MAX} elements, which is the limit"
        ),
        hint: "send fewer at once".to_owned(),
    }
}

#[cfg(test)]
mod tests;
