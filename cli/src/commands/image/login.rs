//! Reads the user's registry credentials from Docker's configuration, or from the credential helper
//! that it names.

use std::{collections::BTreeMap, env, fs, io, path::PathBuf, process::Stdio};

use boss_proto::image::{Credentials, Reference};
use bossctl_runtime::terminal;
use serde::Deserialize;
use serde_json::json;
use tokio::{io::AsyncWriteExt, process::Command};

/// The server name under which credential helpers store the Docker Hub login.
const DOCKER_HUB: &str = "https://index.docker.io/v1/";
/// The user name that marks the secret as an identity token.
const TOKEN_USERNAME: &str = "<token>";

/// The credential helpers in Docker's configuration.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Helpers {
    /// The default helper, for registries without their own.
    creds_store: String,
    cred_helpers: BTreeMap<String, String>,
}

/// The response of a credential helper.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HelperCredentials {
    username: String,
    secret: String,
}

/// Returns a Docker configuration with the user's credentials for this image's registry only.
pub(in crate::commands) async fn registry_credentials(image: &Reference) -> Vec<u8> {
    let dir = env::var_os("DOCKER_CONFIG").map(PathBuf::from);
    let home = || env::var_os("HOME").map(|home| PathBuf::from(home).join(".docker"));
    let Some(path) = dir.or_else(home).map(|dir| dir.join("config.json")) else {
        return Vec::new();
    };
    let Ok(bytes) = fs::read(&path) else { return Vec::new() };
    let text = boss_base::text::normalize(bytes);
    // As with Docker, a malformed file is not fatal: the image may be local or public.
    let credentials = Credentials::parse_for(&text, image).unwrap_or_else(|problem| {
        terminal::note(&format!(
            "warning: the credentials in {} are not used: {problem}",
            path.display()
        ));
        Credentials::default()
    });
    let helpers: Helpers = serde_json::from_slice(&text).unwrap_or_default();
    if let Some((program, server)) = helpers.for_registry(image.registry()) {
        match run_helper(&program, server).await {
            Ok(Some(stored)) => return stored.as_config(image.registry()),
            Ok(None) => {}
            // The image may need no login.
            Err(error) => terminal::note(&format!("warning: cannot run {program}: {error}")),
        }
    }
    credentials.only_for(image)
}

impl Helpers {
    /// Returns the helper program for a registry, and the server name to pass to it.
    fn for_registry<'a>(&self, registry: &'a str) -> Option<(String, &'a str)> {
        let server = if registry == "docker.io" { DOCKER_HUB } else { registry };
        let registry_helper =
            self.cred_helpers.get(server).or_else(|| self.cred_helpers.get(registry));
        let name = registry_helper.unwrap_or(&self.creds_store);
        (!name.is_empty()).then(|| (format!("docker-credential-{name}"), server))
    }
}

impl HelperCredentials {
    fn as_config(&self, registry: &str) -> Vec<u8> {
        let entry = match &*self.username {
            TOKEN_USERNAME => json!({ "identitytoken": self.secret }),
            username => json!({ "username": username, "password": self.secret }),
        };
        json!({ "auths": { registry: entry } }).to_string().into_bytes()
    }
}

/// Runs a credential helper. Returns `None` if it has no credentials, which helpers report by
/// failing.
async fn run_helper(program: &str, server: &str) -> io::Result<Option<HelperCredentials>> {
    let mut command = Command::new(program);
    command.arg("get").stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut helper = command.spawn()?;
    if let Some(mut input) = helper.stdin.take() {
        // A helper that does not read its input may still respond.
        let _ = input.write_all(server.as_bytes()).await;
    }
    let output = helper.wait_with_output().await?;
    if !output.status.success() {
        return Ok(None);
    }
    // The parse error could quote parts of the response, which is secret.
    let stored: HelperCredentials = serde_json::from_slice(&output.stdout)
        .map_err(|_| io::Error::other("its response contains no credentials"))?;
    Ok(Some(stored).filter(|stored| !stored.secret.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registry_helper_takes_precedence_over_the_default_helper() {
        let text = r#"{"credsStore": "all", "credHelpers": {"a.example": "own", "b.example": ""}}"#;
        let helpers: Helpers = serde_json::from_str(text).unwrap();
        let helper = |name: &str, server| Some((format!("docker-credential-{name}"), server));
        assert_eq!(helpers.for_registry("a.example"), helper("own", "a.example"));
        assert_eq!(helpers.for_registry("docker.io"), helper("all", DOCKER_HUB));
        assert_eq!(helpers.for_registry("b.example"), None);
        assert_eq!(Helpers::default().for_registry("a.example"), None);
    }
}
