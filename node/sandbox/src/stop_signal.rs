//! Parses stop signals as images and pods write them: `SIGQUIT`, `QUIT`, `3` or `SIGRTMIN+3`. Pure:
//! no I/O.

use std::str::FromStr;

use nix::libc::{SIGRTMAX, SIGRTMIN};
use rustix::process::Signal;

/// Parses a signal and falls back to SIGTERM, because an image may contain anything.
#[must_use]
pub fn parse_or_default(text: &str) -> Signal {
    parse(text).unwrap_or(Signal::TERM)
}

/// Parses a signal name or number. Returns `None` if it is invalid.
#[must_use]
pub fn parse(text: &str) -> Option<Signal> {
    let upper = text.trim().to_ascii_uppercase();
    let number = match upper.parse::<i32>() {
        Ok(number) => number,
        Err(_) => by_name(upper.strip_prefix("SIG").unwrap_or(&upper))?,
    };
    from_raw(number)
}

/// Returns the standard or real-time signal with this number.
pub(crate) fn from_raw(number: i32) -> Option<Signal> {
    // The numbers in between are reserved by the C library.
    let is_valid = (1..32).contains(&number) || (SIGRTMIN()..=SIGRTMAX()).contains(&number);
    is_valid.then(|| from_number(number))
}

fn by_name(name: &str) -> Option<i32> {
    if let Some(suffix) = name.strip_prefix("RTMIN") {
        return Some(SIGRTMIN() + offset(suffix, '+')?);
    }
    if let Some(suffix) = name.strip_prefix("RTMAX") {
        return Some(SIGRTMAX() - offset(suffix, '-')?);
    }
    let signal = nix::sys::signal::Signal::from_str(&format!("SIG{name}")).ok()?;
    Some(signal as i32)
}

fn offset(text: &str, sign: char) -> Option<i32> {
    if text.is_empty() {
        return Some(0);
    }
    let number = text.strip_prefix(sign)?.parse::<u8>().ok()?;
    Some(number.into())
}

#[expect(unsafe_code, reason = "rustix has no safe constructor for real-time signals")]
fn from_number(number: i32) -> Signal {
    // SAFETY: the number is a valid signal that the C library does not reserve.
    unsafe { Signal::from_raw_unchecked(number) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_are_read_as_images_write_them() {
        let read = |text| parse(text).map(Signal::as_raw);
        for text in ["SIGQUIT", "QUIT", "quit", "3"] {
            assert_eq!(read(text), Some(3), "{text}");
        }
        assert_eq!(read("SIGRTMIN+3"), Some(SIGRTMIN() + 3));
        assert_eq!(read("RTMAX-1"), Some(SIGRTMAX() - 1));
        for invalid in ["", "SIGNOTHING", "0", "-1", "33", "65", "SIGRTMIN-1", "SIGRTMIN+99"] {
            assert_eq!(read(invalid), None, "{invalid}");
        }
    }
}
