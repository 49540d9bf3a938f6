//! Puts values into a request's headers, and takes them out of the response's. Pure: no I/O.

use base64::{Engine, engine::general_purpose::STANDARD};
use http::{
    HeaderMap, HeaderName, HeaderValue, StatusCode,
    header::{CONTENT_LENGTH, CONTENT_TYPE, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL},
    request::Parts,
};
use percent_encoding::percent_decode_str;

use super::config::Rule;

/// A placeholder is replaced only in a header whose name contains one of these. Servers quote
/// other headers, such as an unknown API version, in their error messages.
const AUTHENTICATION_WORDS: [&str; 7] =
    ["auth", "key", "token", "secret", "password", "credential", "cookie"];
/// Headers with which some servers let a client replace the method or the path.
const OVERRIDE_HEADERS: [&str; 5] = [
    "x-http-method-override",
    "x-http-method",
    "x-method-override",
    "x-original-url",
    "x-rewrite-url",
];
/// Bounds the growth of a request.
const REPLACEMENTS_MAX: usize = 16;
/// Shorter values would match unrelated parts of a response's headers.
const REDACTED_BYTES_MIN: usize = 8;

/// The proxy's own answer to a request. It never contains a value.
#[derive(Debug)]
pub(super) struct Refusal {
    pub(super) status: StatusCode,
    pub(super) message: String,
}

impl Refusal {
    pub(super) fn forbidden(message: impl Into<String>) -> Self {
        Self { status: StatusCode::FORBIDDEN, message: message.into() }
    }

    pub(super) fn unavailable(message: impl Into<String>) -> Self {
        Self { status: StatusCode::SERVICE_UNAVAILABLE, message: message.into() }
    }
}

/// The secret texts that were sent, each with what the pod sees in its place.
#[derive(Default)]
pub(super) struct Redactions(Vec<(String, String)>);

impl Redactions {
    pub(super) fn is_revealed_by(&self, text: &[u8]) -> bool {
        let text = String::from_utf8_lossy(text);
        self.0.iter().any(|(secret, _)| text.contains(secret.as_str()))
    }

    pub(super) fn apply(&self, headers: &mut HeaderMap) {
        for (secret, public) in self.0.iter().filter(|pair| pair.0.len() >= REDACTED_BYTES_MIN) {
            for (name, value) in headers.iter_mut() {
                let text = String::from_utf8_lossy(value.as_bytes());
                if text.contains(secret.as_str()) && name != CONTENT_TYPE && name != CONTENT_LENGTH
                {
                    let redacted =
                        HeaderValue::try_from(text.replace(secret.as_str(), public).into_bytes());
                    *value = redacted.unwrap_or(HeaderValue::from_static(""));
                }
            }
        }
    }
}

/// Applies the rules for a host to a request.
pub(super) fn apply(
    rules: &[Rule],
    host: &str,
    port: u16,
    head: &mut Parts,
) -> Result<Redactions, Refusal> {
    let (matching, others): (Vec<&Rule>, Vec<&Rule>) = rules
        .iter()
        .filter(|rule| rule.has_host(host, port))
        .partition(|rule| is_in_scope(rule, head));
    let mut redactions = Redactions::default();
    for (_, value) in head.headers.iter_mut().filter(|(name, _)| is_for_authentication(name)) {
        let Ok(original) = value.to_str() else { continue };
        let basic = decode_basic(original);
        let text = basic.as_ref().map_or(original, |(_, decoded)| decoded.as_str());
        let mut replaced = replace(text, &matching, &mut redactions)?;
        let mut unmatched = others.iter().filter_map(|rule| rule.placeholder.as_ref());
        if unmatched.any(|(placeholder, _)| replaced.contains(placeholder.as_str())) {
            return Err(Refusal::forbidden(format!(
                "the credential is not allowed for {} {}: see methods and paths in spec.network.credentials",
                head.method,
                head.uri.path()
            )));
        }
        if replaced == text {
            continue;
        }
        if let Some((token, _)) = &basic {
            let encoded = STANDARD.encode(&replaced);
            replaced = format!("Basic {encoded}");
            // Without its padding, the token is also found in a URL.
            let unpadded = |token: &str| token.trim_end_matches('=').to_owned();
            redactions.0.push((unpadded(&encoded), unpadded(token)));
        }
        *value = sensitive(&replaced)?;
    }
    for rule in matching {
        set_headers(rule, &mut head.headers)?;
        let secrets = rule.header_secrets.iter();
        redactions.0.extend(secrets.map(|secret| (secret.clone(), "redacted".to_owned())));
    }
    Ok(redactions)
}

fn replace(text: &str, rules: &[&Rule], redactions: &mut Redactions) -> Result<String, Refusal> {
    let mut text = text.to_owned();
    for rule in rules {
        let Some((placeholder, value)) = &rule.placeholder else { continue };
        while text.contains(placeholder.as_str()) {
            check_available(rule)?;
            if redactions.0.len() >= REPLACEMENTS_MAX {
                return Err(Refusal::forbidden("the request has too many placeholders"));
            }
            text = text.replacen(placeholder.as_str(), value, 1);
            redactions.0.push((value.clone(), placeholder.clone()));
        }
    }
    Ok(text)
}

fn set_headers(rule: &Rule, headers: &mut HeaderMap) -> Result<(), Refusal> {
    for (name, value) in &rule.headers {
        check_available(rule)?;
        let name = HeaderName::try_from(name.as_str());
        let name = name.map_err(|_| Refusal::unavailable("a header name is invalid"))?;
        headers.insert(name, sensitive(value)?);
    }
    Ok(())
}

