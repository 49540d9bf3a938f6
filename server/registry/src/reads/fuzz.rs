//! A fuzz target for page tokens. Compiled only for tests and fuzzers.

use boss_proto::{kind::Kind, selector::Selector};
use bytes::Bytes;

use super::{Consistency, ListQuery, token::Token};
use crate::fuzz::CURRENT_POSITION;

/// Decodes a token and checks it against a list. A decoded token must encode to the same bytes.
pub fn page_token(input: &[u8]) {
    let Ok(Some(token)) = Token::decode(input) else { return };
    assert_eq!(token.encode(), input);
    let Ok(selector) = Selector::parse(Kind::Pod, "", "") else { return };
    let query = ListQuery {
        kind: Kind::Pod,
        namespace: None,
        selector,
        limit: 10,
        page_token: Bytes::copy_from_slice(input),
        consistency: Consistency::Linearizable,
        at: None,
        count_remaining: false,
    };
    drop(token.check(&query, CURRENT_POSITION.0, CURRENT_POSITION.1));
}
