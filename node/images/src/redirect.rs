//! Resolves the `Location` of an HTTP response (RFC 3986, section 5.2). `boss-wasm` includes this
//! file, so it uses only the standard library.

/// The absolute URL, without a fragment, that `location` names in a response to the absolute URL
/// `base`.
pub fn resolve(base: &str, location: &str) -> String {
    let location = prefix_before(location, &['#']).replace(' ', "%20");
    let first_segment = prefix_before(&location, &['/', '?']);
    if first_segment.contains(':') {
        return location;
    }
    let base = prefix_before(base, &['#']);
    let (scheme, rest) = base.split_once("://").unwrap_or(("", base));
    if location.starts_with("//") {
        return format!("{scheme}:{location}");
    }
    let authority = prefix_before(rest, &['/', '?']);
    let base_path = prefix_before(&rest[authority.len()..], &['?']);
    let (path, query) = location.split_at(prefix_before(&location, &['?']).len());
    let path = match path {
        "" if query.is_empty() => return base.to_owned(),
        "" => base_path.to_owned(),
        _ if path.starts_with('/') => path.to_owned(),
        _ => format!("{}/{path}", base_path.rsplit_once('/').unwrap_or_default().0),
    };
    format!("{scheme}://{authority}{}{query}", remove_dot_segments(&path))
}

fn prefix_before<'a>(text: &'a str, delimiters: &[char]) -> &'a str {
    text.split_once(delimiters).map_or(text, |(start, _)| start)
}

/// Resolves the segments `.` and `..` of an absolute path.
pub fn remove_dot_segments(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    if path.ends_with("/.") || path.ends_with("/..") {
        segments.push("");
    }
    format!("/{}", segments.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_reference_resolves_as_in_the_rfc() {
        for (location, expected) in [
            ("https://x/y?z", "https://x/y?z"),
            ("g:h", "g:h"),
            ("//g/h", "http://g/h"),
            ("/g", "http://a/g"),
            ("g", "http://a/b/c/g"),
            ("./g:h", "http://a/b/c/g:h"),
            ("g?y=http://x/../z#s", "http://a/b/c/g?y=http://x/../z"),
            ("?y", "http://a/b/c/d;p?y"),
            ("", "http://a/b/c/d;p?q"),
            ("..", "http://a/b/"),
            ("../../../g", "http://a/g"),
            ("my disk.qcow2", "http://a/b/c/my%20disk.qcow2"),
        ] {
            assert_eq!(resolve("http://a/b/c/d;p?q", location), expected, "{location}");
        }
        assert_eq!(resolve("https://a:8443?q=/r", "g"), "https://a:8443/g");
    }
}
