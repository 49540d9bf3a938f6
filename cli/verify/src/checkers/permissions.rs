//! Checks that no request succeeds without permission at its position in the log, and that no
//! permitted request is denied. Responses are compared with a reference authorizer that applies the
//! policy changes in log order.

use std::{collections::BTreeMap, iter::once};

use super::{Verdict, authorizer::Policy, violation};
use crate::history::{AccessRequest, Call, CallRecord, PolicyChange, Reply};

/// The minimum number of tenants that must be seen both allowed and denied.
const OBSERVED_MIN: usize = 1;

/// The policy changes for one tenant, and the tenant's requests.
#[derive(Default)]
struct Tenant<'a> {
    changes: Vec<(&'a CallRecord, &'a PolicyChange)>,
    requests: Vec<(&'a CallRecord, &'a AccessRequest)>,
}

/// Checks all requests of tenants. Each tenant starts without permissions, its policy changes only
/// through these calls, and no change follows one of unknown outcome. The verdict is unknown if no
/// tenant was seen both allowed and denied.
#[must_use]
pub fn check(calls: &[CallRecord]) -> Verdict {
    let mut tenants: BTreeMap<u64, Tenant> = BTreeMap::new();
    for record in calls {
        match &record.call {
            Call::ChangePolicy { tenant, change } => {
                tenants.entry(*tenant).or_default().changes.push((record, change))
            }
            Call::Access { tenant, access } => {
                tenants.entry(*tenant).or_default().requests.push((record, access))
            }
            _ => {}
        }
    }
    if let Err(problem) = tenants.iter().try_for_each(|(number, tenant)| tenant.check(*number)) {
        return violation(problem);
    }
    match tenants.values().filter(|tenant| tenant.was_allowed_and_denied()).count() {
        count if count >= OBSERVED_MIN => Verdict::Valid,
        count => Verdict::Unknown(format!(
            "of {} tenants {count} were seen with and without permission",
            tenants.len()
        )),
    }
}

