//! Checks that a sandbox of a pool is claimed at most once, and that a repeated request gets the
//! same sandbox.

use std::collections::BTreeMap;

use super::{Verdict, violation};

/// The guarantee that [`check`] verifies.
pub const GUARANTEE: &str = "a sandbox is claimed at most once";

/// The response to one claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimResponse {
    /// The request ID.
    pub request: String,
    /// The UID of the claimed pod.
    pub uid: String,
    /// Whether the pod came out of the pool.
    pub is_warm: bool,
}

/// Checks all responses. The verdict is unknown unless at least two requests got a warm pod, since
/// only those can conflict.
#[must_use]
pub fn check(responses: &[ClaimResponse]) -> Verdict {
    let mut by_pod: BTreeMap<&str, &ClaimResponse> = BTreeMap::new();
    let mut by_request: BTreeMap<&str, &ClaimResponse> = BTreeMap::new();
    for response in responses {
        let ClaimResponse { request, uid, .. } = response;
        let first = by_pod.entry(uid).or_insert(response);
        if first.request != *request {
            return violation(format!(
                "pod {uid} was claimed by requests {} and {request}",
                first.request
            ));
        }
        let first = by_request.entry(request).or_insert(response);
        if *first != response {
            return violation(format!("request {request} got {first:?}, and then {response:?}"));
        }
    }
    match by_request.values().filter(|response| response.is_warm).count() {
        0 | 1 => {
            Verdict::Unknown(format!("fewer than two of {} claims got a warm pod", responses.len()))
        }
        _ => Verdict::Valid,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict_of(responses: &[(&str, &str, bool)]) -> Verdict {
        let response = |(request, uid, is_warm): &(&str, &str, bool)| ClaimResponse {
            request: (*request).to_owned(),
            uid: (*uid).to_owned(),
            is_warm: *is_warm,
        };
        check(&responses.iter().map(response).collect::<Vec<_>>())
    }

    #[test]
    fn requests_and_pods_must_map_one_to_one() {
        assert!(verdict_of(&[("a", "1", true), ("b", "2", true), ("a", "1", true)]).is_valid());
        for second in [("b", "1", true), ("a", "2", true), ("a", "1", false)] {
            assert!(
                matches!(verdict_of(&[("a", "1", true), second]), Verdict::Invalid(_)),
                "{second:?}"
            );
        }
        assert!(matches!(verdict_of(&[("a", "1", false), ("b", "2", true)]), Verdict::Unknown(_)));
    }
}
