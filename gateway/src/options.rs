//! Parses the values of options, for both `bossctl` and the console's forms. Pure.

/// Parses a duration into whole seconds, rounding up.
pub fn seconds(text: &str) -> Result<u32, String> {
    let time = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    match u32::try_from(time.as_nanos().div_ceil(1_000_000_000)) {
        Ok(0) => Err("the duration must be longer than 0s".to_owned()),
        Ok(seconds) if seconds <= boss_proto::lifetime::EXPIRY_SECONDS_MAX => Ok(seconds),
        Ok(_) | Err(_) => Err("the duration must be shorter than ten years".to_owned()),
    }
}

/// Adds a leading zero: Docker accepts `.5`, but a quantity must start with a digit.
#[must_use]
pub fn cores(text: &str) -> String {
    if text.starts_with('.') { format!("0{text}") } else { text.to_owned() }
}

/// Converts a Docker size to a quantity. Docker's suffixes are powers of 1024 in either case; any
/// other text is assumed to be a quantity already.
#[must_use]
pub fn bytes(text: &str) -> String {
    let lowercase = text.to_ascii_lowercase();
    let short = match lowercase.strip_suffix('b') {
        Some(rest) if rest.ends_with(['k', 'm', 'g', 't']) => rest,
        _ => &lowercase,
    };
    let unit = match short.as_bytes().last() {
        Some(b'b') => "",
        Some(b'k') => "Ki",
        Some(b'm') => "Mi",
        Some(b'g') => "Gi",
        Some(b't') => "Ti",
        _ => return text.to_owned(),
    };
    format!("{}{unit}", &short[..short.len() - 1])
}

/// Returns the variable definition in a line of an env file, unless it is blank or a comment.
#[must_use]
pub fn env_file_entry(line: &str) -> Option<&str> {
    // Accept indentation and `export`, because env files are also sourced by shells.
    let line = line.trim_start();
    let entry = line.strip_prefix("export ").unwrap_or(line).trim_start();
    (!entry.is_empty() && !entry.starts_with('#')).then_some(entry)
}

/// Splits `NAME=VALUE`. A bare name has no value.
pub fn variable(entry: &str) -> Result<(&str, Option<&str>), String> {
    let (name, value) = match entry.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (entry.trim_end(), None),
    };
    if name.is_empty() || name.contains(char::is_whitespace) {
        return Err(format!("{name:?} is not a variable name: write NAME=VALUE"));
    }
    Ok((name, value))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn an_env_file_keeps_the_value_verbatim(
            prefix in " {0,2}(export +)?",
            name in "[A-Z_]{1,8}",
            value in ".*",
        ) {
            let line = format!("{prefix}{name}={value}");
            let parsed = env_file_entry(&line).map(variable);
            prop_assert_eq!(parsed, Some(Ok((name.as_str(), Some(value.as_str())))));
        }
    }
}
