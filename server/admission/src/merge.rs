//! Admits merge patches and server-side applies. Both are merged into the leader's copy of the
//! object and then admitted as an update. If the object changes in the meantime, they are merged
//! again.

use boss_kubernetes::{apply::Managers, last_applied};
use boss_policy::Operation as Verb;
use boss_proto::{
    defaults,
    key::Key,
    limits::FIELD_MANAGER_LEN_MAX,
    manifest::{self, Problem},
    raft::v1::Operation,
    v1::{ApplyRequest, ManagedFields, Object, PatchRequest, object::Body},
};
use boss_raft_state::{Record, rbac::Attributes};
use boss_server_access::error::Refusal;
use pbjson_types::Timestamp;
use prost::Message;
use serde_json::Value;

use super::{
    AdmissionContext, checks, custom::run_step, kubernetes, metadata, phases::PendingOperation,
    secrets, take_object,
};

/// The field manager that owns the fields changed by a write.
pub(super) enum Manager {
    /// A create or an update, under this manager name or, if it is empty, the caller's user name.
    Writer(String),
    /// A patch under this manager name. It claims no fields outside the patch.
    Patcher(String, Value),
    /// The managed fields computed by a server-side apply.
    Applied(Vec<ManagedFields>),
}

impl Manager {
    /// A write under the caller's user name.
    pub(super) const CALLER: Self = Self::Writer(String::new());
}

/// A server-side apply.
pub(super) struct ServerSideApply<'a> {
    /// The manifest, in Boss's form.
    pub(crate) manifest: Value,
    pub(crate) manager: &'a str,
    pub(crate) force: bool,
    /// Whether the manifest was sent in Kubernetes' form and still lacks the defaults of that form.
    pub(crate) is_kubernetes: bool,
    /// The new value of kubectl's last-applied annotation, if the object has one.
    pub(crate) last_applied: Option<String>,
}

