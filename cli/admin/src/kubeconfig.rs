//! `bossctl context export --kubeconfig`: a context for kubectl, Helm and other Kubernetes clients.

use std::path::Path;

use base64::{Engine, engine::general_purpose::STANDARD};
use boss_base::files;
use boss_proto::{SERVER_DNS_NAME, manifest};
use bossctl_bootstrap::context::{self, Context};
use bossctl_runtime::{Failure, Global, SelectedContext};
use serde_json::{Map, Value, json};

/// The file size limit, far above the size of a certificate bundle, a key or a token.
const FILE_BYTES_MAX: usize = 1024 * 1024;

/// Returns the kubeconfig of the selected context, as YAML.
pub(super) fn export(global: &Global, embed: bool) -> Result<String, Failure> {
    let SelectedContext { name, mut context, .. } = SelectedContext::load(global)?;
    if !global.server.is_empty() {
        context.servers.clone_from(&global.server);
    }
    context.namespace = global.namespace.clone().or(context.namespace);
    Ok(manifest::value_to_yaml(&kubeconfig(&name, &context, embed)?))
}

/// Builds the kubeconfig. It has only one address per cluster, so the context's first server is
/// used.
fn kubeconfig(name: &str, context: &Context, embed: bool) -> Result<Value, Failure> {
    let mut cluster = Map::new();
    let server = context.servers.first().map_or("", String::as_str);
    cluster.insert("server".to_owned(), format!("https://{server}").into());
    // Every server's certificate has this name, whichever address is used to reach it.
    cluster.insert("tls-server-name".to_owned(), SERVER_DNS_NAME.into());
    cluster.extend([match context.ca_file() {
        Some(path) => file("certificate-authority", &path, embed)?,
        None => ("certificate-authority-data".to_owned(), STANDARD.encode(&context.ca).into()),
    }]);
    let user = match (&context.token_file, &context.certificate, &context.key) {
        (Some(token), ..) if embed => {
            vec![("token".to_owned(), String::from_utf8_lossy(&read(token)?).trim().into())]
        }
        (Some(token), ..) => vec![file("tokenFile", token, false)?],
        (None, Some(certificate), Some(key)) => {
            vec![file("client-certificate", certificate, embed)?, file("client-key", key, embed)?]
        }
        _ => {
            let failure = Failure::bad_input(
                format!("cannot export context {name}"),
                "the context has no credential",
            );
            return Err(failure.with_hint("log in first: bossctl login"));
        }
    };
    let mut entry = json!({ "cluster": name, "user": name });
    if let Some(namespace) = &context.namespace {
        entry["namespace"] = namespace.as_str().into();
    }
    Ok(json!({
        "apiVersion": "v1", "kind": "Config", "current-context": name,
        "clusters": [{ "name": name, "cluster": cluster }],
        "users": [{ "name": name, "user": Map::from_iter(user) }],
        "contexts": [{ "name": name, "context": entry }],
    }))
}

/// Builds a field that refers to a file or, with `embed`, the `-data` field that holds the file's
/// contents.
fn file(field: &str, path: &Path, embed: bool) -> Result<(String, Value), context::Error> {
    if embed {
        return Ok((format!("{field}-data"), STANDARD.encode(read(path)?).into()));
    }
    let absolute = std::path::absolute(path)
        .map_err(|source| context::Error::Io { path: path.to_owned(), source })?;
    Ok((field.to_owned(), absolute.to_string_lossy().into()))
}

fn read(path: &Path) -> Result<Vec<u8>, context::Error> {
    files::read_bounded(path, FILE_BYTES_MAX)
        .map_err(|source| context::Error::Io { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_printed_only_when_it_is_to_be_embedded() {
        let directory = tempfile::tempdir().unwrap();
        let token = directory.path().join("token");
        std::fs::write(&token, "a.b.c\n").unwrap();
        let mut context = Context {
            servers: vec!["a:1".into(), "b:1".into()],
            ca: "-----BEGIN".into(),
            ..Context::default()
        };
        assert!(kubeconfig("prod", &context, false).is_err());
        context.token_file = Some(token.clone());
        let [with_paths, embedded] =
            [false, true].map(|embed| kubeconfig("prod", &context, embed).ok().unwrap());
        assert_eq!(with_paths["clusters"][0]["cluster"]["server"], "https://a:1");
        assert_eq!(with_paths["users"][0]["user"], json!({ "tokenFile": token }));
        assert_eq!(embedded["users"][0]["user"], json!({ "token": "a.b.c" }));
    }
}
