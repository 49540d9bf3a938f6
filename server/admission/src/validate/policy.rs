//! Validation of admission policies.

use boss_policy::Policy;
use boss_proto::v1::AdmissionPolicy;

use super::Report;

pub(crate) fn check(policy: &AdmissionPolicy, report: &mut Report) {
    if policy.spec.is_none() {
        report.add("spec", "is missing", "add validations or mutations");
        return;
    }
    for problem in Policy::compile(policy).err().into_iter().flatten() {
        report.add(problem.field, problem.problem, "try it out with bossctl policy test");
    }
}
