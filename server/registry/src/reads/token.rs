//! Page tokens, which record a list's position, revision and query. Any server can read them. They
//! grant no permission, because each page is authorized separately and any revision can be
//! requested without a token. They therefore have a checksum but no signature.

use boss_proto::{
    ids::{Incarnation, Revision},
    key::Key,
    limits::PAGE_TOKEN_BYTES_MAX,
};
use boss_raft_state::Digest;
use boss_server_access::error::{Refusal, read::Error};
use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::list::ListQuery;

/// The first byte of a token. A token in another format comes from another version of Boss.
const FORMAT: u8 = 2;
/// The range of first bytes reserved for formats.
const FORMATS: std::ops::Range<u8> = 1..32;

/// The position at which a list continues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Token {
    /// The revision of all pages of the list.
    pub(super) revision: Revision,
    /// The last key of the previous page.
    pub(super) after: Key,
    incarnation: Incarnation,
    /// A checksum that binds the token to its query.
    checksum: Digest,
}

impl Token {
    pub(super) fn new(
        query: &ListQuery,
        incarnation: Incarnation,
        revision: Revision,
        after: Key,
    ) -> Self {
        let checksum = checksum(query, incarnation, revision, &after);
        Self { revision, after, incarnation, checksum }
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_u8(FORMAT);
        bytes.put_u64(self.incarnation.0);
        bytes.put_u64(self.revision.0);
        bytes.put_slice(&self.checksum.to_bytes());
        bytes.put(self.after.to_path().as_bytes());
        bytes.freeze()
    }

    /// Decodes a token. Returns `None` for the first page, whose token is empty.
    pub(super) fn decode(bytes: &[u8]) -> Result<Option<Self>, Error> {
        match bytes.first() {
            None => Ok(None),
            Some(&FORMAT) if bytes.len() <= PAGE_TOKEN_BYTES_MAX => Ok(Some(
                parse_token(&bytes[1..]).ok_or_else(|| invalid_token("is not a page token"))?,
            )),
            Some(other) if *other != FORMAT && FORMATS.contains(other) => {
                Err(invalid_token("comes from another version of Boss").into())
            }
            Some(_) => Err(invalid_token("is not a page token").into()),
        }
    }

    /// Checks that the token continues this list, in this incarnation of the cluster.
    pub(super) fn check(
        &self,
        query: &ListQuery,
        incarnation: Incarnation,
        current: Revision,
    ) -> Result<(), Error> {
        if self.incarnation != incarnation {
            return Err(Error::Expired { current });
        }
        let is_in_scope = self.after.kind == query.kind
            && query.namespace.as_ref().is_none_or(|namespace| *namespace == self.after.namespace);
        if !is_in_scope || self.checksum != checksum(query, incarnation, self.revision, &self.after)
        {
            return Err(invalid_token("belongs to another list").into());
        }
        if query.at.is_some_and(|at| at != self.revision) {
            return Err(invalid_token("belongs to a different revision than atRevision").into());
        }
        Ok(())
    }
}

fn parse_token(mut bytes: &[u8]) -> Option<Token> {
    let incarnation = Incarnation(bytes.try_get_u64().ok()?);
    let revision = Revision(bytes.try_get_u64().ok()?);
    let (checksum, path) = bytes.split_at_checked(16)?;
    let after = Key::from_untrusted_path(std::str::from_utf8(path).ok()?)?;
    Some(Token { revision, after, incarnation, checksum: Digest::from_bytes(checksum)? })
}

fn checksum(
    query: &ListQuery,
    incarnation: Incarnation,
    revision: Revision,
    after: &Key,
) -> Digest {
    Digest::of(&[
        b"page",
        &incarnation.0.to_le_bytes(),
        &revision.0.to_le_bytes(),
        query.kind.as_str().as_bytes(),
        query.namespace.as_deref().unwrap_or("").as_bytes(),
        query.selector.labels.to_string().as_bytes(),
        query.selector.fields.to_string().as_bytes(),
        after.to_path().as_bytes(),
    ])
}

fn invalid_token(problem: &str) -> Refusal {
    Refusal::invalid("pageToken", problem, "restart the list")
}

#[cfg(test)]
mod tests {
    use boss_proto::{kind::Kind, selector::Selector};
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::reads::Consistency;

    fn query(namespace: Option<&str>, labels: &str) -> ListQuery {
        ListQuery {
            kind: Kind::Pod,
            namespace: namespace.map(str::to_owned),
            selector: Selector::parse(Kind::Pod, labels, "").unwrap(),
            limit: 10,
            page_token: Bytes::new(),
            consistency: Consistency::Linearizable,
            at: None,
            count_remaining: false,
        }
    }

    fn token(query: &ListQuery) -> Token {
        Token::new(query, Incarnation(3), Revision(7), Key::new(Kind::Pod, "default", "web"))
    }

    fn check(token: &Token, query: &ListQuery) -> Result<(), Error> {
        token.check(query, Incarnation(3), Revision(9))
    }

    #[test]
    fn a_token_continues_its_own_list_on_every_server() {
        let query = query(Some("default"), "app=web");
        let read = Token::decode(&token(&query).encode()).unwrap().unwrap();
        assert_eq!(read, token(&query));
        assert_eq!(check(&read, &query), Ok(()));
        assert_eq!(check(&read, &ListQuery { limit: 3, ..query }), Ok(()));
    }

    #[test]
    fn a_token_continues_no_other_list() {
        let own_query = query(Some("default"), "app=web");
        let token = token(&own_query);
        for other in
            [query(None, "app=web"), query(Some("default"), ""), query(Some("other"), "app=web")]
        {
            assert!(matches!(check(&token, &other), Err(Error::Refused(_))));
        }
        let at = ListQuery { at: Some(Revision(6)), ..own_query.clone() };
        assert!(matches!(check(&token, &at), Err(Error::Refused(_))));
        let other_incarnation = token.check(&own_query, Incarnation(4), Revision(9));
        assert_eq!(other_incarnation, Err(Error::Expired { current: Revision(9) }));
    }

    #[test]
    fn malformed_tokens_are_rejected() {
        assert_eq!(Token::decode(b""), Ok(None));
        let bytes = token(&query(None, "")).encode();
        for malformed in [
            &b"x"[..],
            b"\x01",
            b"\x02",
            &bytes[..20],
            &[2; 2_000],
            &bytes[..bytes.len() - 4 - "default".len()],
        ] {
            assert!(matches!(Token::decode(malformed), Err(Error::Refused(_))), "{malformed:?}");
        }
    }

    proptest! {
        #[test]
        fn decoding_never_panics(bytes in vec(any::<u8>(), 0..80)) {
            let _ = Token::decode(&bytes);
            let _ = Token::decode(&[&[FORMAT][..], &bytes].concat());
        }

        #[test]
        fn a_modified_token_is_rejected(at in 1..60usize, change in 1..255u8) {
            let query = query(None, "");
            let mut bytes = token(&query).encode().to_vec();
            let at = at % bytes.len();
            bytes[at] ^= change;
            let continues = Token::decode(&bytes).is_ok_and(|read| read.is_some_and(|read| check(&read, &query).is_ok()));
            prop_assert!(!continues);
        }
    }
}
