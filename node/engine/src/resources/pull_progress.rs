//! The progress of an image pull, as events and statuses show it. Pure.

use std::{fmt, time::Duration};

const MEGABYTE: u64 = 1_000_000;

/// A pull that is in progress or complete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PullProgress {
    /// The image name, as written in the pod.
    pub(crate) image: String,
    /// The compressed size of the missing layers.
    pub(crate) bytes: u64,
    /// The number of bytes downloaded so far.
    pub(crate) bytes_done: u64,
    /// The duration of the pull, once it is complete.
    pub(crate) duration: Option<Duration>,
}

impl fmt::Display for PullProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { image, bytes, bytes_done, duration } = self;
        let total = Megabytes(*bytes);
        match duration {
            Some(duration) => {
                write!(f, "pulled {image} in {:.1} s, {total} MB", duration.as_secs_f64())
            }
            None if *bytes == 0 => write!(f, "asking the registry for {image}"),
            None => write!(f, "pulling {image}: {} of {total} MB", Megabytes(*bytes_done)),
        }
    }
}

/// Formats bytes as megabytes, with one decimal below 10 MB.
struct Megabytes(u64);

impl fmt::Display for Megabytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tenths = self.0.div_ceil(MEGABYTE / 10);
        if tenths < 100 {
            write!(f, "{}.{}", tenths / 10, tenths % 10)
        } else {
            write!(f, "{}", tenths / 10)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_and_duration_are_formatted_for_people() {
        let mut pull =
            PullProgress { image: "debian:12".to_owned(), bytes: 0, bytes_done: 0, duration: None };
        assert_eq!(pull.to_string(), "asking the registry for debian:12");
        pull.bytes = 48_300_000;
        pull.bytes_done = 1_230_000;
        assert_eq!(pull.to_string(), "pulling debian:12: 1.3 of 48 MB");
        pull.duration = Some(Duration::from_millis(3_249));
        assert_eq!(pull.to_string(), "pulled debian:12 in 3.2 s, 48 MB");
    }
}