impl AdmissionContext<'_> {
    pub(super) fn patch(&self, request: PatchRequest) -> Result<PendingOperation, Refusal> {
        let key = checks::key(request.key.clone())?;
        let verb = kubernetes::required_verb(&request);
        let attributes = Attributes::for_object(verb, &key);
        self.authorize(&match (request.status, request.scale) {
            _ if request.resize => {
                super::resize::check_request(self.view.apply_version(), &key, &request)?;
                attributes.with_subresource(super::resize::SUBRESOURCE)
            }
            _ if request.ephemeral_containers => {
                let attributes = attributes.with_subresource("ephemeralcontainers");
                self.check_ephemeral_request(&key, &request, &attributes)?;
                attributes
            }
            (true, false) => attributes.with_subresource("status"),
            (false, true) => attributes.with_subresource("scale"),
            (false, false) => attributes,
            (true, true) => {
                return Err(Refusal::invalid(
                    "scale",
                    "cannot be set together with status",
                    "set only one of them",
                ));
            }
        })?;
        if self.previously_written_key().is_some() {
            let retry = self.retry_operation(&key, request.status);
            return Ok(Operation {
                scale: request.scale,
                ephemeral_containers: request.ephemeral_containers,
                resize: request.resize,
                patch: verb == "patch",
                ..retry
            }
            .into());
        }
        self.notes.borrow_mut().subresource = match (request.scale, request.ephemeral_containers) {
            (true, _) => "scale",
            (_, true) => "ephemeralcontainers",
            _ if request.resize => super::resize::SUBRESOURCE,
            _ => "",
        };
        let mut pending = match &request.kubernetes {
            _ if key.kind.is_custom() => {
                let stored = self.view.get(&key).map_or(0, |stored| stored.encoded().len());
                run_step(stored + request.encoded_len(), || self.patch_custom(&key, &request))?
            }
            Some(patch) => self.patch_kubernetes(&key, &request, patch)?,
            None => self.merge_patch(&key, &request)?,
        };
        let operation = &mut pending.operation;
        // Preconditions in the patch take precedence over those of the request.
        operation.preconditions = match (request.preconditions, operation.preconditions.take()) {
            (Some(from_request), Some(from_patch)) => Some(boss_proto::v1::Preconditions {
                resource_version: from_patch.resource_version.or(from_request.resource_version),
                uid: from_patch.uid.or(from_request.uid),
            }),
            (from_request, from_patch) => from_patch.or(from_request),
        };
        operation.patch = verb == "patch";
        operation.scale = request.scale;
        operation.ephemeral_containers = request.ephemeral_containers;
        operation.resize = request.resize;
        Ok(pending)
    }

    fn merge_patch(&self, key: &Key, request: &PatchRequest) -> Result<PendingOperation, Refusal> {
        let patch = parse(&request.merge_patch, "mergePatch")?;
        check_patch(&patch, request.status)?;
        if request.scale {
            check_scale(key, &patch)?;
        }
        let stored = self.stored(key)?.ok_or_else(|| Refusal::NotFound { key: key.clone() })?;
        let mut live = mergeable_value(&stored.object);
        secrets::remove_overwritten(&mut live, &patch);
        let patched = manifest::merge_patch(live, &patch);
        let mut object = to_object(patched)?;
        defaults::forget_older_fields(&stored.object, &mut object, &patch);
        if object.key().as_ref() != Some(key) {
            return Err(Refusal::invalid(
                "metadata.name",
                "cannot be patched, nor can namespace and kind",
                "",
            ));
        }
        if request.resize {
            return self.resize(&stored, &stored.object, object, request);
        }
        if request.ephemeral_containers {
            return self.update_ephemeral_containers(&stored, object, request);
        }
        if request.status {
            return Ok(self.admit_status_update(object, key)?.into());
        }
        let manager = Manager::Patcher(request.field_manager.clone(), patch);
        self.mutate_object(Verb::Update, key.clone(), object, manager)
    }

    pub(super) fn apply(&self, request: ApplyRequest) -> Result<PendingOperation, Refusal> {
        check_manager(&request.field_manager, true)?;
        let mut manifest = parse(&request.manifest, "manifest")?;
        if manifest.as_object().is_some_and(boss_proto::custom::has_custom_version) {
            return self.apply_custom(request, &manifest);
        }
        if let Some(Value::Object(metadata)) = manifest.get_mut("metadata")
            && !request.preserved_fields.is_empty()
        {
            let preserved = request.preserved_fields.into_iter().collect();
            metadata.insert("preservedFields".to_owned(), preserved);
        }
        let manager = &*request.field_manager;
        let force = request.force;
        self.apply_manifest(ServerSideApply {
            manifest,
            manager,
            force,
            is_kubernetes: false,
            last_applied: None,
        })
    }

    pub(super) fn apply_manifest(
        &self,
        request: ServerSideApply<'_>,
    ) -> Result<PendingOperation, Refusal> {
        let submitted = request.manifest;
        let (mut object, key) = take_object(Some(to_object(submitted.clone())?))?;
        self.authorize(&Attributes::for_object("patch", &key))?;
        if self.view.get(&key).is_none() {
            self.authorize(&Attributes::for_object("create", &key))?;
        }
        if self.previously_written_key().is_some() {
            return Ok(self.retry_operation(&key, false).into());
        }
        let stored = self.stored(&key)?;
        let stored = stored.as_ref();
        let (version, uid) = object.metadata().map_or((0, String::new()), |metadata| {
            (metadata.resource_version, metadata.uid.clone())
        });
        // Controllers send the uid so that they do not recreate a deleted object.
        if request.is_kubernetes && stored.is_none() && !uid.is_empty() {
            return Err(Refusal::NotFound { key });
        }
        // The marker of a Kubernetes manifest applies only to this request, so remove it before a
        // field manager can own it.
        let is_from_kubernetes = defaults::kubernetes::take_mark(&mut object);
        self.drop_preserved_if_unsupported(&mut object);
        self.warn_about_alias(&object);
        defaults::normalize(&mut object);
        fill_claim_templates(&mut object);
        let desired_value = desired_value(&submitted, &object);
        let mut managers =
            Managers::read(stored.map_or(&[], |stored| &stored.metadata().managed_fields));
        let live = stored.map_or_else(
            || mergeable_value(&metadata::empty(&key)),
            |stored| mergeable_value(&stored.object),
        );
        let now = self.now();
        let mut owners = None;
        if let Some(redacted) = self.redacted(&key, &live, None) {
            let mut redacted_managers = managers.clone();
            let applied = redacted_managers.apply(
                request.manager,
                &redacted,
                &desired_value,
                request.force,
                now,
            );
            applied.map_err(Refusal::FieldConflicts)?;
            owners = Some(redacted_managers);
        }
        let merged = managers
            .apply(request.manager, &live, &desired_value, request.force, now)
            .map_err(Refusal::FieldConflicts)?;
        let owners = owners.unwrap_or(managers).write();
        let mut object = to_object(merged)?;
        if let Some(text) = request.last_applied {
            last_applied::update(&mut object, text);
        }
        if is_from_kubernetes {
            defaults::kubernetes::mark(&mut object);
        }
        if request.is_kubernetes {
            boss_kubernetes::fill_applied(stored.map(|stored| &*stored.object), &mut object);
        }
        let Some(stored) = stored else {
            return self.mutate_object(Verb::Create, key, object, Manager::Applied(owners));
        };
        defaults::forget_older_fields(&stored.object, &mut object, &desired_value);
        if request.is_kubernetes {
            self.reuse_revision(stored, &mut object);
        }
        // An apply that removes finalizers is allowed, because it helps the deletion to finish.
        if stored.is_terminating() && finalizers(&object) == finalizers(&stored.object) {
            return Err(Refusal::BeingDeleted { key });
        }
        if let Some(metadata) = object.metadata_mut() {
            metadata.resource_version = version;
            metadata.uid = uid;
        }
        let mut pending =
            self.mutate_object(Verb::Update, key, object, Manager::Applied(owners))?;
        pending.operation.patch = true;
        Ok(pending)
    }

    /// Records the managed fields of an object that is created or updated.
    pub(super) fn set_managed_fields(
        &self,
        stored: Option<&Record>,
        object: &mut Object,
        manager: &Manager,
    ) -> Result<(), Refusal> {
        if object.custom().is_some() {
            return run_step(object.encoded_len(), || {
                self.finalize_custom(stored, object, manager, "")
            });
        }
        let managed = match manager {
            Manager::Applied(managed) => Some(managed.clone()),
            Manager::Writer(name) => self.managed_fields_after(stored, object, name, None)?,
            Manager::Patcher(name, patch) => {
                self.managed_fields_after(stored, object, name, Some(patch))?
            }
        };
        if let (Some(managed), Some(metadata)) = (managed, object.metadata_mut()) {
            metadata.managed_fields = managed;
        }
        Ok(())
    }

    /// Returns the managed fields after a write other than an apply; `None` if the object's fields
    /// are not tracked.
    fn managed_fields_after(
        &self,
        stored: Option<&Record>,
        object: &Object,
        name: &str,
        patch: Option<&Value>,
    ) -> Result<Option<Vec<ManagedFields>>, Refusal> {
        check_manager(name, false)?;
        let owned: &[ManagedFields] =
            stored.map_or(&[], |stored| &stored.metadata().managed_fields);
        // Fields are tracked only once a caller names a field manager in a create or an apply, so
        // other objects do not pay for tracking.
        if owned.is_empty() && (stored.is_some() || name.is_empty()) {
            return Ok(None);
        }
        let name = if name.is_empty() { self.identity.username.as_str() } else { name };
        let before = stored.map_or(Value::Null, |stored| {
            let before = manifest::to_value(&stored.object);
            self.redacted(&stored.key, &before, patch).unwrap_or(before)
        });
        let mut managers = Managers::read(owned);
        managers.record_update(name, &before, &manifest::to_value(object), self.now());
        Ok(Some(managers.write()))
    }

    pub(super) fn now(&self) -> Timestamp {
        let ms = self.inputs.now_ms;
        Timestamp { seconds: i64::try_from(ms / 1_000).unwrap_or(i64::MAX), nanos: 0 }
    }

    /// Builds a placeholder for a request that has already been applied. Apply returns the recorded
    /// result without reading the object.
    fn retry_operation(&self, key: &Key, status: bool) -> Operation {
        use boss_proto::raft::v1::{Update, UpdateStatus, operation::Action};
        let object = Some(metadata::empty(key));
        let action = if status {
            Action::UpdateStatus(UpdateStatus { object })
        } else {
            Action::Update(Update { object })
        };
        Operation { patch: true, ..self.operation(key, None, None, action) }
    }
}

