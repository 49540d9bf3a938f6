//! Reads the bucket's credentials from a file. There is no other source: no environment variable,
//! and no instance metadata service.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use object_store::{CredentialProvider, aws::AwsCredential};

const FILE_BYTES_MAX: usize = 64 * 1024;

/// Reads the file for each request, so that new credentials need no restart.
#[derive(Debug)]
pub(crate) struct CredentialsFile(pub(crate) PathBuf);

/// The reason why the file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct BadCredentials(String);

#[tonic::async_trait]
impl CredentialProvider for CredentialsFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        load(&self.0).map(Arc::new).map_err(|problem| object_store::Error::Generic {
            store: "S3",
            source: Box::new(BadCredentials(problem)),
        })
    }
}

/// Loads the file. An error never quotes its content.
pub(crate) fn load(path: &Path) -> Result<AwsCredential, String> {
    let bytes = boss_base::files::read_bounded(path, FILE_BYTES_MAX)
        .map_err(|error| format!("{} cannot be read: {error}", path.display()))?;
    parse(&String::from_utf8_lossy(&bytes))
        .map_err(|problem| format!("{} {problem}", path.display()))
}

/// Parses the format of `~/.aws/credentials`, with one profile.
fn parse(text: &str) -> Result<AwsCredential, String> {
    let optional = |key: &str| {
        let entries = text.lines().filter_map(|line| line.split_once('='));
        let mut values = entries
            .filter(|(name, _)| name.trim().eq_ignore_ascii_case(key))
            .map(|(_, value)| value.trim());
        match (values.next(), values.next()) {
            (Some(_), Some(_)) => Err(format!("sets {key} twice: keep only one profile")),
            (Some(value), None) if !value.bytes().all(|byte| byte.is_ascii_graphic()) => {
                Err(format!("has a space or an unprintable character in {key}"))
            }
            (value, _) => Ok(value.filter(|value| !value.is_empty()).map(str::to_owned)),
        }
    };
    let required = |key: &str| optional(key)?.ok_or_else(|| format!("has no line `{key} = VALUE`"));
    Ok(AwsCredential {
        key_id: required("aws_access_key_id")?,
        secret_key: required("aws_secret_access_key")?,
        token: optional("aws_session_token")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_profile_is_read_and_errors_do_not_quote_values() {
        let profile = "[default]\naws_access_key_id = id\nAWS_SECRET_ACCESS_KEY=hunter2==\n";
        let credential = parse(profile).unwrap();
        assert_eq!((&*credential.key_id, &*credential.secret_key), ("id", "hunter2=="));
        for (text, expected) in [
            (profile.repeat(2), "twice"),
            (profile.replace("= id", "="), "has no line `aws_access_key_id"),
            (profile.replace("2==", "2 x"), "has a space"),
        ] {
            let problem = parse(&text).unwrap_err();
            assert!(problem.contains(expected) && !problem.contains("hunter"), "{problem}");
        }
    }
}
