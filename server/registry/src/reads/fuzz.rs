//! A fuzz target for page tokens.

use boss_proto::{
    ids::{Incarnation, Revision},
    kind::Kind,
    selector::Selector,
};
use bytes::Bytes;

use super::{Consistency, ListQuery, token::Token};

/// Decodes a token and checks it against a list. A decoded token must encode to the same bytes.
fn page_token(input: &[u8]) {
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
    drop(token.check(&query, Incarnation(3), Revision(9)));
}

mod tests {
    use std::path::Path;

    #[test]
    fn parsing_page_tokens_never_panics() {
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz-corpus/page_token");
        boss_base::fuzz::run("page_token", &corpus, super::page_token);
    }
}
