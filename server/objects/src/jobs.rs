//! Reads the result of a Job.

use boss_proto::v1::{Condition, JobStatus};

/// The condition of a Job that has succeeded.
pub const COMPLETE: &str = "Complete";
/// The condition of a Job that has failed.
pub const FAILED: &str = "Failed";

/// Returns the Complete or Failed condition, if the Job has finished.
pub fn finished_condition(status: Option<&JobStatus>) -> Option<&Condition> {
    let is_final = |condition: &&Condition| {
        condition.status == "True" && [COMPLETE, FAILED].contains(&&*condition.r#type)
    };
    status?.conditions.iter().find(is_final)
}
