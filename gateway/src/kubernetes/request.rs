//! An authenticated request, as handlers see it.

use std::{str::FromStr, sync::Arc};

use boss_client::Client;
use boss_kubernetes::custom::CustomForm;
use bytes::Bytes;
use http::{HeaderName, request::Parts};

use super::{ApiState, status::Status};

/// An authenticated request and the state that handlers need for it.
pub(super) struct ApiRequest {
    pub(super) api: Arc<ApiState>,
    /// A client with the caller's credential.
    pub(super) client: Client,
    /// The caller's uid, for limits.
    pub(super) caller: String,
    pub(super) parts: Parts,
    pub(super) params: Params,
    pub(super) body: Bytes,
    /// The requested version, if the target is a custom resource.
    pub(super) custom: Option<CustomForm>,
    /// Messages for `Warning` headers, in addition to the server's.
    pub(super) warnings: Vec<String>,
}

impl ApiRequest {
    /// Returns a header's value, which is empty if the header is absent or not text.
    pub(super) fn header(&self, name: &HeaderName) -> &str {
        self.parts.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }
}

/// The query parameters, decoded.
#[derive(Debug, Clone, Default)]
pub(super) struct Params(Vec<(String, String)>);

impl Params {
    pub(super) fn parse(query: &str) -> Self {
        Self(form_urlencoded::parse(query.as_bytes()).into_owned().collect())
    }

    /// Returns the first value of a parameter.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Returns every value of a parameter, in order.
    pub(super) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// As in Kubernetes, every value but `0` and `false` is true.
    pub(super) fn flag(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| value != "0" && !value.eq_ignore_ascii_case("false"))
    }

    /// Parses a numeric parameter. Returns `None` if it is absent or empty.
    pub(super) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, Status> {
        let Some(text) = self.get(name).filter(|text| !text.is_empty()) else { return Ok(None) };
        let invalid = |_| Status::bad_request(format!("{name}: {text:?} is not a valid number"));
        text.parse().map(Some).map_err(invalid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_decoded_and_read_as_kubernetes_does() {
        let params = Params::parse("a=True&b=FALSE&c=0&d&n=12&e=&l=x%3Dy+z&l=%26");
        assert_eq!(
            ["a", "b", "c", "d", "z"].map(|name| params.flag(name)),
            [true, false, false, true, false]
        );
        assert_eq!(params.all("l").collect::<Vec<_>>(), ["x=y z", "&"]);
        assert_eq!(params.number::<u32>("n").unwrap(), Some(12));
        assert_eq!(params.number::<u32>("e").unwrap(), None);
        assert!(params.number::<u32>("a").is_err());
    }
}
