//! A fuzz target for list and watch requests, which are parsed before the caller is authorized.

use boss_proto::v1::{ListRequest, WatchRequest};
use prost::Message;

use crate::registry::reading::{list_query, watch_query};

/// Parses encoded requests, with their selectors, page tokens and start revisions.
fn requests(input: &[u8]) {
    if let Ok(request) = ListRequest::decode(input) {
        drop(list_query(request));
    }
    if let Ok(request) = WatchRequest::decode(input) {
        drop(watch_query(request));
    }
}

mod tests {
    use std::path::Path;

    #[test]
    fn parsing_requests_never_panics() {
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz-corpus/requests");
        boss_base::fuzz::run("requests", &corpus, super::requests);
    }
}
