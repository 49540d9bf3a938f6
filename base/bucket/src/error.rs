//! The errors of bucket operations. They never quote a response body, which may repeat the access
//! key.

use std::{iter, time::Duration};

use object_store::client::HttpError;

use crate::credentials::BadCredentials;

/// The reason why a bucket operation failed, with the next step.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The server has no bucket.
    #[error("no bucket is configured: add a [bucket] section to server.toml on every server")]
    NotConfigured,
    /// The service throttles, or reports another temporary failure.
    #[error(
        "the bucket is unavailable ({0}): if this lasts, check its service and its request limits"
    )]
    Busy(String),
    /// The service cannot be reached.
    #[error(
        "the bucket is unavailable ({0}): check its service, and bucket.endpoint in server.toml"
    )]
    Unavailable(String),
    /// A request timed out.
    #[error(
        "the bucket did not respond within {0:?}: check its service and the network, or raise bucket.timeout_seconds"
    )]
    Slow(Duration),
    /// The service is out of space, or the bucket's quota is used up.
    #[error("the bucket is full: raise its quota, delete snapshots, or lower bucket.backups_kept")]
    Full,
    /// The credentials are wrong, or lack a permission.
    #[error(
        "access to the bucket is denied ({0}): check the file in bucket.credentials, the key's permissions and the server's clock"
    )]
    Denied(String),
    /// An object does not exist.
    #[error(
        "the bucket has no object {0}: restore it from a copy of the bucket, or use another snapshot"
    )]
    Missing(String),
    /// An object cannot be decrypted or decoded.
    #[error(
        "the bucket's object {0} is corrupt: restore it from a copy of the bucket, or use another snapshot"
    )]
    Corrupt(String),
    /// A name has a character that could leave its directory, or is too long.
    #[error("an object's name must have 1 to 200 letters, digits, '.', '-' or '_'")]
    InvalidName,
    /// The service has rejected a request as invalid.
    #[error(
        "the bucket has rejected a request ({0}): check bucket.endpoint, bucket.region, and the bucket's Object Lock settings"
    )]
    InvalidRequest(String),
    /// Any other failure.
    #[error("{0}")]
    Other(String),
}

impl Error {
    /// Returns the reason for an object's status. Controllers rely on the prefix `Bucket`.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::NotConfigured => "BucketNotConfigured",
            Self::Busy(_) | Self::Unavailable(_) => "BucketUnavailable",
            Self::Slow(_) => "BucketSlow",
            Self::Full => "BucketFull",
            Self::Denied(_) => "BucketAccessDenied",
            Self::Missing(_) => "BucketObjectMissing",
            Self::Corrupt(_) => "BucketObjectCorrupt",
            Self::InvalidName | Self::InvalidRequest(_) | Self::Other(_) => "BucketError",
        }
    }

    /// Whether the operation may succeed later without any change by the user.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Busy(_) | Self::Unavailable(_) | Self::Slow(_))
    }

    /// Whether the bucket works, but has lost the data.
    #[must_use]
    pub fn is_data_loss(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::Corrupt(_))
    }

    /// Classifies the failure of a request for `path`.
    pub(crate) fn from_store(error: &object_store::Error, path: &str) -> Self {
        let first: &(dyn std::error::Error + 'static) = error;
        let causes: Vec<_> = iter::successors(Some(first), |&cause| cause.source()).collect();
        let root = causes.last().unwrap_or(&first).to_string();
        if causes.iter().any(|cause| cause.is::<BadCredentials>()) {
            return Self::Denied(root);
        }
        if causes.iter().any(|cause| cause.is::<HttpError>()) {
            return Self::Unavailable(root);
        }
        Self::from_response(&error.to_string(), path)
    }

    /// Classifies a response from the text of its error, since `object_store` exposes neither the
    /// status nor S3's error code.
    fn from_response(text: &str, path: &str) -> Self {
        let after = |marker: &str| {
            let (_, rest) = text.split_once(marker).unwrap_or_default();
            rest.chars().take_while(char::is_ascii_alphanumeric).take(64).collect::<String>()
        };
        let status = after("status code: ");
        let code = after("<Code>");
        let summary = format!("HTTP {status} {code}").trim_end().to_owned();
        match (status.parse::<u16>().unwrap_or_default(), code.as_str()) {
            (507, _) => Self::Full,
            (_, code) if code.contains("Quota") || code.contains("StorageFull") => Self::Full,
            (_, "NoSuchBucket") => Self::Other(
                "the bucket does not exist: create it, or correct bucket.name".to_owned(),
            ),
            (404, _) => Self::Missing(path.to_owned()),
            (416, _) => Self::Corrupt(path.to_owned()),
            (401 | 403, _) | (_, "ExpiredToken" | "InvalidToken") => Self::Denied(summary),
            (408 | 429 | 500.., _) | (_, "RequestTimeout") => Self::Busy(summary),
            (400, "InvalidRequest") => Self::InvalidRequest(summary),
            (status, _) => Self::Other(format!(
                "the bucket's response is unexpected ({}): check bucket.endpoint and bucket.region",
                if status == 0 { "a redirect, or not S3" } else { &summary }
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_classified_without_quoting_their_bodies() {
        for (status, code, reason) in [
            (507, "XMinioStorageFull", "BucketFull"),
            (400, "XMinioAdminBucketQuotaExceeded", "BucketFull"),
            (403, "QuotaExceeded", "BucketFull"),
            (403, "SignatureDoesNotMatch", "BucketAccessDenied"),
            (400, "ExpiredToken", "BucketAccessDenied"),
            (404, "NoSuchKey", "BucketObjectMissing"),
            (404, "NoSuchBucket", "BucketError"),
            (503, "SlowDown", "BucketUnavailable"),
            (400, "AuthorizationHeaderMalformed", "BucketError"),
        ] {
            let text = format!(
                "Server returned non-2xx status code: {status} Text: <Code>{code}</Code><Key>AKIA1</Key>"
            );
            let error = Error::from_response(&text, "path");
            assert_eq!(error.reason(), reason, "{text}");
            assert!(!error.to_string().contains("AKIA1"), "{error}");
        }
    }
}
