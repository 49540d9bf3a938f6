//! Validates requests, and converts them to pods. Pure. Errors name the invalid field.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use boss_compat::{
    Settings,
    fastpath::{self, AGENT_POOL, Description},
    pods,
};
use boss_proto::{
    labels,
    lifetime::{self, EXPIRY_SECONDS_MAX, ExpiryAction, RECOVERY_SECONDS_MAX, RecoveryPolicy},
    v1,
};
use prost::Message;

use super::messages::{CreateRequest, UpdateRequest};
use crate::compat::fastpath::{messages::Update, pod};

/// The prefix of the labels that hold a sandbox's metadata, as in fast-sandbox.
pub(super) const METADATA_PREFIX: &str = "metadata.sandbox.fast.io/";
/// The annotation with the digest of the request that created the sandbox.
pub(super) const REQUEST_HASH: &str = "boss.dev/fastpath-request";

impl CreateRequest {
    /// Returns a digest of all fields. Maps are sorted, so the encoding is deterministic.
    pub(super) fn digest(&self) -> String {
        pods::derived_name("", &STANDARD.encode(self.encode_to_vec()))
    }

    /// Builds the sandbox's pod, without the settings of its pool.
    pub(super) fn pod(&self, settings: &Settings, now_ms: u64) -> Result<v1::Pod, String> {
        labels::check_name(&self.request_id).map_err(|error| format!("request_id {error}"))?;
        check_name("pool_ref", &self.pool_ref)?;
        let description = Description {
            name: self.request_id.clone(),
            namespace: self.namespace.clone(),
            image: self.image.clone(),
            command: self.command.clone(),
            args: self.args.clone(),
            env: self.envs.clone(),
            working_dir: self.working_dir.clone(),
            ports: Vec::new(),
            pool: self.pool_ref.clone(),
        };
        let mut pod = description.pod(settings)?;
        let metadata = pod.metadata.get_or_insert_default();
        metadata.labels.extend(metadata_labels(&self.metadata)?);
        metadata.annotations.insert(REQUEST_HASH.to_owned(), self.digest());
        let policy = match self.failure_policy {
            0 => RecoveryPolicy::Manual,
            1 => RecoveryPolicy::Recreate,
            _ => return Err("failure_policy must be MANUAL or AUTO_RECREATE".to_owned()),
        };
        let after_seconds = recovery_timeout(self.recovery_timeout_seconds)?;
        let spec = pod.spec.get_or_insert_default();
        spec.expiry = expiry(self.expires_at_unix_seconds, now_ms)?;
        spec.recovery =
            Some(v1::Recovery { policy: policy.to_string(), after_seconds, ..Default::default() });
        Ok(pod)
    }
}

impl UpdateRequest {
    /// Checks the limits that v1 does not have.
    pub(super) fn check(&self, now_ms: u64) -> Result<(), String> {
        match self.update {
            Some(Update::ExpireTimeSeconds(seconds)) => expiry(seconds, now_ms).map(drop),
            Some(Update::RecoveryTimeoutSeconds(seconds)) => recovery_timeout(seconds).map(drop),
            _ => Ok(()),
        }
    }

    /// Returns the labels of a merge patch, in which `None` removes a label.
    pub(super) fn label_changes(&self) -> Result<BTreeMap<String, Option<String>>, String> {
        let upserts = metadata_labels(&self.metadata_upsert)?.into_iter();
        let mut changes: BTreeMap<_, _> = upserts.map(|(key, value)| (key, Some(value))).collect();
        for key in &self.metadata_delete_keys {
            changes.insert(metadata_label(key)?, None);
        }
        Ok(changes)
    }
}