/// Returns the object as field managers and patches see it. The resource version and uid are
/// removed, so that they are preconditions only if the caller sets them.
fn mergeable_value(object: &Object) -> Value {
    let mut value = manifest::to_value(object);
    if let Some(Value::Object(metadata)) = value.get_mut("metadata") {
        for name in ["resourceVersion", "uid", "managedFields"] {
            metadata.remove(name);
        }
    }
    value
}

fn parse(text: &[u8], field: &str) -> Result<Value, Refusal> {
    let value = manifest::value_from_json(text)
        .map_err(|problem| Refusal::invalid(field, problem.to_string(), ""))?;
    if value.is_object() {
        Ok(value)
    } else {
        Err(Refusal::invalid(field, "is not a JSON object", ""))
    }
}

fn to_object(value: Value) -> Result<Object, Refusal> {
    manifest::from_value(value).map_err(|problem| match problem {
        Problem::ObjectTooLarge { bytes, max } => Refusal::TooLarge { bytes, max },
        other => {
            Refusal::invalid(other.field().unwrap_or_default().to_owned(), other.to_string(), "")
        }
    })
}

/// Rejects a status patch that changes other fields, and an ordinary patch that changes the status.
/// Ignoring them would hide the mistake.
pub(super) fn check_patch(patch: &Value, status: bool) -> Result<(), Refusal> {
    let Value::Object(fields) = patch else { return Ok(()) };
    let unexpected = fields.keys().find(|name| match name.as_str() {
        "apiVersion" | "kind" | "metadata" => false,
        "status" => !status,
        _ => status,
    });
    match unexpected {
        Some(name) if name == "status" => Err(Refusal::invalid(
            "status",
            "must be patched in a separate request",
            "patch the status with --status",
        )),
        Some(name) => {
            Err(Refusal::invalid(name.clone(), "is not part of the status", "omit --status"))
        }
        None => Ok(()),
    }
}

