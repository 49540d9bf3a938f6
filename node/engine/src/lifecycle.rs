//! The state machine for the life cycle of one pod's sandboxes on this node. Pure: no I/O and no
//! clock.
//!
//! ```text
//! Waiting -> Preparing -> Starting -> Running -> Ended          (or -> BackingOff -> Preparing ...)
//!                   any of these -> Halting -> Halted -> Preparing ...
//!        any of these -> Stopping -> Removing -> Gone
//! ```

/// The state of a pod or container on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// Known, but not started yet.
    Waiting,
    /// The provider is preparing the sandbox.
    Preparing,
    /// The provider is starting the sandbox.
    Starting,
    /// The sandbox is running.
    Running,
    /// The sandbox has exited and will be restarted after a backoff.
    BackingOff,
    /// The sandbox has exited and only runs again if a user restarts it. Its directory and logs are
    /// kept until the pod is deleted.
    Ended,
    /// The sandbox is being stopped and keeps its files.
    Halting,
    /// The sandbox is stopped, with its files, until it is asked to run again.
    Halted,
    /// The sandbox is being stopped for deletion.
    Stopping,
    /// The sandbox is proven to be stopped, and its files are being removed.
    Removing,
    /// Nothing is left on this node.
    Gone,
}

impl Phase {
    /// Every phase.
    #[cfg(test)]
    pub(crate) const ALL: [Phase; 11] = [
        Phase::Waiting,
        Phase::Preparing,
        Phase::Starting,
        Phase::Running,
        Phase::BackingOff,
        Phase::Ended,
        Phase::Halting,
        Phase::Halted,
        Phase::Stopping,
        Phase::Removing,
        Phase::Gone,
    ];

    /// Whether the pod is stopped or stopping on request, and keeps its files.
    #[must_use]
    pub(crate) fn is_halted(self) -> bool {
        matches!(self, Phase::Halting | Phase::Halted)
    }

    /// Whether the pod is being removed from this node, or has been.
    #[must_use]
    pub(crate) fn is_terminating(self) -> bool {
        matches!(self, Phase::Stopping | Phase::Removing | Phase::Gone)
    }
}

/// An input to the state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    /// The pod should run on this node.
    Begin,
    /// The sandbox is ready to start.
    Prepared,
    /// The sandbox is running.
    Started,
    /// The sandbox failed to prepare or start, or has exited, and will not be restarted.
    ExitedWithoutRestart,
    /// The sandbox failed to prepare or start, or has exited, and will be restarted.
    ExitedForRestart,
    /// The backoff before the next attempt has elapsed.
    BackoffElapsed,
    /// The pod should stop but stay on the node.
    HaltRequested,
    /// The pod should be stopped and removed.
    StopRequested,
    /// The sandbox is proven to have no running processes.
    Absent,
    /// The sandbox's files have been removed.
    Removed,
    /// Stopping or removing failed, and it is time to try again.
    RetryDue,
}

impl Event {
    /// Every event.
    #[cfg(test)]
    pub(crate) const ALL: [Event; 11] = [
        Event::Begin,
        Event::Prepared,
        Event::Started,
        Event::ExitedWithoutRestart,
        Event::ExitedForRestart,
        Event::BackoffElapsed,
        Event::HaltRequested,
        Event::StopRequested,
        Event::Absent,
        Event::Removed,
        Event::RetryDue,
    ];
}

/// An action for the agent to carry out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Prepare the sandbox of the next attempt.
    Prepare,
    /// Start the sandbox.
    Start,
    /// Wait for the sandbox to exit.
    WatchForExit,
    /// Start the backoff timer for the next attempt.
    ArmBackoff,
    /// Stop the sandbox and prove that it has stopped, but keep its files.
    Halt,
    /// Stop the sandbox and prove that it has stopped.
    Stop,
    /// Remove the sandbox's files.
    Remove,
    /// Write the pod's status.
    Report,
    /// Report to the registry that nothing is left, if the pod is being deleted.
    Release,
}