fn check_available(rule: &Rule) -> Result<(), Refusal> {
    rule.problem.as_deref().map_or(Ok(()), |problem| Err(Refusal::unavailable(problem)))
}

/// Keeps the value out of HTTP/2's compression table, where the size of a guess would reveal it.
fn sensitive(text: &str) -> Result<HeaderValue, Refusal> {
    let value = HeaderValue::from_bytes(text.as_bytes());
    let mut value = value.map_err(|_| Refusal::unavailable("a value is not valid in a header"))?;
    value.set_sensitive(true);
    Ok(value)
}

fn is_for_authentication(name: &HeaderName) -> bool {
    let text = name.as_str();
    let has_word = AUTHENTICATION_WORDS.iter().any(|word| text.contains(word));
    name == SEC_WEBSOCKET_PROTOCOL
        || (has_word && name != SEC_WEBSOCKET_KEY && !text.contains("idempotency"))
}

/// Returns the token of Basic authentication, and its content.
fn decode_basic(value: &str) -> Option<(&str, String)> {
    let (_, token) =
        value.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    Some((token, String::from_utf8(STANDARD.decode(token.trim()).ok()?).ok()?))
}

fn is_in_scope(rule: &Rule, head: &Parts) -> bool {
    if rule.methods.is_empty() && rule.paths.is_empty() {
        return true;
    }
    let path = head.uri.path();
    let is_override =
        |name: &HeaderName| OVERRIDE_HEADERS.contains(&name.as_str().replace('_', "-").as_str());
    let has_method =
        rule.methods.is_empty() || rule.methods.iter().any(|method| method == head.method.as_str());
    let has_path = rule.paths.is_empty()
        || (is_unambiguous(path) && rule.paths.iter().any(|prefix| is_below(path, prefix)));
    has_method && has_path && !head.headers.keys().any(is_override)
}

fn is_below(path: &str, prefix: &str) -> bool {
    let rest = path.strip_prefix(prefix.trim_end_matches('/'));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Whether no server would read a segment as `..`, however it decodes and splits the path.
fn is_unambiguous(path: &str) -> bool {
    percent_decode_str(path).decode_utf8().is_ok_and(|path| {
        !path.contains(|character: char| character == '%' || character.is_control())
            && !path.split(['/', '\\']).any(|segment| segment.trim_start().starts_with(".."))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const VALUE: &str = "the-real-value";

    fn rule(method: &str, path: &str) -> Rule {
        Rule {
            hosts: vec![("*.example".to_owned(), 443)],
            methods: vec![method.to_owned()],
            paths: vec![path.to_owned()],
            placeholder: Some(("PLACEHOLDER".to_owned(), VALUE.to_owned())),
            ..Rule::default()
        }
    }

    fn head(method: &str, path: &str, name: &str, value: &str) -> Parts {
        let request = http::Request::builder().method(method).uri(path).header(name, value);
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn a_header_that_is_not_ascii_loses_only_the_secret() {
        let mut head = head("GET", "/", "x-api-key", "PLACEHOLDER");
        let redactions = apply(&[rule("GET", "/")], "a.example", 443, &mut head).unwrap();
        let echo = HeaderValue::from_bytes(format!("é {VALUE}").as_bytes()).unwrap();
        head.headers.insert("x-echo", echo);
        redactions.apply(&mut head.headers);
        assert_eq!(head.headers["x-echo"], "é PLACEHOLDER");
    }

    #[test]
    fn one_matching_rule_is_enough_and_no_path_leaves_its_prefix() {
        let rules = [rule("GET", "/a"), rule("POST", "/b/")];
        let is_allowed = |method: &str, path: &str| {
            apply(&rules, "a.example", 443, &mut head(method, path, "x-api-key", "PLACEHOLDER"))
                .is_ok()
        };
        assert!(
            is_allowed("GET", "/a?b") && is_allowed("GET", "/a/b%2fc") && is_allowed("POST", "/b")
        );
        for path in
            ["/b", "/ab", "/a/../c", "/a/%2e%2E/c", "/a/..;/c", "/a/%252e%252e", "/a/b%5c.."]
        {
            assert!(!is_allowed("GET", path), "{path}");
        }
    }

    #[test]
    fn other_hosts_ports_and_headers_keep_the_placeholder() {
        for (host, port, name) in [
            ("badexample", 443, "x-key"),
            ("a.example", 444, "x-key"),
            ("a.example", 443, "origin"),
        ] {
            let mut head = head("GET", "/", name, "PLACEHOLDER");
            apply(&[rule("GET", "/")], host, port, &mut head).unwrap();
            assert_eq!(head.headers[name], "PLACEHOLDER");
        }
    }

    proptest! {
        #[test]
        fn an_echoed_header_shows_what_the_pod_sent(user in "[a-z:]{0,9}", is_basic in any::<bool>()) {
            let encode = |secret: &str| {
                let text = format!("{user}:{secret}");
                if is_basic { format!("Basic {}", STANDARD.encode(text)) } else { text }
            };
            let (sent, real) = (encode("PLACEHOLDER"), encode(VALUE));
            let mut head = head("GET", "/", "authorization", &sent);
            let redactions = apply(&[rule("GET", "/")], "a.example", 443, &mut head).unwrap();
            prop_assert_eq!(head.headers["authorization"].to_str().unwrap(), real.as_str());
            redactions.apply(&mut head.headers);
            prop_assert_eq!(head.headers["authorization"].to_str().unwrap(), sent.as_str());
        }
    }
}
