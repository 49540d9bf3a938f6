//! The reason why a build has failed.

use boss_proto::v1::BuildCacheEntrySpec;
use boss_raft_state::Outcome;

/// Messages can quote a Dockerfile or a registry, and must fit into a status.
const MESSAGE_CHARS_MAX: usize = 2_000;

/// A failed attempt at a build.
#[derive(Debug, Clone, Default)]
pub(super) struct Failure {
    pub(super) reason: &'static str,
    pub(super) message: String,
    pub(super) line: u32,
    pub(super) debug_image: String,
    pub(super) exit_code: i32,
    pub(super) cause: String,
    /// Whether the cluster is at fault, so that another attempt may succeed.
    pub(super) is_transient: bool,
}

impl Failure {
    pub(super) fn new(reason: &'static str, message: impl AsRef<str>) -> Self {
        let message = message.as_ref().chars().take(MESSAGE_CHARS_MAX).collect();
        Self { reason, message, ..Self::default() }
    }

    pub(super) fn transient(reason: &'static str, message: impl AsRef<str>) -> Self {
        Self { is_transient: true, ..Self::new(reason, message) }
    }

    /// Describes the step of a cache entry that has failed.
    pub(super) fn of_step(spec: &BuildCacheEntrySpec, debug_image: String) -> Self {
        Self { debug_image, exit_code: spec.exit_code, ..Self::new("StepFailed", &spec.failure) }
    }

    pub(super) fn interrupted(cause: impl std::fmt::Display) -> Self {
        Self::transient("Interrupted", format!("{cause}: build again"))
    }

    pub(super) fn node_lost(node: &str) -> Self {
        let message = format!("node {node} is not Ready: see `bossctl get nodes`, and build again");
        Self::transient("NodeLost", message)
    }

    /// Describes a write that was not applied.
    pub(super) fn rejected(outcome: Option<&Outcome>) -> Self {
        match outcome {
            Some(Outcome::Rejected(rejection)) if is_over_quota(outcome) => {
                Self::new("QuotaExceeded", format!("{rejection}: raise the quota"))
            }
            Some(Outcome::Rejected(rejection)) => {
                Self::interrupted(format!("cannot save the progress: {rejection}"))
            }
            _ => Self::interrupted("cannot save the progress"),
        }
    }

    pub(super) fn at(self, line: u32) -> Self {
        Self { line, ..self }
    }
}

pub(super) fn is_over_quota(outcome: Option<&Outcome>) -> bool {
    matches!(outcome, Some(Outcome::Rejected(boss_raft_state::Rejection::QuotaExceeded { .. })))
}

impl From<boss_server_controller::Error> for Failure {
    fn from(error: boss_server_controller::Error) -> Self {
        Self::interrupted(error)
    }
}

impl From<boss_dockerfile::Error> for Failure {
    fn from(error: boss_dockerfile::Error) -> Self {
        Self::new("InvalidDockerfile", error.message).at(error.line)
    }
}
