//! The feature handshake: a monitor lists its features in the report that opens every connection.
//!
//! The agent need not wait for the list before sending a request, because a monitor does not act on
//! an unknown request.

use std::{fmt, io, path::Path};

use serde::{Deserialize, Serialize};

#[cfg(doc)]
use super::Request;
use super::legacy::is_older_than_0_2;
use crate::files::Running;

/// A monitor capability beyond [`Request::Stop`], [`Request::Follow`] and [`Request::Run`]. The
/// variant names are part of the wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Feature {
    /// [`Request::Attach`], [`Request::Resize`] and [`Request::Signal`].
    Attach,
    /// [`Request::Release`].
    Detach,
    /// [`Request::Open`], [`Request::OpenWithOptions`], [`Request::ResizeSession`] and [`Request::HangUp`].
    Sessions,
    /// [`Request::RunWithOptions`].
    ExecOptions,
    /// [`Request::Command`].
    Commands,
    /// [`Request::OpenProcess`] and [`Request::ListProcesses`].
    Processes,
    /// [`Request::ControlWithInput`].
    InputFiles,
    /// [`Request::Checkpoint`].
    Checkpoints,
    /// [`Request::Checkpoint`] for one of several containers.
    PodCheckpoints,
    /// A feature of a newer release, which an agent can see after a rollback.
    #[serde(other)]
    Unknown,
}

impl Feature {
    /// The features of this release.
    const ALL: [Self; 9] = [
        Self::Attach,
        Self::Detach,
        Self::Sessions,
        Self::ExecOptions,
        Self::Commands,
        Self::Processes,
        Self::InputFiles,
        Self::Checkpoints,
        Self::PodCheckpoints,
    ];
    /// The features of release 0.2.0, which does not list them. Never add to these.
    const IN_RELEASE_0_2: [Self; 4] =
        [Self::Attach, Self::Detach, Self::Sessions, Self::ExecOptions];
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Attach => "attach",
            Self::Detach => "detaching from a command",
            Self::Sessions => "resumable sessions",
            Self::ExecOptions => "the options of exec",
            Self::Commands => "commands that outlive their client",
            Self::Processes => "attaching to a process that another API started",
            Self::Checkpoints | Self::PodCheckpoints => "checkpoints",
            Self::InputFiles | Self::Unknown => "this request",
        })
    }
}

/// The report that the sandbox is running. Older agents read it as a [`Running`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    /// The main process.
    #[serde(flatten)]
    pub running: Running,
    /// Absent before release 0.3.0.
    #[serde(default)]
    features: Option<Vec<Feature>>,
}

impl Greeting {
    /// Creates the greeting of a monitor of this release.
    pub(crate) fn new(running: Running) -> Self {
        Self { running, features: Some(Feature::ALL.into()) }
    }

    /// Returns whether the monitor of the sandbox in `dir` has a feature. Only a monitor that lists
    /// no features has to be probed.
    pub async fn supports(&self, feature: Feature, dir: &Path) -> io::Result<bool> {
        match &self.features {
            Some(features) => Ok(features.contains(&feature)),
            None => {
                Ok(Feature::IN_RELEASE_0_2.contains(&feature) && !is_older_than_0_2(dir).await?)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{control::Report, process::TerminalSize};

    const RUNNING: Running = Running { pid: 7, start_ticks: 8, started_at_us: 9 };

    #[test]
    fn an_older_agent_reads_the_greeting() {
        #[derive(Debug, PartialEq, Deserialize)]
        enum OlderReport {
            Running(Running),
        }
        let sent = serde_json::to_vec(&Report::Running(Greeting::new(RUNNING))).unwrap();
        let read: OlderReport = serde_json::from_slice(&sent).unwrap();
        assert_eq!(read, OlderReport::Running(RUNNING));
    }

    #[test]
    fn the_greetings_of_older_and_newer_monitors_are_read() {
        for (extra_fields, features) in [
            ("", None),
            (r#","features":["Attach","Later"]"#, Some(vec![Feature::Attach, Feature::Unknown])),
        ] {
            let sent = format!(
                r#"{{"Running":{{"pid":7,"start_ticks":8,"started_at_us":9{extra_fields}}}}}"#
            );
            let read: Report = serde_json::from_str(&sent).unwrap();
            assert_eq!(read, Report::Running(Greeting { running: RUNNING, features }));
        }
    }

    #[test]
    fn a_terminal_size_is_a_pair_on_the_wire() {
        assert_eq!(serde_json::to_string(&TerminalSize::default()).unwrap(), "[24,80]");
    }
}
