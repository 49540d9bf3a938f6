//! Request IDs in histories. An ID identifies one write across all of its retries.

use std::{collections::HashSet, fmt};

use boss_proto::v1;
use serde::{Deserialize, Serialize};

use super::{Action, Event, EventData, MalformedHistory};

/// The length of an ID's random part.
const NONCE_BYTES: usize = 16;

/// A request ID, written as `SEEN-NONCE`: the revision that its client had observed, and the random
/// bytes in hexadecimal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct RequestId {
    seen_revision: u64,
    nonce: [u8; NONCE_BYTES],
}

/// A string that is not a valid request ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a request id: expected a number, a hyphen and 32 hexadecimal digits")]
pub struct BadRequestId(String);

impl From<&v1::RequestId> for RequestId {
    fn from(id: &v1::RequestId) -> Self {
        let mut nonce = [0; NONCE_BYTES];
        nonce.iter_mut().zip(&id.nonce).for_each(|(to, from)| *to = *from);
        Self { seen_revision: id.seen_revision, nonce }
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:032x}", self.seen_revision, u128::from_be_bytes(self.nonce))
    }
}

impl From<RequestId> for String {
    fn from(id: RequestId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for RequestId {
    type Error = BadRequestId;

    fn try_from(text: String) -> Result<Self, BadRequestId> {
        let parts = text.split_once('-').filter(|(_, nonce)| nonce.len() == 2 * NONCE_BYTES);
        let parsed = parts.and_then(|(seen_revision, nonce)| {
            Some((seen_revision.parse().ok()?, u128::from_str_radix(nonce, 16).ok()?))
        });
        let (seen_revision, nonce) = parsed.ok_or(BadRequestId(text))?;
        Ok(Self { seen_revision, nonce: nonce.to_be_bytes() })
    }
}

/// Checks that each write has a unique request ID, without which a retry could not be told from a
/// second write.
pub fn check_request_ids(events: &[Event]) -> Result<(), MalformedHistory> {
    let mut used_ids = HashSet::new();
    for (index, event) in events.iter().enumerate() {
        let (needs_id, request) = match &event.what {
            EventData::Invoke { action, request, .. } => (*action != Action::Read, request),
            EventData::Call { call, request } => (call.has_request_id(), request),
            _ => continue,
        };
        let malformed = |problem: String| Err(MalformedHistory { index, problem });
        match request {
            None if needs_id => return malformed("the write has no request id".to_owned()),
            Some(id) if !used_ids.insert(*id) => {
                return malformed(format!("the request id {id} was used before"));
            }
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use boss_proto::ids::Revision;

    use super::{super::Call, *};

    fn event(data: EventData) -> Event {
        Event { at_ns: 1, process: 1, what: data }
    }

    fn add(request: Option<RequestId>) -> Event {
        event(EventData::Call { call: Call::Add { name: "a".into() }, request })
    }

    #[test]
    fn an_id_round_trips_and_malformed_ones_are_rejected() {
        let id =
            RequestId::from(&v1::RequestId { seen_revision: 41, nonce: vec![0, 0xab, 1].into() });
        let text = "41-00ab0100000000000000000000000000";
        assert_eq!(id.to_string(), text);
        assert_eq!(RequestId::try_from(text.to_owned()), Ok(id));
        for bad in [
            "",
            "41",
            "41-",
            "-00ab0100000000000000000000000000",
            "41-00ab",
            &text.replace('a', "g"),
        ] {
            assert_eq!(RequestId::try_from(bad.to_owned()), Err(BadRequestId(bad.to_owned())));
        }
    }

    #[test]
    fn every_write_has_a_unique_id() {
        let id = || Some(RequestId::from(&v1::RequestId::random(Revision(7))));
        let read =
            event(EventData::Invoke { key: "k".into(), action: Action::Read, request: None });
        let revoke = event(EventData::Call { call: Call::Revoke { token: 1 }, request: None });
        assert_eq!(check_request_ids(&[read, revoke, add(id()), add(id())]), Ok(()));
        let problem = |events: &[Event]| check_request_ids(events).unwrap_err().problem;
        assert!(problem(&[add(None)]).contains("no request id"));
        let write =
            event(EventData::Invoke { key: "k".into(), action: Action::Delete, request: None });
        assert!(problem(&[write]).contains("no request id"));
        let same = add(id());
        assert!(problem(&[same.clone(), same]).contains("was used before"));
    }
}