/// Returns the next phase and its effects. An event that does not fit the phase is stale and
/// changes nothing.
#[must_use]
pub(crate) fn step(phase: Phase, event: Event) -> (Phase, Vec<Effect>) {
    use Effect::{ArmBackoff, Halt, Prepare, Release, Remove, Report, Start, Stop, WatchForExit};
    match (phase, event) {
        (Phase::Waiting | Phase::Halted, Event::Begin)
        | (Phase::BackingOff, Event::BackoffElapsed) => (Phase::Preparing, vec![Prepare]),
        (Phase::Waiting, Event::HaltRequested) | (Phase::Halting, Event::Absent) => {
            (Phase::Halted, vec![Report])
        }
        (
            Phase::Preparing | Phase::Starting | Phase::Running | Phase::BackingOff | Phase::Ended,
            Event::HaltRequested,
        )
        | (Phase::Halting, Event::RetryDue) => (Phase::Halting, vec![Halt]),
        (Phase::Preparing, Event::Prepared) => (Phase::Starting, vec![Start]),
        (Phase::Starting, Event::Started) => (Phase::Running, vec![Report, WatchForExit]),
        (Phase::Preparing | Phase::Starting | Phase::Running, Event::ExitedForRestart) => {
            (Phase::BackingOff, vec![Report, ArmBackoff])
        }
        (
            Phase::Waiting
            | Phase::Preparing
            | Phase::Starting
            | Phase::Running
            | Phase::BackingOff,
            Event::ExitedWithoutRestart,
        ) => (Phase::Ended, vec![Report]),
        (
            Phase::Waiting
            | Phase::Preparing
            | Phase::Starting
            | Phase::Running
            | Phase::BackingOff
            | Phase::Ended
            | Phase::Halting
            | Phase::Halted,
            Event::StopRequested,
        ) => (Phase::Stopping, vec![Stop]),
        (Phase::Stopping, Event::RetryDue) => (Phase::Stopping, vec![Stop]),
        (Phase::Stopping, Event::Absent) => (Phase::Removing, vec![Remove]),
        (Phase::Removing, Event::RetryDue) => (Phase::Removing, vec![Remove]),
        (Phase::Removing, Event::Removed) => (Phase::Gone, vec![Release]),
        (Phase::Gone, Event::RetryDue | Event::StopRequested) => (Phase::Gone, vec![Release]),
        (phase, _) => (phase, Vec::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One row per phase, one word per event in the order of `Event::ALL`; `-` means that nothing happens.
    const TABLE: &[(Phase, &str)] = &[
        (
            Phase::Waiting,
            "Preparing:Prepare - - Ended:Report - - Halted:Report Stopping:Stop - - -",
        ),
        (
            Phase::Preparing,
            "- Starting:Start - Ended:Report BackingOff:Report+ArmBackoff - Halting:Halt Stopping:Stop - - -",
        ),
        (
            Phase::Starting,
            "- - Running:Report+WatchForExit Ended:Report BackingOff:Report+ArmBackoff - Halting:Halt Stopping:Stop - - -",
        ),
        (
            Phase::Running,
            "- - - Ended:Report BackingOff:Report+ArmBackoff - Halting:Halt Stopping:Stop - - -",
        ),
        (
            Phase::BackingOff,
            "- - - Ended:Report - Preparing:Prepare Halting:Halt Stopping:Stop - - -",
        ),
        (Phase::Ended, "- - - - - - Halting:Halt Stopping:Stop - - -"),
        (Phase::Halting, "- - - - - - - Stopping:Stop Halted:Report - Halting:Halt"),
        (Phase::Halted, "Preparing:Prepare - - - - - - Stopping:Stop - - -"),
        (Phase::Stopping, "- - - - - - - - Removing:Remove - Stopping:Stop"),
        (Phase::Removing, "- - - - - - - - - Gone:Release Removing:Remove"),
        (Phase::Gone, "- - - - - - - Gone:Release - - Gone:Release"),
    ];

    fn describe(before: Phase, (after, effects): (Phase, Vec<Effect>)) -> String {
        if effects.is_empty() {
            assert_eq!(before, after, "a change without an effect would never be noticed");
            return "-".to_owned();
        }
        let effects: Vec<String> = effects.iter().map(|effect| format!("{effect:?}")).collect();
        format!("{after:?}:{}", effects.join("+"))
    }

    #[test]
    fn every_transition_matches_the_table() {
        assert_eq!(TABLE.iter().map(|(phase, _)| *phase).collect::<Vec<_>>(), Phase::ALL);
        for (phase, row) in TABLE {
            let actual: Vec<String> =
                Event::ALL.iter().map(|event| describe(*phase, step(*phase, *event))).collect();
            assert_eq!(actual.join(" "), *row, "{phase:?}");
        }
    }

    #[test]
    fn a_terminating_pod_never_starts_again() {
        for phase in Phase::ALL.into_iter().filter(|phase| phase.is_terminating()) {
            for event in Event::ALL {
                let (after, effects) = step(phase, event);
                assert!(after.is_terminating(), "{phase:?} {event:?}");
                assert!(!effects.contains(&Effect::Start) && !effects.contains(&Effect::Prepare));
            }
        }
    }

    #[test]
    fn nothing_is_released_before_its_absence_is_proven() {
        for phase in Phase::ALL.into_iter().filter(|phase| *phase < Phase::Removing) {
            for event in Event::ALL {
                assert!(!step(phase, event).1.contains(&Effect::Release), "{phase:?} {event:?}");
            }
        }
    }
}
