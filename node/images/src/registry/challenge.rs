//! Parses a registry's authentication challenges (`WWW-Authenticate`). Pure: no I/O.

/// The authentication scheme that a registry requires.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Challenge {
    /// User name and password in each request.
    Basic,
    /// A token from a token service.
    Bearer {
        /// The URL of the token service.
        realm: String,
        /// The service to request the token for.
        service: Option<String>,
        /// The scope to request.
        scope: Option<String>,
    },
}

/// Returns the best challenge in these headers. A token is preferred over sending the password with
/// each request.
pub(super) fn parse<'h>(headers: impl Iterator<Item = &'h str>) -> Option<Challenge> {
    let challenges: Vec<_> = headers.flat_map(parse_header).collect();
    let bearer = challenges.iter().find(|challenge| matches!(challenge, Challenge::Bearer { .. }));
    bearer.or(challenges.first()).cloned()
}

fn parse_header(text: &str) -> Vec<Challenge> {
    let mut schemes: Vec<(String, Vec<(String, String)>)> = Vec::new();
    let mut rest = text;
    while let Some((word, tail)) = take_word(rest) {
        let next = tail.trim_start();
        match (next.strip_prefix('='), schemes.last_mut()) {
            (Some(value), Some((_, parameters))) => {
                let (value, tail) = take_value(value.trim_start());
                parameters.push((word.to_ascii_lowercase(), value));
                rest = tail;
            }
            // A value without a name.
            (Some(_), None) => break,
            (None, _) => {
                schemes.push((word.to_ascii_lowercase(), Vec::new()));
                rest = next;
            }
        }
    }
    schemes.into_iter().filter_map(|(scheme, parameters)| challenge(&scheme, &parameters)).collect()
}

fn challenge(scheme: &str, parameters: &[(String, String)]) -> Option<Challenge> {
    let find =
        |key: &str| parameters.iter().find(|(name, _)| name == key).map(|(_, value)| value.clone());
    match scheme {
        "basic" => Some(Challenge::Basic),
        "bearer" => Some(Challenge::Bearer {
            realm: find("realm")?,
            service: find("service"),
            scope: find("scope"),
        }),
        _ => None,
    }
}

fn take_word(text: &str) -> Option<(&str, &str)> {
    let text = text.trim_start_matches([' ', '\t', ',']);
    let end = text.find([' ', '\t', ',', '=', '"']).unwrap_or(text.len());
    if end == 0 { None } else { Some(text.split_at(end)) }
}

/// Splits off a quoted or plain value, and returns it with the rest.
fn take_value(text: &str) -> (String, &str) {
    let Some(quoted) = text.strip_prefix('"') else {
        let end = text.find([' ', '\t', ',']).unwrap_or(text.len());
        return (text[..end].to_owned(), &text[end..]);
    };
    let mut value = String::new();
    let mut chars = quoted.char_indices();
    while let Some((index, character)) = chars.next() {
        match character {
            '"' => return (value, &quoted[index + 1..]),
            '\\' => value.extend(chars.next().map(|(_, escaped)| escaped)),
            character => value.push(character),
        }
    }
    (value, "")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn bearer(realm: &str, service: Option<&str>, scope: Option<&str>) -> Option<Challenge> {
        let owned = |text: Option<&str>| text.map(str::to_owned);
        Some(Challenge::Bearer {
            realm: realm.to_owned(),
            service: owned(service),
            scope: owned(scope),
        })
    }

    #[test]
    fn challenges_are_parsed_in_all_spellings() {
        let parse_one = |text| parse([text].into_iter());
        assert_eq!(
            parse_one(
                r#"Bearer realm="https://a/token",service="reg",scope="repository:a/b:pull,push""#
            ),
            bearer("https://a/token", Some("reg"), Some("repository:a/b:pull,push"))
        );
        assert_eq!(
            parse_one(r#"bearer  REALM = "a\"b" , service=x"#),
            bearer("a\"b", Some("x"), None)
        );
        assert_eq!(parse_one("Basic realm=\"x\""), Some(Challenge::Basic));
        assert_eq!(parse_one("Basic"), Some(Challenge::Basic));
        assert_eq!(parse_one("Basic realm=\"x\", Bearer realm=\"t\""), bearer("t", None, None));
        assert_eq!(parse(["Basic", "Bearer realm=t"].into_iter()), bearer("t", None, None));
        for invalid in ["", "=x", "Negotiate", "Bearer service=x", ",,,", "\"Basic\""] {
            assert_eq!(parse_one(invalid), None, "{invalid}");
        }
    }

    proptest! {
        #[test]
        fn the_parser_never_panics(text in r#"([ ,="\\a-c]|Basic|Bearer|realm|é){0,30}"#) {
            parse([text.as_str()].into_iter());
        }
    }
}
