//! E2B's webhooks. Each is a LifecycleWebhook that is named by its id, and owns its Secret.

use axum::body::Body;
use boss_client::{DeleteOptions, Error as ApiError};
use boss_compat::pods;
use boss_proto::{
    ids::Uid,
    kind::Kind,
    lifecycle::{Format, SECRET_KEY, SECRET_TYPE},
    v1::{self, LifecycleWebhook},
};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Problem, Reply, RestRequest, events, secrets};
use crate::compat::body;

/// The annotation with the name that the user has chosen.
const NAME_ANNOTATION: &str = "e2b.boss.dev/name";
const TEXT_BYTES_MAX: usize = 1_024;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Configuration {
    name: Option<String>,
    url: Option<String>,
    events: Option<Vec<String>>,
    enabled: Option<bool>,
    signature_secret: Option<String>,
}

impl Configuration {
    /// Sets the fields that are present, and returns the secret.
    fn apply(self, webhook: &mut LifecycleWebhook) -> Result<Option<String>, Problem> {
        for (field, text) in [("name", &self.name), ("signatureSecret", &self.signature_secret)] {
            if text.as_ref().is_some_and(|text| !(1..=TEXT_BYTES_MAX).contains(&text.len())) {
                return Err(Problem::invalid(format!(
                    "{field}: must have 1 to {TEXT_BYTES_MAX} bytes"
                )));
            }
        }
        let annotations = &mut webhook.metadata.get_or_insert_default().annotations;
        annotations.extend(self.name.map(|name| (NAME_ANNOTATION.to_owned(), name)));
        let spec = webhook.spec.get_or_insert_default();
        if let Some(types) = self.events {
            events::check_types("events", &types)?;
            spec.types = types;
        }
        if let Some(url) = self.url {
            spec.url = url;
        }
        spec.disabled = self.enabled.map_or(spec.disabled, |enabled| !enabled);
        Ok(self.signature_secret)
    }
}

fn api(call: &RestRequest) -> boss_client::Api<LifecycleWebhook> {
    call.caller.client.api(&*call.caller.namespace)
}

fn is_e2b(webhook: &LifecycleWebhook) -> bool {
    webhook.spec.as_ref().is_some_and(|spec| spec.format == Format::E2b.as_str())
}

fn detail(webhook: LifecycleWebhook) -> Value {
    let metadata = webhook.metadata.unwrap_or_default();
    let spec = webhook.spec.unwrap_or_default();
    json!({
        "id": metadata.name,
        "teamId": metadata.namespace,
        "name": metadata.annotations.get(NAME_ANNOTATION).unwrap_or(&metadata.name),
        "createdAt": metadata.creation_timestamp.as_ref().map(pods::rfc3339),
        "url": spec.url,
        "enabled": !spec.disabled,
        "events": spec.types,
    })
}

async fn find(call: &RestRequest, id: &str) -> Result<LifecycleWebhook, Problem> {
    let not_found = || Problem::not_found(format!("webhook {id:?} was not found"));
    boss_proto::labels::check_name(id).map_err(|_| not_found())?;
    match api(call).get(id).await {
        Err(ApiError::NotFound(_)) => Err(not_found()),
        webhook => Some(webhook?).filter(is_e2b).ok_or_else(not_found),
    }
}

/// Writes the Secret without reading it, which the role `edit` does not allow.
async fn store_secret(
    call: &RestRequest,
    webhook: &LifecycleWebhook,
    value: String,
) -> Result<(), ApiError> {
    let v1::ObjectMeta { name, namespace, uid, .. } = webhook.metadata.clone().unwrap_or_default();
    let kind = Kind::LifecycleWebhook.to_string();
    let owner_references = vec![v1::OwnerReference { kind, name, uid, ..Default::default() }];
    let name = webhook.spec.as_ref().map(|spec| spec.secret_name.clone()).unwrap_or_default();
    let secret = v1::Secret {
        metadata: Some(v1::ObjectMeta { name, namespace, owner_references, ..Default::default() }),
        r#type: SECRET_TYPE.to_owned(),
        data: [(SECRET_KEY.to_owned(), value.into())].into(),
        ..Default::default()
    };
    match secrets::api(call).create(secret.clone()).await {
        Err(ApiError::AlreadyExists(_)) => secrets::api(call).update(secret).await.map(drop),
        created => created.map(drop),
    }
}

pub(super) async fn create(call: &RestRequest, body: Body) -> Reply {
    let configuration: Configuration = body::json(body).await?;
    let Configuration {
        name: Some(_),
        url: Some(_),
        events: Some(_),
        signature_secret: Some(_),
        ..
    } = &configuration
    else {
        return Err(Problem::invalid("name, url, events and signatureSecret are required"));
    };
    let id = Uid::random().to_string();
    let namespace = call.caller.namespace.clone();
    let mut webhook = LifecycleWebhook {
        metadata: Some(v1::ObjectMeta { name: id.clone(), namespace, ..Default::default() }),
        spec: Some(v1::LifecycleWebhookSpec {
            format: Format::E2b.to_string(),
            secret_name: format!("webhook-{id}"),
            ..Default::default()
        }),
        ..Default::default()
    };
    let secret = configuration.apply(&mut webhook)?.unwrap_or_default();
    let webhook = api(call).create(webhook).await?;
    if let Err(error) = store_secret(call, &webhook, secret).await {
        api(call).delete(&id, &DeleteOptions::default()).await?;
        return Err(error.into());
    }
    Ok(body::reply(StatusCode::CREATED, &detail(webhook)))
}

pub(super) async fn list(call: &RestRequest) -> Reply {
    let webhooks = api(call).list().await?.items.into_iter().filter(is_e2b);
    Ok(body::reply(StatusCode::OK, &webhooks.map(detail).collect::<Vec<_>>()))
}

pub(super) async fn get(call: &RestRequest, id: &str) -> Reply {
    Ok(body::reply(StatusCode::OK, &detail(find(call, id).await?)))
}

pub(super) async fn update(call: &RestRequest, id: &str, body: Body) -> Reply {
    let configuration: Configuration = body::json(body).await?;
    let mut webhook = find(call, id).await?;
    let secret = configuration.apply(&mut webhook)?;
    // The status changes with every delivery, which is no conflict.
    webhook.metadata.get_or_insert_default().resource_version = 0;
    let webhook = api(call).update(webhook).await?;
    if let Some(secret) = secret {
        store_secret(call, &webhook, secret).await?;
    }
    Ok(body::reply(StatusCode::OK, &detail(webhook)))
}

pub(super) async fn delete(call: &RestRequest, id: &str) -> Reply {
    find(call, id).await?;
    api(call).delete(id, &DeleteOptions::default()).await?;
    Ok(body::empty(StatusCode::OK))
}
