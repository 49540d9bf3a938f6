//! POST, PUT and PATCH. The leader applies PUT and PATCH, because they depend on the stored object.

use axum::body::Body;
use boss_client::{Error, Subresource as Part, WriteOptions};
use boss_kubernetes::{ImportError, Imported, default_service_account, export_scale, import};
use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    references::DEFAULT_SERVICE_ACCOUNT,
    v1::{
        FieldValidation, KubernetesPatch, Namespace, Object, ObjectMeta, ServiceAccount,
        kubernetes_patch::Type,
    },
};
use bytes::Bytes;
use http::{Response, StatusCode};
use serde_json::Value;

use super::{
    body, custom,
    options::Options,
    representation::Representation,
    request::ApiRequest,
    response,
    route::{Subresource, Target},
    secret_values::{self, SecretWrite},
    status::Status,
};

/// The prefix of the error about unknown fields.
const STRICT_ERROR: &str = "strict decoding error";

const PATCH_TYPES: [(&str, Type); 4] = [
    ("application/json-patch+json", Type::Json),
    ("application/merge-patch+json", Type::Merge),
    ("application/strategic-merge-patch+json", Type::Strategic),
    ("application/apply-patch+yaml", Type::Apply),
];

pub(super) async fn create(
    call: &mut ApiRequest,
    target: &Target,
) -> Result<Response<Body>, Status> {
    let representation = Representation::negotiate(call, target.form)?;
    let options = Options::parse(call, "CreateOptions")?;
    let (mut object, key) = decode(call, target, options.field_validation)?;
    default_service_account(None, &mut object);
    let secret = (key.kind == Kind::Secret).then(|| object.clone());
    let created = call.client.create_with(object, &options.write).await;
    let mut created = created.map_err(|error| Status::for_object(&error, &key))?;
    secret_values::restore(&mut created, secret);
    custom::convert_response(call, target, &mut created).await?;
    // Clear the resource version after a dry run, because a real write will be assigned that
    // version.
    if let Some(metadata) = created.metadata_mut().filter(|_| options.write.dry_run) {
        metadata.resource_version = 0;
    }
    add_default_account(call, &created, &options.write).await;
    Ok(response::json(StatusCode::CREATED, &response_body(call, target, representation, &created)))
}

/// Creates the `default` service account of a new namespace, if the caller may. Otherwise a
/// controller creates it for the first pod.
async fn add_default_account(call: &ApiRequest, created: &Object, options: &WriteOptions) {
    let Some(namespace) =
        Namespace::from_object(created).and_then(Resource::metadata).filter(|_| !options.dry_run)
    else {
        return;
    };
    let metadata = ObjectMeta {
        name: DEFAULT_SERVICE_ACCOUNT.to_owned(),
        namespace: namespace.name.clone(),
        ..ObjectMeta::default()
    };
    let account = ServiceAccount { metadata: Some(metadata), ..ServiceAccount::default() };
    if let Err(error) = call.client.create(account.into_object()).await {
        tracing::debug!(%error, namespace = namespace.name, "failed to create the default service account");
    }
}

