//! Parses the URL of a life cycle webhook.

use http::Uri;

const URL_BYTES_MAX: usize = 2_048;

/// The parts of a webhook's URL.
pub struct Target {
    /// The whole URL.
    pub url: Uri,
    /// The host in lower case, without the brackets of an IPv6 address.
    pub host: String,
    /// The port, or the scheme's default.
    pub port: u16,
    /// Whether the scheme is `https`.
    pub is_tls: bool,
}

impl Target {
    /// Parses a URL. The error does not repeat it, because it may contain a token.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        if text.len() > URL_BYTES_MAX {
            return Err("is longer than 2,048 bytes");
        }
        let url: Uri = text.parse().map_err(|_| "is not a URL")?;
        let is_tls = url.scheme_str() == Some("https");
        let authority = url.authority().filter(|_| is_tls || url.scheme_str() == Some("http"));
        let authority = authority.ok_or("does not start with https:// or http://")?;
        if authority.as_str().contains('@') {
            return Err("contains a user name");
        }
        let default =
            (authority.as_str() == authority.host()).then_some(if is_tls { 443 } else { 80 });
        let port =
            url.port_u16().or(default).filter(|port| *port > 0).ok_or("has an invalid port")?;
        let host = authority.host().trim_matches(['[', ']']).to_ascii_lowercase();
        if host.is_empty() {
            return Err("has no host");
        }
        Ok(Self { url, host, port, is_tls })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_http_urls_are_targets() {
        let target = Target::parse("https://[2001:db8::1]/a?b").unwrap();
        assert_eq!((&*target.host, target.port, target.is_tls), ("2001:db8::1", 443, true));
        for url in ["", "/a", "a.example", "ftp://a", "http://u@a", "http://a:99999", "http://:1"] {
            assert!(Target::parse(url).is_err(), "{url}");
        }
    }
}
