//! Reads the registry credentials in a pod's `imagePullSecrets`. They stay in memory, and errors never show them.

use boss_client::{Client, Error as ClientError};
use boss_proto::{
    image::Credentials,
    key::Key,
    references,
    v1::{self, Object, Secret, object::Body},
};
use futures_util::future::join_all;

/// The key in Secrets of type kubernetes.io/dockerconfigjson.
const DOCKER_CONFIG_JSON_KEY: &str = ".dockerconfigjson";
/// The key in Secrets of the legacy type kubernetes.io/dockercfg, which lack the outer `auths`
/// object.
const DOCKERCFG_KEY: &str = ".dockercfg";

/// The result of reading a pod's pull secrets.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PullSecrets {
    /// The credentials of each usable secret, in the pod's order.
    pub credentials: Vec<Credentials>,
    /// The errors of the other secrets. Many images need no credentials, so these are only reported
    /// when a pull fails.
    pub(crate) errors: Vec<String>,
}

/// The reason why a secret yields no credentials.
#[derive(Debug, thiserror::Error)]
enum PullSecretError {
    #[error("the secret {0} does not exist")]
    NotFound(String),
    #[error("the secret {name} cannot be read: {source}")]
    Unreadable { name: String, source: Box<ClientError> },
    #[error(
        "the secret {0} has no key {DOCKER_CONFIG_JSON_KEY}: its type must be kubernetes.io/dockerconfigjson"
    )]
    NoConfig(String),
    #[error("the secret {name} is invalid: {problem}")]
    Invalid { name: String, problem: String },
}

/// Reads the secrets that the pod names.
pub async fn read(client: &Client, pod: &v1::Pod) -> PullSecrets {
    let namespace = pod.metadata.as_ref().map_or("", |metadata| &metadata.namespace);
    let Some(spec) = &pod.spec else { return PullSecrets::default() };
    let lookups = references::pull_secrets(namespace, spec).map(|key| async move {
        let response = client.get(&key).await;
        parse_secret(&key, response)
    });
    let mut secrets = PullSecrets::default();
    for result in join_all(lookups).await {
        match result {
            Ok(credentials) => secrets.credentials.push(credentials),
            Err(problem) => secrets.errors.push(problem.to_string()),
        }
    }
    secrets
}

impl PullSecrets {
    /// Appends the problems of the pull secrets to the message of a failed pull.
    pub fn append_errors(&self, message: String) -> String {
        if self.errors.is_empty() {
            return message;
        }
        format!("{message}; imagePullSecrets: {}", self.errors.join(", "))
    }
}

fn parse_secret(
    key: &Key,
    response: Result<Object, ClientError>,
) -> Result<Credentials, PullSecretError> {
    let name = key.name.to_string();
    let secret = match response.map(|object| object.body) {
        Ok(Some(Body::Secret(secret))) => secret,
        Ok(_) | Err(ClientError::NotFound(_)) => return Err(PullSecretError::NotFound(name)),
        Err(error) => return Err(PullSecretError::Unreadable { name, source: error.into() }),
    };
    let Some(text) = config(&secret) else { return Err(PullSecretError::NoConfig(name)) };
    Credentials::parse(&text)
        .map_err(|problem| PullSecretError::Invalid { name, problem: problem.to_string() })
}

fn config(secret: &Secret) -> Option<Vec<u8>> {
    if let Some(text) = secret.data.get(DOCKER_CONFIG_JSON_KEY) {
        return Some(text.to_vec());
    }
    let old = secret.data.get(DOCKERCFG_KEY)?;
    Some([b"{\"auths\":", &old[..], b"}"].concat())
}

#[cfg(test)]
mod tests {
    use boss_proto::{kind::Kind, object::Resource};

    use super::*;

    fn check(key: &'static str, text: &'static str) -> Result<Option<String>, String> {
        let data = [(key.to_owned(), text.into())].into();
        let secret = Secret { data, ..Secret::default() };
        let credentials =
            parse_secret(&Key::new(Kind::Secret, "n", "mine"), Ok(secret.into_object()))
                .map_err(|error| error.to_string())?;
        let login = credentials.find(&"host:5000/app".parse().unwrap());
        Ok(login.map(|login| login.username.clone()))
    }

    #[test]
    fn both_kubernetes_secret_types_are_read() {
        let login = r#"{"host:5000":{"username":"u","password":"hunter2"}}"#;
        assert_eq!(check(DOCKERCFG_KEY, login), Ok(Some("u".to_owned())));
        let wrapped = r#"{"auths":{"host:5000":{"username":"u","password":"hunter2"}}}"#;
        assert_eq!(check(DOCKER_CONFIG_JSON_KEY, wrapped), Ok(Some("u".to_owned())));
        assert_eq!(check(DOCKER_CONFIG_JSON_KEY, "{}"), Ok(None));
    }

    #[test]
    fn an_unusable_secret_is_named_without_its_contents() {
        let no_key = check("password", "hunter2").unwrap_err();
        assert!(no_key.contains("the secret mine has no key .dockerconfigjson"), "{no_key}");
        let no_config = check(DOCKER_CONFIG_JSON_KEY, "hunter2").unwrap_err();
        assert!(no_config.contains("the secret mine") && !no_config.contains("hunter2"));
        let errors = vec![no_key];
        let message =
            PullSecrets { errors, ..PullSecrets::default() }.append_errors("no".to_owned());
        assert!(message.starts_with("no; imagePullSecrets: the secret mine"), "{message}");
        assert_eq!(PullSecrets::default().append_errors("no".to_owned()), "no");
    }
}