/// Decodes the object of a POST, and places it in the namespace of the path.
fn decode(
    call: &mut ApiRequest,
    target: &Target,
    validation: FieldValidation,
) -> Result<(Object, Key), Status> {
    let value = body::value(call)?;
    let name = value["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    let key = Key { name, ..target.key.clone() };
    let imported = match &call.custom {
        Some(form) => form.import(value),
        None => import(value, target.form),
    };
    let Imported { mut object, unknown, warnings } =
        imported.map_err(|error| import_error(&error, call, target, &key.name))?;
    let unknown: Vec<_> = unknown.iter().map(|path| format!("unknown field {path:?}")).collect();
    match validation {
        FieldValidation::Strict if !unknown.is_empty() => {
            return Err(decode_error(
                call,
                target,
                &format!("{STRICT_ERROR}: {}", unknown.join(", ")),
            ));
        }
        FieldValidation::Warn => call.warnings.extend(unknown),
        FieldValidation::Strict | FieldValidation::Ignore => {}
    }
    call.warnings.extend(warnings);
    if let Some(metadata) = object.metadata_mut() {
        if key.kind.is_namespaced()
            && !metadata.namespace.is_empty()
            && metadata.namespace != key.namespace
        {
            return Err(Status::bad_request(
                "the namespace of the provided object does not match the namespace sent on the request",
            ));
        }
        metadata.namespace.clone_from(&key.namespace);
    }
    Ok((object, key))
}

fn import_error(error: &ImportError, call: &ApiRequest, target: &Target, name: &str) -> Status {
    match error {
        ImportError::Malformed(problem) => decode_error(call, target, problem),
        ImportError::Refused(fields) => {
            let causes: Vec<_> =
                fields.iter().map(|field| (&*field.path, &*field.problem)).collect();
            Status::invalid(target.form.group(), target.key.kind.as_str(), name, &causes)
        }
        ImportError::TooLarge { .. } => Status::too_large(error),
    }
}

fn decode_error(call: &ApiRequest, target: &Target, problem: &str) -> Status {
    let (kind, version) = match &call.custom {
        Some(form) => (form.definition().names.kind.as_str(), form.version().name.as_str()),
        None => (target.key.kind.as_str(), target.form.version()),
    };
    Status::bad_request(format!(
        "{kind} in version {version:?} cannot be handled as a {kind}: {problem}"
    ))
}

pub(super) async fn replace(
    call: &mut ApiRequest,
    target: &Target,
) -> Result<Response<Body>, Status> {
    let options = Options::parse(call, "UpdateOptions")?.or_user_agent(call);
    let change = Change { r#type: Type::Replace, body: body::json(call)?, force: false, options };
    match change.send(call, target, StatusCode::OK).await {
        Err(status) if status.code == StatusCode::NOT_FOUND && creates_on_update(call, target) => {
            create(call, target).await
        }
        result => result,
    }
}

/// Whether Kubernetes creates the missing object of this PUT.
fn creates_on_update(call: &ApiRequest, target: &Target) -> bool {
    use Kind::{
        ClusterRole, ClusterRoleBinding, Endpoints, Event, Lease, LimitRange, Role, RoleBinding,
        Service,
    };
    matches!(
        target.key.kind,
        ClusterRole
            | ClusterRoleBinding
            | Endpoints
            | Event
            | Lease
            | LimitRange
            | Role
            | RoleBinding
            | Service
    ) && target.form.is_kubernetes()
        && target.subresource.is_none()
        && body::value(call).is_ok_and(|body| {
            body["metadata"]["name"] == target.key.name
                && body["metadata"]["uid"].as_str().is_none_or(str::is_empty)
        })
}

pub(super) async fn patch(call: &ApiRequest, target: &Target) -> Result<Response<Body>, Status> {
    let r#type = patch_type(call, target.key.kind)?;
    let options = Options::parse(call, "PatchOptions")?;
    let invalid = |field, problem| Err(Status::invalid_option("PatchOptions", field, problem));
    if r#type != Type::Apply {
        if call.params.get("force").is_some() {
            return invalid("force", "Forbidden: may not be specified for non-apply patch");
        }
        let change = Change {
            r#type,
            body: call.body.clone(),
            force: false,
            options: options.or_user_agent(call),
        };
        return change.send(call, target, StatusCode::OK).await;
    }
    if options.write.field_manager.is_empty() {
        return invalid("fieldManager", "Required value: is required for apply patch");
    }
    let body = body::yaml(&call.body)?.to_string().into();
    let is_new = matches!(call.client.get(&target.key).await, Err(Error::NotFound(_)));
    let code = if is_new { StatusCode::CREATED } else { StatusCode::OK };
    let change = Change { r#type, body, force: call.params.flag("force"), options };
    change.send(call, target, code).await.map_err(|status| {
        // An apply creates a missing object, unless it names a uid.
        if target.subresource.is_none() && status == Status::missing(&target.key) {
            Status::new(
                StatusCode::CONFLICT,
                "Conflict",
                format!("uid mismatch: {}", status.message),
            )
        } else {
            status
        }
    })
}

/// Returns the type of a patch. As in Kubernetes, custom objects have no strategic merge patch.
fn patch_type(call: &ApiRequest, kind: Kind) -> Result<Type, Status> {
    let has_strategic = !kind.is_custom() || kind == Kind::CRD;
    let types =
        PATCH_TYPES.into_iter().filter(|(_, r#type)| has_strategic || *r#type != Type::Strategic);
    match types.clone().find(|(name, _)| *name == body::media_type(call)) {
        Some((_, r#type)) => Ok(r#type),
        None => Err(body::unsupported(&types.map(|(name, _)| name).collect::<Vec<_>>())),
    }
}

/// A PUT or a PATCH.
struct Change {
    r#type: Type,
    /// The request body, as JSON.
    body: Bytes,
    force: bool,
    options: Options,
}

impl Change {
    async fn send(
        self,
        call: &ApiRequest,
        target: &Target,
        code: StatusCode,
    ) -> Result<Response<Body>, Status> {
        let representation = Representation::negotiate(call, target.form)?;
        let is_patch = self.r#type != Type::Replace;
        let patch = KubernetesPatch {
            r#type: self.r#type.into(),
            api_version: representation.api_version(),
            body: self.body.clone(),
            field_validation: self.options.field_validation.into(),
            force: self.force,
        };
        let part = match target.subresource {
            None => Part::None,
            Some(Subresource::Status) => Part::Status,
            Some(Subresource::Scale) => Part::Scale,
            Some(Subresource::EphemeralContainers) => Part::EphemeralContainers,
            Some(Subresource::Resize) => Part::Resize,
            Some(Subresource::Eviction | Subresource::Token) => {
                return Err(Status::method_not_allowed());
            }
        };
        let dry_run = self.options.write.dry_run;
        // Read before the write, so that this version is never newer than the response.
        let stored =
            if dry_run { call.client.get(&target.key).await.ok().map(Box::new) } else { None };
        let written =
            call.client.patch_kubernetes(&target.key, patch, part, &self.options.write).await;
        let mut written =
            written.map_err(|error| match error.detail().message.find(STRICT_ERROR) {
                // Kubernetes reports an invalid `patch` field here, but a bad request for a whole
                // object.
                Some(start) if is_patch => Status::invalid(
                    target.form.group(),
                    target.key.kind.as_str(),
                    &target.key.name,
                    &[("patch", &error.detail().message[start..])],
                ),
                _ => Status::for_object(&error, &target.key),
            })?;
        custom::convert_response(call, target, &mut written).await?;
        if target.key.kind == Kind::Secret {
            let accepted = SecretWrite {
                r#type: self.r#type,
                body: &self.body,
                form: target.form,
                field_manager: &self.options.write.field_manager,
                is_new: code == StatusCode::CREATED,
            };
            if dry_run {
                accepted.preview(&mut written, stored.as_deref());
            } else {
                accepted.complete(&mut written, call, &target.key).await;
            }
        }
        // As in Kubernetes, a dry run returns the stored resource version. Otherwise `kubectl diff`
        // would show the version as a change.
        if let Some(metadata) = written.metadata_mut().filter(|_| dry_run) {
            let stored = stored.as_ref().and_then(|stored| stored.metadata());
            metadata.resource_version = stored.map_or(0, |stored| stored.resource_version);
        }
        if code == StatusCode::CREATED {
            add_default_account(call, &written, &self.options.write).await;
        }
        Ok(response::json(code, &response_body(call, target, representation, &written)))
    }
}

/// Returns the object, or its Scale, as the body of a response.
pub(super) fn response_body(
    call: &ApiRequest,
    target: &Target,
    representation: Representation,
    object: &Object,
) -> Value {
    let scale = (target.subresource == Some(Subresource::Scale))
        .then(|| match &call.custom {
            Some(form) => form.export_scale(object),
            None => export_scale(object),
        })
        .flatten();
    scale
        .unwrap_or_else(|| representation.single(object, call.api.config.clock.unix_millis(), true))
}
