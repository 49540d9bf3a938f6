//! The value of `--on-disconnect`.

use std::{str::FromStr, time::Duration};

/// The default time for which a program is kept running after a disconnect.
const KEEP_DEFAULT: Duration = Duration::from_secs(60 * 60);

/// The action to take on a program when the connection to it is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnDisconnect {
    /// The program keeps running for this long, while bossctl tries to reconnect.
    Keep(Duration),
    /// The program is terminated.
    Kill,
}

impl FromStr for OnDisconnect {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "keep" => Ok(Self::Keep(KEEP_DEFAULT)),
            "kill" => Ok(Self::Kill),
            _ => humantime::parse_duration(text)
                .map(Self::Keep)
                .map_err(|_| "expected keep, kill, or a duration such as 10m".to_owned()),
        }
    }
}

impl OnDisconnect {
    /// Returns the time for which bossctl tries to reconnect.
    pub fn reconnect_timeout(self) -> Duration {
        match self {
            Self::Keep(timeout) => timeout,
            Self::Kill => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_kept_killed_or_kept_for_a_time() {
        for (text, expected) in [
            ("keep", Some(OnDisconnect::Keep(KEEP_DEFAULT))),
            ("kill", Some(OnDisconnect::Kill)),
            ("10m", Some(OnDisconnect::Keep(Duration::from_secs(600)))),
            ("", None),
            ("never", None),
        ] {
            assert_eq!(text.parse().ok(), expected, "{text}");
        }
    }
}