impl Tenant<'_> {
    fn check(&self, number: u64) -> Result<(), String> {
        for (record, change) in &self.changes {
            if let Some((_, reply @ (Reply::Exists | Reply::Absent))) = &record.reply {
                return Err(format!(
                    "a one-time policy change for tenant {number} returned {reply:?}: {change:?}"
                ));
            }
        }
        for (request, access) in &self.requests {
            let context = format!(
                "tenant {number}, request sent at {} ns by process {}: {access:?}",
                request.start_ns, request.process
            );
            match &request.reply {
                // A write is authorized by the state before it, and a read by the state at its
                // revision.
                Some((_, Reply::Done { revision }))
                    if !self.can_be_allowed(revision.saturating_sub(1), request, access) =>
                {
                    return Err(format!(
                        "a write was applied at revision {revision} without permission; {context}"
                    ));
                }
                Some((_, Reply::Seen { revision }))
                    if !self.can_be_allowed(*revision, request, access) =>
                {
                    return Err(format!(
                        "a read was served at revision {revision} without permission; {context}"
                    ));
                }
                Some((ended_ns, Reply::Denied))
                    if self.is_allowed_throughout(*ended_ns, request, access) =>
                {
                    return Err(format!(
                        "a request was denied although the tenant had the permission; {context}"
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns whether the request is allowed at this revision, first without and then with the
    /// changes of unknown outcome that may have applied by then.
    fn allowed_at(&self, revision: u64, ended_ns: u64, access: &AccessRequest) -> [bool; 2] {
        let acknowledged =
            self.changes.iter().filter_map(|(record, change)| Some((record.revision()?, *change)));
        let mut applied: Vec<(u64, &PolicyChange)> =
            acknowledged.filter(|(applied_at, _)| *applied_at <= revision).collect();
        applied.sort_by_key(|(applied_at, _)| *applied_at);
        let mut policy = Policy::default();
        applied.iter().for_each(|(_, change)| policy.apply(change));
        let without_unknown = policy.allows(access);
        let unknown_changes = self
            .changes
            .iter()
            .filter(|(record, _)| record.reply.is_none() && record.start_ns < ended_ns);
        unknown_changes.for_each(|(_, change)| policy.apply(change));
        [without_unknown, policy.allows(access)]
    }

    fn can_be_allowed(&self, revision: u64, request: &CallRecord, access: &AccessRequest) -> bool {
        self.allowed_at(revision, request.end_ns(), access).contains(&true)
    }

    /// Returns whether the request was allowed by the changes acknowledged before it started, and
    /// after every change that was concurrent with it.
    fn is_allowed_throughout(
        &self,
        ended_ns: u64,
        request: &CallRecord,
        access: &AccessRequest,
    ) -> bool {
        let revisions = |is_match: &dyn Fn(&CallRecord) -> bool| -> Vec<u64> {
            let records =
                self.changes.iter().map(|(record, _)| *record).filter(|record| is_match(record));
            records.filter_map(CallRecord::revision).collect()
        };
        let before = revisions(&|record| record.end_ns() < request.start_ns)
            .into_iter()
            .max()
            .unwrap_or_default();
        let concurrent = revisions(&|record| record.start_ns < ended_ns)
            .into_iter()
            .filter(|applied_at| *applied_at > before);
        once(before)
            .chain(concurrent)
            .all(|revision| self.allowed_at(revision, ended_ns, access) == [true; 2])
    }

    fn was_allowed_and_denied(&self) -> bool {
        let any_reply = |is_match: fn(&Reply) -> bool| {
            self.requests.iter().any(|(request, _)| {
                request.reply.as_ref().is_some_and(|(_, reply)| is_match(reply))
            })
        };
        any_reply(|reply| matches!(reply, Reply::Done { .. } | Reply::Seen { .. }))
            && any_reply(|reply| *reply == Reply::Denied)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{ObjectRef, Role, Rule, Verb};

    const TENANT: u64 = 3;

    fn call_record(start_ns: u64, call: Call, reply: Option<Reply>) -> CallRecord {
        CallRecord {
            process: start_ns,
            call,
            start_ns,
            reply: reply.map(|reply| (start_ns + 5, reply)),
        }
    }

    fn policy_change(at: u64, change: PolicyChange, revision: Option<u64>) -> CallRecord {
        call_record(
            at,
            Call::ChangePolicy { tenant: TENANT, change },
            revision.map(|revision| Reply::Done { revision }),
        )
    }

    fn role_ref() -> ObjectRef {
        ObjectRef { namespace: "x".into(), name: "r".into() }
    }

    /// Sets the verbs of the role that [`grant`] binds.
    fn role(at: u64, verbs: &[Verb], revision: u64) -> CallRecord {
        let rules = vec![Rule { verbs: verbs.to_vec(), names: Vec::new() }];
        policy_change(
            at,
            PolicyChange::Role {
                object_ref: role_ref(),
                definition: Some(Role { rules, ..Role::default() }),
            },
            Some(revision),
        )
    }

    fn grant(at: u64, revision: Option<u64>) -> CallRecord {
        policy_change(
            at,
            PolicyChange::Binding { object_ref: role_ref(), granted_role: Some(role_ref()) },
            revision,
        )
    }

    fn withdraw(at: u64, revision: Option<u64>) -> CallRecord {
        policy_change(
            at,
            PolicyChange::Binding { object_ref: role_ref(), granted_role: None },
            revision,
        )
    }

    fn request(at: u64, verb: Verb, reply: Reply) -> CallRecord {
        let target = ObjectRef { namespace: "x".into(), name: "a".into() };
        call_record(
            at,
            Call::Access { tenant: TENANT, access: AccessRequest { verb, target } },
            Some(reply),
        )
    }

    fn write(at: u64, revision: u64) -> CallRecord {
        request(at, Verb::Update, Reply::Done { revision })
    }

    fn read(at: u64, revision: u64) -> CallRecord {
        request(at, Verb::Get, Reply::Seen { revision })
    }

    fn denied(at: u64) -> CallRecord {
        request(at, Verb::Update, Reply::Denied)
    }

    /// Checks the calls after creating a role that allows everything, so that only a binding is
    /// missing.
    fn verdict_of(calls: &[CallRecord]) -> Verdict {
        check(&[&[role(0, &Verb::ALL, 1)], calls].concat())
    }

    #[track_caller]
    fn assert_invalid(calls: &[CallRecord], problem: &str) {
        match verdict_of(calls) {
            Verdict::Invalid(explanation) => {
                assert!(explanation.problem.contains(problem), "{explanation}")
            }
            other => panic!("expected {problem:?}, got {other:?}"),
        }
    }

    #[test]
    fn a_permission_applies_between_its_grant_and_its_withdrawal_in_the_log() {
        let good = [
            denied(10),
            grant(20, Some(5)),
            // Requests concurrent with the change may go either way.
            denied(21),
            write(22, 6),
            write(30, 8),
            read(35, 8),
            withdraw(40, Some(10)),
            write(41, 9),
            denied(42),
            read(43, 9),
            denied(60),
            grant(70, Some(20)),
            read(80, 20),
        ];
        assert_eq!(verdict_of(&good), Verdict::Valid);
    }

    #[test]
    fn success_without_permission_is_detected() {
        assert_invalid(&[write(10, 4), denied(11)], "at revision 4 without permission");
        assert_invalid(
            &[grant(10, Some(5)), withdraw(20, Some(8)), write(21, 9)],
            "at revision 9 without permission",
        );
        assert_invalid(
            &[grant(10, Some(5)), withdraw(20, Some(8)), read(30, 8)],
            "served at revision 8 without permission",
        );
        assert!(!matches!(
            verdict_of(&[grant(10, Some(5)), withdraw(20, Some(8)), read(21, 7)]),
            Verdict::Invalid(_)
        ));
    }

    #[test]
    fn a_role_applies_as_defined_at_each_revision() {
        let narrowed = [grant(10, Some(5)), write(20, 6), role(30, &[Verb::Get], 9)];
        assert_eq!(
            verdict_of(&[&narrowed[..], &[read(40, 10), denied(41)]].concat()),
            Verdict::Valid
        );
        assert_invalid(
            &[&narrowed[..], &[write(31, 11)]].concat(),
            "at revision 11 without permission",
        );
        let widened = [&narrowed[..], &[role(50, &Verb::ALL, 12), denied(60)]].concat();
        assert_invalid(&widened, "although the tenant had the permission");
    }

    #[test]
    fn revoked_credentials_are_denied_regardless_of_roles() {
        let revoked =
            [grant(10, Some(5)), write(20, 6), policy_change(30, PolicyChange::Revoked, Some(8))];
        assert_eq!(verdict_of(&[&revoked[..], &[denied(40)]].concat()), Verdict::Valid);
        assert_invalid(&[&revoked[..], &[read(40, 8)]].concat(), "without permission");
    }

    #[test]
    fn a_denial_despite_the_permission_is_detected() {
        assert_invalid(
            &[grant(10, Some(5)), write(20, 6), denied(30), withdraw(50, Some(10))],
            "although the tenant had the permission",
        );
        // The permission was withdrawn and granted again.
        let regranted = [grant(10, Some(5)), withdraw(20, Some(6)), grant(30, Some(7)), denied(40)];
        assert_invalid(&regranted, "although the tenant had the permission");
    }

    #[test]
    fn a_change_of_unknown_outcome_explains_both() {
        let maybe_granted = [grant(10, None), write(20, 4), denied(30)];
        assert_eq!(verdict_of(&maybe_granted), Verdict::Valid);
        let maybe_withdrawn = [grant(10, Some(5)), withdraw(20, None), write(30, 7), denied(40)];
        assert_eq!(verdict_of(&maybe_withdrawn), Verdict::Valid);
        assert_invalid(&[write(10, 4), grant(20, None), denied(30)], "without permission");
    }

    #[test]
    fn a_change_that_was_applied_twice_is_detected() {
        let twice = CallRecord { reply: Some((15, Reply::Exists)), ..grant(10, None) };
        assert_invalid(&[twice], "returned Exists");
    }

    #[test]
    fn a_run_without_both_outcomes_is_unknown() {
        assert!(matches!(verdict_of(&[grant(10, Some(5)), write(20, 6)]), Verdict::Unknown(_)));
        assert!(matches!(check(&[]), Verdict::Unknown(_)));
    }
}