/// Checks that a scale patch sets only the replica count, on a kind that has one.
fn check_scale(key: &Key, patch: &Value) -> Result<(), Refusal> {
    if !key.kind.has_scale() {
        let problem = format!("is a {}, which has no replica count", key.kind);
        let hint = "scale a Deployment, a ReplicaSet or a StatefulSet";
        return Err(Refusal::invalid("key.kind", problem, hint));
    }
    let replicas = patch.pointer("/spec/replicas").and_then(Value::as_u64);
    match replicas {
        Some(replicas) if *patch == serde_json::json!({ "spec": { "replicas": replicas } }) => {
            Ok(())
        }
        _ => Err(Refusal::invalid(
            "mergePatch",
            "changes fields other than spec.replicas",
            "patch the object itself, which requires the patch permission on it",
        )),
    }
}

pub(super) fn check_manager(name: &str, is_required: bool) -> Result<(), Refusal> {
    let problem = match name {
        "" if is_required => "is empty".to_owned(),
        _ if name.len() > FIELD_MANAGER_LEN_MAX => {
            format!("has {} bytes, the limit is {FIELD_MANAGER_LEN_MAX}", name.len())
        }
        _ if name.chars().any(char::is_control) => "has control characters".to_owned(),
        _ => return Ok(()),
    };
    Err(Refusal::invalid(
        "fieldManager",
        problem,
        "use the name of the program or user that makes the change",
    ))
}

/// Returns the manifest in the object's canonical form, including the fields that it sets to zero
/// values. The object's own JSON omits those, but their manager owns them.
fn desired_value(submitted: &Value, object: &Object) -> Value {
    let mut canonical = mergeable_value(object);
    if let Value::Object(fields) = &mut canonical {
        fields.remove("status");
    }
    let mut submitted = submitted.clone();
    if let Value::Object(fields) = &mut submitted {
        fields.remove("status");
        if let Some(Value::Object(spec)) = fields.get_mut("spec") {
            // This alias has already been resolved to the class.
            spec.retain(|name, _| name != "runtimeClass" && name != "runtime_class");
        }
        if let Some(Value::Object(metadata)) = fields.get_mut("metadata") {
            metadata.retain(|name, _| {
                ["name", "namespace", "labels", "annotations", "finalizers"].contains(&&**name)
            });
        }
    }
    manifest::add_zeros(&submitted, &mut canonical);
    canonical
}

/// Applies defaults to a StatefulSet's `volumeClaimTemplates`. The list is atomic and is stored
/// with its defaults, so a second field manager that applies the same manifest would otherwise get
/// a conflict.
fn fill_claim_templates(object: &mut Object) {
    if !matches!(object.body, Some(Body::StatefulSet(_))) {
        return;
    }
    let mut filled = object.clone();
    boss_proto::defaults::fill(&mut filled);
    if let (Some(Body::StatefulSet(set)), Some(Body::StatefulSet(filled))) =
        (&mut object.body, &filled.body)
        && let (Some(spec), Some(filled)) = (&mut set.spec, &filled.spec)
    {
        spec.volume_claim_templates.clone_from(&filled.volume_claim_templates);
    }
}

fn finalizers(object: &Object) -> &[String] {
    object.metadata().map_or(&[], |metadata| &metadata.finalizers)
}
