//! Access to a sandbox without a cluster credential: sandbox tokens, signed links and public ports.

use std::time::Duration;

use boss_proto::{annotations, ids::Uid, v1};
use serde_json::json;

use super::{Error, Sandbox};
use crate::{
    PatchOptions, WriteOptions,
    proxy::{self, Address, Link, PublicPorts},
};

impl Sandbox {
    /// Creates a token that allows only this pod's commands, files and ports. It survives a stop or
    /// a suspension, and becomes invalid when the pod is deleted, when this caller loses the
    /// permissions, or after `lifetime`, which is at most 31 days.
    pub async fn token(&self, lifetime: Duration) -> Result<v1::CreateSandboxTokenResponse, Error> {
        let request = proxy::token_request(&self.key, self.uid.as_ref(), 0, lifetime);
        Ok(self.client.create_sandbox_token(request).await?)
    }

    /// Creates a signed link to a port of the pod. It expires as a [token](Sandbox::token) does.
    pub async fn url(&self, port: u16, lifetime: Duration) -> Result<Link, Error> {
        let address = Address { key: self.key.clone(), port };
        Ok(self.client.link(address, self.uid.as_ref(), lifetime).await?)
    }

    /// Makes exactly these ports reachable through the proxy without a credential.
    pub async fn set_public_ports(&self, ports: &PublicPorts) -> Result<(), Error> {
        let value = Some(ports.to_string()).filter(|ports| !ports.is_empty());
        let patch = &json!({ "metadata": { "annotations": { annotations::PUBLIC_PORTS: value } } });
        let write = |uid: Option<Uid>| async move {
            let uid = uid.map(|uid| uid.to_string());
            let options = PatchOptions {
                preconditions: Some(v1::Preconditions { resource_version: None, uid }),
                write: WriteOptions { dry_run: false, field_manager: self.field_manager.clone() },
                ..PatchOptions::default()
            };
            self.client.patch(&self.key, patch, &options).await.map(drop)
        };
        self.write_to_pod(write).await
    }
}
