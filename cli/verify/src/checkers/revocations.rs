//! Checks that revocations are global and permanent. Once a revocation is acknowledged, no server
//! accepts a later request with the token, and no write with it is ordered after the revocation.
//! Before the revocation starts, the token must be accepted.

use std::collections::BTreeMap;

use super::{Verdict, violation};
use crate::history::{Call, CallRecord, Reply};

/// The minimum number of tokens that must be seen both accepted before and rejected after their
/// revocation.
const OBSERVED_MIN: usize = 1;

/// All calls for one token.
#[derive(Default)]
struct Token<'a> {
    revokes: Vec<&'a CallRecord>,
    uses: Vec<(&'a CallRecord, bool)>,
}

/// Checks all calls with tokens, each of which can be revoked in only one way. The verdict is
/// unknown if no revocation was seen to take effect.
#[must_use]
pub fn check(calls: &[CallRecord]) -> Verdict {
    let mut tokens: BTreeMap<u64, Token> = BTreeMap::new();
    for record in calls {
        match record.call {
            Call::Revoke { token } => tokens.entry(token).or_default().revokes.push(record),
            Call::Show { token, writes } => {
                tokens.entry(token).or_default().uses.push((record, writes))
            }
            _ => {}
        }
    }
    if let Err(problem) = tokens.iter().try_for_each(|(number, token)| token.check(*number)) {
        return violation(problem);
    }
    match tokens.values().filter(|token| token.was_accepted_then_rejected()).count() {
        count if count >= OBSERVED_MIN => Verdict::Valid,
        count => Verdict::Unknown(format!(
            "of {} tokens, {count} were accepted before and rejected after their revocation",
            tokens.len()
        )),
    }
}

