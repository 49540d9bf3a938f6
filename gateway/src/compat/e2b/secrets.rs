//! E2B's secrets. Each is a Secret with one key, named by a hash of its E2B name.

use std::collections::BTreeMap;

use axum::body::Body;
use boss_client::{DeleteOptions, Error as ApiError};
use boss_compat::pods::{self, API_LABEL};
use boss_proto::{ids::Uid, lifetime, v1};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{API, Problem, Reply, RestRequest, query, sandboxes};
use crate::compat::body;

/// The annotation with a [`Record`].
const RECORD_ANNOTATION: &str = "e2b.boss.dev/secret";
const ID_PREFIX: &str = "sec_";
const OBJECT_PREFIX: &str = "e2b-";
/// The key of the value. With a randomized placeholder the key is random, so the name does not lead
/// to it.
const KEY: &str = "value";
const RANDOMIZED_PREFIX: &str = "v2.";
const NAME_BYTES_MAX: usize = 128;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    name: String,
    version: u64,
    metadata: BTreeMap<String, String>,
    created_ms: u64,
    updated_ms: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct CreateRequest {
    name: String,
    value: String,
    metadata: Option<BTreeMap<String, String>>,
    randomized_placeholder: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UpdateRequest {
    value: String,
    metadata: Option<BTreeMap<String, String>>,
}

struct E2bSecret {
    object: v1::Secret,
    key: String,
    record: Record,
}

impl E2bSecret {
    fn from_object(object: v1::Secret) -> Option<Self> {
        let record = object.metadata.as_ref()?.annotations.get(RECORD_ANNOTATION)?;
        let record = serde_json::from_str(record).ok()?;
        let key = object.data.keys().next()?.clone();
        Some(Self { object, key, record })
    }

    /// Returns the object with the current record and this value.
    fn with_value(&self, value: &str) -> v1::Secret {
        let mut object = self.object.clone();
        object.data.insert(self.key.clone(), value.to_owned().into());
        let record = serde_json::to_string(&self.record).expect("the record is serializable");
        object
            .metadata
            .get_or_insert_default()
            .annotations
            .insert(RECORD_ANNOTATION.to_owned(), record);
        object
    }

    fn detail(&self, with_placeholder: bool) -> Value {
        let Self { key, record, .. } = self;
        let id = pods::derived_name(ID_PREFIX, &record.name);
        let is_randomized = key != KEY;
        let mut detail = json!({
            "secretID": id,
            "name": record.name,
            "currentVersion": record.version,
            "metadata": record.metadata,
            "createdAt": pods::rfc3339(&lifetime::timestamp(record.created_ms)),
            "updatedAt": pods::rfc3339(&lifetime::timestamp(record.updated_ms)),
            "randomizedPlaceholder": is_randomized,
        });
        if with_placeholder {
            let reference = if is_randomized {
                format!("{RANDOMIZED_PREFIX}{id}.{key}")
            } else {
                record.name.clone()
            };
            detail["placeholder"] = format!("${{e2b.secrets.{reference}}}").into();
        }
        detail
    }
}

/// Returns the name of the Secret for an E2B name or id.
fn object_name(name_or_id: &str) -> String {
    let is_hash =
        |hash: &&str| hash.len() == 20 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    let lower = name_or_id.to_ascii_lowercase();
    match lower.strip_prefix(ID_PREFIX).filter(is_hash) {
        Some(hash) => format!("{OBJECT_PREFIX}{hash}"),
        None => pods::derived_name(OBJECT_PREFIX, &lower),
    }
}

/// Returns the key that the placeholder `${e2b.secrets.REFERENCE}` stands for.
pub(super) fn selector(reference: &str) -> v1::SecretKeySelector {
    let randomized =
        reference.strip_prefix(RANDOMIZED_PREFIX).and_then(|rest| rest.split_once('.'));
    let (name, key) = randomized.unwrap_or((reference, KEY));
    v1::SecretKeySelector { name: object_name(name), key: key.to_owned() }
}

pub(super) fn api(call: &RestRequest) -> boss_client::Api<v1::Secret> {
    call.caller.client.api::<v1::Secret>(&*call.caller.namespace)
}

/// Reads a Secret; `None` if it does not exist.
pub(super) async fn read(call: &RestRequest, name: &str) -> Result<Option<v1::Secret>, Problem> {
    match api(call).get(name).await {
        Err(ApiError::NotFound(_)) => Ok(None),
        object => Ok(Some(object?)),
    }
}

async fn find(call: &RestRequest, id: &str) -> Result<E2bSecret, Problem> {
    let found = read(call, &object_name(id)).await?.and_then(E2bSecret::from_object);
    found.ok_or_else(|| Problem::not_found(format!("secret {id:?} was not found")))
}

pub(super) async fn create(call: &RestRequest, body: Body) -> Reply {
    let request: CreateRequest = body::json(body).await?;
    let name = request.name.to_ascii_lowercase();
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if !is_valid || name.starts_with(ID_PREFIX) {
        return Err(Problem::invalid(format!(
            "name: must be 1 to {NAME_BYTES_MAX} letters, digits, - or _, and not start with {ID_PREFIX}"
        )));
    }
    let labels = [(API_LABEL.to_owned(), API.to_owned())].into();
    let namespace = call.caller.namespace.clone();
    let metadata =
        v1::ObjectMeta { name: object_name(&name), namespace, labels, ..Default::default() };
    let is_randomized = request.randomized_placeholder == Some(true);
    let now = call.api.clock().unix_millis();
    let secret = E2bSecret {
        object: v1::Secret { metadata: Some(metadata), ..Default::default() },
        key: if is_randomized { Uid::random().to_string() } else { KEY.to_owned() },
        record: Record {
            name,
            version: 1,
            metadata: request.metadata.unwrap_or_default(),
            created_ms: now,
            updated_ms: now,
        },
    };
    api(call).create(secret.with_value(&request.value)).await?;
    Ok(body::reply(StatusCode::CREATED, &secret.detail(true)))
}

pub(super) async fn get(call: &RestRequest, id: &str) -> Reply {
    let with_placeholder =
        query(&call.parts).get("includePlaceholder").is_none_or(|value| value != "false");
    Ok(body::reply(StatusCode::OK, &find(call, id).await?.detail(with_placeholder)))
}

pub(super) async fn list(call: &RestRequest) -> Reply {
    let api = api(call);
    let listed = api.list_by(&api.query().labels(format!("{API_LABEL}={API}"))).await?;
    let secrets = listed.items.into_iter().filter_map(E2bSecret::from_object);
    let items = secrets
        .map(|secret| (secret.record.created_ms, secret.record.name.clone(), secret.detail(true)));
    sandboxes::page(&query(&call.parts), items)
}

pub(super) async fn update(call: &RestRequest, id: &str, body: Body) -> Reply {
    let request: UpdateRequest = body::json(body).await?;
    let mut secret = find(call, id).await?;
    secret.record.version = secret.record.version.saturating_add(1);
    secret.record.updated_ms = call.api.clock().unix_millis();
    if let Some(metadata) = request.metadata {
        secret.record.metadata = metadata;
    }
    api(call).update(secret.with_value(&request.value)).await?;
    Ok(body::reply(StatusCode::OK, &secret.detail(false)))
}

pub(super) async fn delete(call: &RestRequest, id: &str) -> Reply {
    find(call, id).await?;
    api(call).delete(&object_name(id), &DeleteOptions::default()).await?;
    Ok(body::empty(StatusCode::NO_CONTENT))
}
