//! The network of an E2B sandbox. Header values and the proxy's login are in a Secret whose data
//! never changes. The sandboxes that use it own it, so it is deleted with the last of them.

mod options;

use std::collections::BTreeMap;

use axum::body::Body;
use boss_client::{DeleteOptions, Error as ApiError, Sandbox, sandbox::NetworkUpdate};
use boss_proto::v1;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub(super) use self::options::Options;
use super::{
    Problem, Reply, RestRequest,
    sandboxes::{self, RECORD_ANNOTATION},
    secrets,
};
use crate::compat::body;

/// The key with the header rules as the client sent them.
const RULES_KEY: &str = "rules";

/// What a sandbox's record keeps of its network options.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NetworkRecord {
    options: BTreeMap<String, Value>,
    secret: Option<String>,
}

/// Converts the options, and creates their Secret if they need one.
pub(super) async fn prepare(
    call: &RestRequest,
    options: &Options,
    owner: Option<&Sandbox>,
) -> Result<(v1::Network, NetworkRecord), Problem> {
    let converted =
        options.convert(format!("e2b-network-{:016x}", call.api.clock().random_u64()))?;
    for reference in &converted.references {
        let selector = secrets::selector(reference);
        let secret = secrets::read(call, &selector.name).await?;
        if !secret.is_some_and(|secret| secret.data.contains_key(&selector.key)) {
            return Err(format!("network.rules: secret {reference:?} was not found").into());
        }
    }
    let mut record = NetworkRecord { options: options.detail(), secret: None };
    if !converted.values.is_empty() {
        let metadata = v1::ObjectMeta {
            name: converted.secret.clone(),
            namespace: call.caller.namespace.clone(),
            owner_references: owner.and_then(owner_reference).into_iter().collect(),
            ..Default::default()
        };
        let secret = v1::Secret {
            metadata: Some(metadata),
            string_data: converted.values,
            ..Default::default()
        };
        secrets::api(call).create(secret).await?;
        record.secret = Some(converted.secret);
    }
    Ok((converted.network, record))
}

fn owner_reference(sandbox: &Sandbox) -> Option<v1::OwnerReference> {
    let v1::ObjectMeta { name, uid, .. } = sandbox.origin()?.metadata.clone()?;
    Some(v1::OwnerReference { kind: "Pod".to_owned(), name, uid, ..Default::default() })
}

impl NetworkRecord {
    /// Adds and removes owners of the Secret, and deletes it if none is left.
    pub(super) async fn change_owners(
        &self,
        call: &RestRequest,
        added: &[Sandbox],
        removed: Option<&str>,
    ) -> Result<(), Problem> {
        let Some(name) = &self.secret else { return Ok(()) };
        let api = secrets::api(call);
        while let Some(mut secret) = secrets::read(call, name).await? {
            let owners = &mut secret.metadata.get_or_insert_default().owner_references;
            owners.retain(|owner| Some(owner.name.as_str()) != removed);
            owners.extend(added.iter().filter_map(owner_reference));
            let result = if owners.is_empty() {
                api.delete(name, &DeleteOptions::default()).await.map(drop)
            } else {
                api.update(secret).await.map(drop)
            };
            if !matches!(result, Err(ApiError::Conflict { .. })) {
                return result.map_err(Problem::from);
            }
        }
        Ok(())
    }

    /// The options for `get_info`. Only a caller who may read the Secret gets the header rules.
    pub(super) async fn detail(&self, call: &RestRequest) -> Value {
        let mut detail = json!(self.options);
        if let Some(name) = &self.secret
            && let Ok(Some(secret)) = secrets::read(call, name).await
            && let Some(rules) = secret.data.get(RULES_KEY)
        {
            detail["rules"] = serde_json::from_slice(rules).unwrap_or_default();
        }
        detail
    }
}

/// Replaces all egress options of a sandbox.
pub(super) async fn update(call: &RestRequest, id: &str, body: Body) -> Reply {
    let options: Options = body::json(body).await?;
    if options.allow_public_traffic.is_some() || options.mask_request_host.is_some() {
        return Err(Problem::invalid("allowPublicTraffic and maskRequestHost: cannot change"));
    }
    let mut found = sandboxes::find(call, id).await?;
    let (mut network, record) = prepare(call, &options, Some(&found.sandbox)).await?;
    // A running pod cannot get new hosts, so keep those of removed rules for a later update.
    for old in found.pod.spec.iter().flat_map(boss_proto::credentials::of) {
        if network.credentials.iter().all(|new| new.hosts != old.hosts) {
            network
                .credentials
                .push(v1::PodCredential { hosts: old.hosts.clone(), ..Default::default() });
        }
    }
    let previous = std::mem::replace(&mut found.record.network, record);
    let update = NetworkUpdate {
        egress: Some(network.egress),
        deny: Some(network.deny),
        credentials: Some(network.credentials),
        proxy: Some(network.proxy),
        annotations: [(RECORD_ANNOTATION.to_owned(), json!(found.record).to_string())].into(),
    };
    if let Err(error) = found.sandbox.update_network(update).await {
        // After any other error, the pod may refer to the new Secret.
        if matches!(error.api(), Some(ApiError::Invalid { .. } | ApiError::Forbidden(_))) {
            found.record.network.change_owners(call, &[], Some(id)).await?;
        }
        return Err(error.into());
    }
    previous.change_owners(call, &[], Some(id)).await?;
    Ok(body::empty(StatusCode::NO_CONTENT))
}
