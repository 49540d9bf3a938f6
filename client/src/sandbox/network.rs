//! The network of a sandbox: credentials, changes of its rules, and its egress log.

use std::collections::BTreeMap;

use boss_proto::v1::{self, sandboxes_client::SandboxesClient};

use super::{Error, Sandbox};
use crate::client::malformed_response;

/// A change of `spec.network`. A field that is `None` keeps its value.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NetworkUpdate {
    /// The allowed destinations. An empty list allows the internet; `none` closes it.
    pub egress: Option<Vec<String>>,
    /// The denied destinations.
    pub deny: Option<Vec<String>>,
    /// The credentials, for hosts that the pod has had since its start.
    pub credentials: Option<Vec<v1::PodCredential>>,
    /// The upstream proxy. `Some(None)` removes it.
    pub proxy: Option<Option<v1::UpstreamProxy>>,
    /// Annotations that are set in the same write.
    pub annotations: BTreeMap<String, String>,
}

/// The text of a credential is malformed. It is not quoted, since it may be the secret itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected VARIABLE=secret/NAME:KEY@HOST[,HOST][,method=METHOD][,path=PREFIX]")]
pub struct InvalidCredential;

/// Parses an entry of `spec.network.credentials` in the form of `bossctl run --credential`, such as
/// `TOKEN=secret/github:token@api.github.com,method=GET,path=/repos/acme`.
pub fn credential(text: &str) -> Result<v1::PodCredential, InvalidCredential> {
    let (env, rest) = text.split_once("=secret/").ok_or(InvalidCredential)?;
    let (reference, targets) = rest.split_once('@').ok_or(InvalidCredential)?;
    let (name, key) = reference.split_once(':').ok_or(InvalidCredential)?;
    let mut credential = v1::PodCredential {
        env: env.to_owned(),
        secret_key_ref: Some(v1::SecretKeySelector { name: name.to_owned(), key: key.to_owned() }),
        ..Default::default()
    };
    for item in targets.split(',') {
        match item.split_once('=') {
            None if !item.is_empty() => credential.hosts.push(item.to_owned()),
            Some(("method", method)) => credential.methods.push(method.to_ascii_uppercase()),
            Some(("path", path)) => credential.paths.push(path.to_owned()),
            _ => return Err(InvalidCredential),
        }
    }
    if [env, name, key].contains(&"") || credential.hosts.is_empty() {
        return Err(InvalidCredential);
    }
    Ok(credential)
}

impl Sandbox {
    /// Changes the network rules. Returns once the node enforces them, and has ended the
    /// connections that they no longer allow.
    pub async fn update_network(&self, update: NetworkUpdate) -> Result<v1::Pod, Error> {
        let NetworkUpdate { egress, deny, credentials, proxy, annotations } = update;
        let fields = [
            egress.is_some().then_some("egress"),
            deny.is_some().then_some("deny"),
            credentials.is_some().then_some("credentials"),
            proxy.is_some().then_some("proxy"),
        ];
        let request = v1::UpdateNetworkRequest {
            sandbox: Some(self.reference()),
            network: Some(v1::Network {
                egress: egress.unwrap_or_default(),
                deny: deny.unwrap_or_default(),
                credentials: credentials.unwrap_or_default(),
                proxy: proxy.flatten(),
                ..Default::default()
            }),
            update_mask: fields.into_iter().flatten().map(str::to_owned).collect(),
            annotations,
            field_manager: self.field_manager.clone(),
        };
        let send = |channel, request| async move {
            SandboxesClient::new(channel).update_network(request).await
        };
        let response = self.client.unary(request, send).await?;
        self.client.observe_revision(response.revision);
        Ok(response.pod.ok_or_else(|| malformed_response("a network update without a pod"))?)
    }

    /// Returns the names and addresses that the sandbox has tried to reach, oldest first.
    pub async fn egress_log(&self) -> Result<Vec<v1::EgressLogEntry>, Error> {
        let request = v1::ReadEgressLogRequest { sandbox: Some(self.reference()) };
        let send = |channel, request| async move {
            SandboxesClient::new(channel).read_egress_log(request).await
        };
        Ok(self.client.unary(request, send).await?.entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_credential_needs_a_variable_a_secret_key_and_a_host() {
        let parsed =
            credential("T=secret/git:token@a.test:8443,b.test,method=get,path=/@x").unwrap();
        assert_eq!(parsed.hosts, ["a.test:8443", "b.test"]);
        assert_eq!(parsed.methods, ["GET"]);
        assert_eq!(parsed.paths, ["/@x"]);
        for text in
            ["T=sk-1@a", "=secret/s:k@a", "T=secret/s@a", "T=secret/s:k@", "T=secret/s:k@a,b=c"]
        {
            assert_eq!(credential(text), Err(InvalidCredential), "{text}");
        }
    }
}