impl Token<'_> {
    /// Returns when a revocation was first acknowledged, in nanoseconds, or `u64::MAX` if none was.
    fn acknowledged_ns(&self) -> u64 {
        let acknowledged = self.revokes.iter().filter(|revoke| revoke.revision().is_some());
        acknowledged.map(|revoke| revoke.end_ns()).min().unwrap_or(u64::MAX)
    }

    /// Returns the earliest acknowledged revision of a revocation, or `u64::MAX` if there is none.
    fn revoked_at(&self) -> u64 {
        self.revokes.iter().filter_map(|revoke| revoke.revision()).min().unwrap_or(u64::MAX)
    }

    fn check(&self, number: u64) -> Result<(), String> {
        let acknowledged_ns = self.acknowledged_ns();
        let revoked_at = self.revoked_at();
        let first_revoke_ns =
            self.revokes.iter().map(|revoke| revoke.start_ns).min().unwrap_or(u64::MAX);
        for (request, writes) in &self.uses {
            let request_kind = if *writes { "a write" } else { "a read" };
            let origin = format!("sent at {} ns by process {}", request.start_ns, request.process);
            match &request.reply {
                Some((_, Reply::Done { revision } | Reply::Seen { revision })) => {
                    if acknowledged_ns < request.start_ns {
                        return Err(format!(
                            "{request_kind} with token {number} was done at revision {revision}, {origin}, after its revocation was \
                             acknowledged at {acknowledged_ns} ns"
                        ));
                    }
                    if *revision >= revoked_at {
                        return Err(format!(
                            "{request_kind} with token {number} was done at revision {revision}, {origin}; the token was revoked at \
                             {revoked_at}"
                        ));
                    }
                }
                Some((ended_ns, Reply::Denied)) if *ended_ns < first_revoke_ns => {
                    return Err(format!(
                        "{request_kind} with token {number} was rejected before it was revoked, {origin}"
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn was_accepted_then_rejected(&self) -> bool {
        let any_reply = |is_match: fn(&Reply) -> bool| {
            self.uses.iter().any(|(request, _)| {
                request.reply.as_ref().is_some_and(|(_, reply)| is_match(reply))
            })
        };
        self.revoked_at() < u64::MAX
            && any_reply(|reply| matches!(reply, Reply::Done { .. } | Reply::Seen { .. }))
            && any_reply(|reply| *reply == Reply::Denied)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: u64 = 7;

    fn call_record(start_ns: u64, call: Call, reply: Option<Reply>) -> CallRecord {
        CallRecord {
            process: start_ns,
            call,
            start_ns,
            reply: reply.map(|reply| (start_ns + 5, reply)),
        }
    }

    fn write(at_ns: u64, reply: Option<Reply>) -> CallRecord {
        call_record(at_ns, Call::Show { token: TOKEN, writes: true }, reply)
    }

    fn read(at_ns: u64, reply: Option<Reply>) -> CallRecord {
        call_record(at_ns, Call::Show { token: TOKEN, writes: false }, reply)
    }

    fn revoke(at_ns: u64, revision: Option<u64>) -> CallRecord {
        call_record(
            at_ns,
            Call::Revoke { token: TOKEN },
            revision.map(|revision| Reply::Done { revision }),
        )
    }

    fn done(revision: u64) -> Option<Reply> {
        Some(Reply::Done { revision })
    }

    fn seen(revision: u64) -> Option<Reply> {
        Some(Reply::Seen { revision })
    }

    #[track_caller]
    fn assert_invalid(calls: &[CallRecord], problem: &str) {
        match check(calls) {
            Verdict::Invalid(explanation) => {
                assert!(explanation.problem.contains(problem), "{explanation}")
            }
            other => panic!("expected {problem:?}, got {other:?}"),
        }
    }

    #[test]
    fn a_token_is_accepted_until_its_revocation_and_not_after() {
        let good = [
            write(0, done(3)),
            revoke(10, Some(8)),
            // Requests concurrent with the revocation may go either way, depending on the log
            // order.
            write(11, done(7)),
            write(12, Some(Reply::Denied)),
            read(12, seen(7)),
            write(30, Some(Reply::Denied)),
            read(40, Some(Reply::Denied)),
            write(41, None),
        ];
        assert_eq!(check(&good), Verdict::Valid);
    }

    #[test]
    fn a_request_accepted_after_the_acknowledgement_is_detected() {
        let late = [
            write(0, done(3)),
            revoke(10, Some(8)),
            write(20, done(9)),
            read(30, Some(Reply::Denied)),
        ];
        assert_invalid(&late, "after its revocation was acknowledged at 15 ns");
        // A stale server serves a read at a revision before the revocation, although the read
        // started after the revocation was acknowledged.
        let stale = [
            write(0, done(3)),
            revoke(10, Some(8)),
            read(20, seen(7)),
            read(30, Some(Reply::Denied)),
        ];
        assert_invalid(&stale, "a read with token 7 was done at revision 7");
    }

    #[test]
    fn a_request_ordered_after_the_revocation_is_detected_even_if_concurrent() {
        let later_revision =
            [revoke(10, Some(8)), write(11, done(9)), read(30, Some(Reply::Denied))];
        assert_invalid(&later_revision, "the token was revoked at 8");
        let same_revision = [revoke(10, Some(8)), read(11, seen(8)), read(30, Some(Reply::Denied))];
        assert_invalid(&same_revision, "the token was revoked at 8");
    }

    #[test]
    fn rejecting_a_valid_token_is_detected() {
        let refused = [write(0, done(3)), write(10, Some(Reply::Denied)), revoke(20, Some(8))];
        assert_invalid(&refused, "before it was revoked");
        assert!(!check(&[write(0, done(3)), write(10, Some(Reply::Denied))]).is_valid());
    }

    #[test]
    fn a_revocation_of_unknown_outcome_explains_both_and_proves_nothing() {
        let unknown = [
            write(0, done(3)),
            revoke(10, None),
            write(20, done(9)),
            write(30, Some(Reply::Denied)),
        ];
        assert!(matches!(check(&unknown), Verdict::Unknown(_)));
        // A retry of the revocation makes its outcome known.
        let retried =
            [&unknown[..2], &[revoke(40, Some(12)), write(50, Some(Reply::Denied))]].concat();
        assert_eq!(check(&retried), Verdict::Valid);
    }

    #[test]
    fn a_run_without_revocations_is_unknown() {
        assert!(matches!(check(&[write(0, done(3))]), Verdict::Unknown(_)));
        assert!(matches!(check(&[]), Verdict::Unknown(_)));
    }
}