/// Rebuilds the pod from the pool's template, with the pod's program in the first container.
/// Returns whether the pool's warm pods already run that program.
pub(super) fn apply_pool(pod: &mut v1::Pod, pool: &v1::SandboxPool) -> bool {
    // The template of a pool that `bossctl apply` has converted only selects nodes.
    if pool.metadata.as_ref().is_some_and(|metadata| {
        metadata.annotations.contains_key(AGENT_POOL) && metadata.owner_references.is_empty()
    }) {
        pod::restrict_to_pool_nodes(pod, pool);
        return false;
    }
    let template = pool.spec.as_ref().and_then(|spec| spec.template.clone()).unwrap_or_default();
    let mut spec = template.spec.unwrap_or_default();
    let requested = pod.spec.clone().unwrap_or_default();
    let (Some(main), Some(program)) = (spec.containers.first_mut(), requested.containers.first())
    else {
        return false;
    };
    let is_warm = main.image == program.image
        && fastpath::command_line(main) == fastpath::command_line(program)
        && main.working_dir == program.working_dir
        && program.env.iter().all(|variable| main.env.contains(variable));
    if is_warm {
        return true;
    }
    main.image.clone_from(&program.image);
    main.command.clone_from(&program.command);
    main.args.clone_from(&program.args);
    main.working_dir.clone_from(&program.working_dir);
    main.env.retain(|variable| program.env.iter().all(|other| other.name != variable.name));
    main.env.extend_from_slice(&program.env);
    spec.expiry = requested.expiry.or(spec.expiry);
    spec.recovery = requested.recovery;
    pod.spec = Some(spec);
    let v1::ObjectMeta { mut labels, mut annotations, .. } = template.metadata.unwrap_or_default();
    let metadata = pod.metadata.get_or_insert_default();
    labels.append(&mut metadata.labels);
    annotations.append(&mut metadata.annotations);
    metadata.labels = labels;
    metadata.annotations = annotations;
    false
}

pub(super) fn check_name(field: &str, name: &str) -> Result<(), String> {
    labels::check_dns_name(name).map_err(|error| format!("{field} {name:?}: {error}"))
}

pub(super) fn at_most(field: &str, value: i32, max: u32) -> Result<u32, String> {
    let valid = u32::try_from(value).ok().filter(|value| *value <= max);
    valid.ok_or_else(|| format!("{field} is {value}, but must be between 0 and {max}"))
}

/// Converts metadata to labels, which are safe to join into a selector.
pub(super) fn metadata_labels(
    metadata: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, String> {
    let mut converted = BTreeMap::new();
    for (key, value) in metadata {
        labels::check_value(value).map_err(|error| format!("metadata[{key:?}]: {error}"))?;
        converted.insert(metadata_label(key)?, value.clone());
    }
    Ok(converted)
}

fn metadata_label(key: &str) -> Result<String, String> {
    labels::check_name(key).map_err(|error| format!("metadata key {key:?}: {error}"))?;
    Ok(format!("{METADATA_PREFIX}{key}"))
}

fn recovery_timeout(seconds: i32) -> Result<Option<u32>, String> {
    let seconds = at_most("recovery_timeout_seconds", seconds, RECOVERY_SECONDS_MAX)?;
    Ok((seconds > 0).then_some(seconds))
}

fn expiry(unix_seconds: i64, now_ms: u64) -> Result<Option<v1::Expiry>, String> {
    if unix_seconds == 0 {
        return Ok(None);
    }
    let at_ms = u64::try_from(unix_seconds).unwrap_or(0).saturating_mul(1_000);
    if at_ms <= now_ms || (at_ms - now_ms) / 1_000 > u64::from(EXPIRY_SECONDS_MAX) {
        return Err("expires_at_unix_seconds must be 0, or within the next ten years".to_owned());
    }
    let expires_at = Some(lifetime::timestamp(at_ms));
    Ok(Some(v1::Expiry { expires_at, after_seconds: 0, action: ExpiryAction::Stop.to_string() }))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::compat::fastpath::v2::status;

    proptest! {
        #[test]
        fn a_request_is_rejected_or_reported_back_unchanged(
            metadata in prop::collection::btree_map("[a-z,/]{1,3}", "[a-z,=]{0,3}", 0..3),
            expires_at in prop_oneof![-1..9_i64, any::<i64>()],
            failure_policy in 0..3_i32,
        ) {
            let request = CreateRequest {
                request_id: "web".into(),
                image: "alpine".into(),
                pool_ref: "default-pool".into(),
                metadata: metadata.clone(),
                expires_at_unix_seconds: expires_at,
                failure_policy,
                ..CreateRequest::default()
            };
            let mut texts = metadata.keys().chain(metadata.values());
            let is_valid = texts.all(|text| !text.contains([',', '/', '=']))
                && (0..=i64::from(EXPIRY_SECONDS_MAX)).contains(&expires_at)
                && failure_policy < 2;
            let reported = request.pod(&Settings::default(), 0).ok().map(|pod| {
                let info = status::sandbox(&pod);
                (info.metadata, info.expires_at_unix_seconds, info.failure_policy)
            });
            prop_assert_eq!(reported, is_valid.then_some((metadata, expires_at, failure_policy)));
        }
    }
}
