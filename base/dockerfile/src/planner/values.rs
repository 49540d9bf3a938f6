//! Parses the values of flags and arguments, after expansion.

use crate::Error;

const SIGNALS: &str = "ABRT ALRM BUS CHLD CLD CONT FPE HUP ILL INT IO IOT KILL PIPE POLL PROF PWR QUIT \
    RTMAX RTMIN SEGV STKFLT STOP SYS TERM TRAP TSTP TTIN TTOU URG USR1 USR2 VTALRM WINCH XCPU XFSZ";

/// An empty value is `None`.
pub(super) fn boolean(name: &str, value: &str) -> Result<Option<bool>, Error> {
    match &*value.to_ascii_lowercase() {
        "" => Ok(None),
        "true" | "1" => Ok(Some(true)),
        "false" | "0" => Ok(Some(false)),
        _ => Err(Error::invalid(name, value, "true or false")),
    }
}

/// An empty value is 0.
pub(super) fn number(name: &str, value: &str) -> Result<u32, Error> {
    format!("0{value}")
        .parse()
        .map_err(|_| Error::invalid(name, value, "a number that is not negative"))
}

fn is_decimal(character: char) -> bool {
    character.is_ascii_digit() || character == '.'
}

/// Parses a size with an optional binary unit. An empty value is 0.
pub(super) fn bytes(value: &str) -> Result<u64, Error> {
    let unit = value.trim_start_matches(is_decimal);
    let amount = format!("0{}", &value[..value.len() - unit.len()]).parse::<f64>().ok();
    let unit = unit.to_ascii_lowercase();
    let power = ["", "k", "m", "g", "t"]
        .iter()
        .position(|known| *known == unit.trim_end_matches(['i', 'b']));
    let (amount, power) =
        amount.zip(power).ok_or_else(|| Error::invalid("size", value, "a size such as 64m"))?;
    Ok((amount * (1u64 << (10 * power)) as f64) as u64)
}

/// Parses a duration in Go's notation. An empty value is 0.
pub(super) fn nanoseconds(name: &str, value: &str) -> Result<i64, Error> {
    let invalid = || Error::invalid(name, value, "a duration of at least 1ms, such as 1m30s");
    let mut total = 0.0;
    let mut rest = if value == "0" { "" } else { value };
    while !rest.is_empty() {
        let (amount, after) =
            rest.split_at(rest.find(|next| !is_decimal(next)).ok_or_else(invalid)?);
        let (unit, after) = after.split_at(after.find(is_decimal).unwrap_or(after.len()));
        let factor = match unit {
            "ns" => 1.0,
            "us" | "µs" => 1e3,
            "ms" => 1e6,
            "s" => 1e9,
            "m" => 60e9,
            "h" => 3600e9,
            _ => return Err(invalid()),
        };
        total += factor * amount.parse::<f64>().map_err(|_| invalid())?;
        rest = after;
    }
    if total > 0.0 && total < 1e6 { Err(invalid()) } else { Ok(total.round() as i64) }
}

/// Expands a port or a range to `PORT/PROTOCOL` entries. A host's address and port are ignored.
pub(super) fn ports(word: &str) -> Result<Vec<String>, Error> {
    let lower = word.rsplit(':').next().unwrap_or_default().to_ascii_lowercase();
    let (range, protocol) = lower.split_once('/').unwrap_or((&lower, "tcp"));
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    match (first.parse::<u16>(), last.parse(), protocol) {
        (Ok(first), Ok(last), "tcp" | "udp" | "sctp") if first <= last => {
            Ok((first..=last).map(|port| format!("{port}/{protocol}")).collect())
        }
        _ => Err(Error::invalid("port", word, "a port such as 80, 53/udp or 8000-8010")),
    }
}

pub(super) fn signal(value: String) -> Result<String, Error> {
    let upper = value.to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    let number = name.strip_prefix("RTMIN+").or(name.strip_prefix("RTMAX-")).unwrap_or(&value);
    if matches!(number.parse(), Ok(1..=64u8)) || SIGNALS.split(' ').any(|known| known == name) {
        return Ok(value);
    }
    Err(Error::invalid("signal", &value, "a number, or a name such as SIGTERM"))
}

pub(super) fn check_platform(platform: &str, architecture: &str) -> Result<(), Error> {
    let lower = platform.to_ascii_lowercase();
    let requested = match lower.split('/').find(|part| *part != "linux").unwrap_or_default() {
        "" => architecture,
        "x86_64" | "x86-64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    if architecture.is_empty() || requested == architecture {
        return Ok(());
    }
    Err(Error::invalid(
        "platform",
        platform,
        &format!("linux/{architecture}; emulation is not supported"),
    ))
}

/// Catches what an unset variable leaves of a reference. The image's resolver checks the rest.
pub(super) fn check_reference(reference: &str) -> Result<(), Error> {
    let is_complete =
        reference.split(['/', ':', '@']).all(|part| !part.is_empty()) || reference.starts_with('[');
    if is_complete
        && reference.len() <= 1024
        && reference.bytes().all(|byte| byte.is_ascii_graphic())
    {
        return Ok(());
    }
    Err(Error::invalid(
        "image",
        reference,
        "NAME[:TAG], and declare its variables before the first FROM",
    ))
}
