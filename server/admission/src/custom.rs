//! Admission of custom objects. A write is admitted in the version of its request, and converted to
//! the storage version last.

mod patch;

use std::{slice, sync::Arc};

use boss_kubernetes::custom::{ConversionRequest, CustomForm, Writer};
use boss_proto::{custom::Definition, key::Key, kind::Kind, selector::Selector, v1::Object};
use boss_raft_state::{ApplyVersion, Record, View};
use boss_server_access::error::Refusal;

use super::{
    AdmissionContext,
    merge::{Manager, check_manager},
    webhooks::Call,
};

/// The policy name under which warnings are recorded.
pub(super) const WARNING_SOURCE: &str = "system:definitions";

/// Less JSON is processed in about the time that a thread handoff takes.
const LARGE_BYTES_MIN: usize = 16 * 1024;

/// Runs a step of admission on `bytes` of JSON. A large object or schema takes long enough to delay
/// the leader's heartbeats.
pub(super) fn run_step<T>(bytes: usize, step: impl FnOnce() -> T) -> T {
    boss_base::tasks::hand_off_if(bytes >= LARGE_BYTES_MIN, step)
}

impl From<ConversionRequest> for Call {
    fn from(ConversionRequest { name, endpoint, review }: ConversionRequest) -> Self {
        Self { name, endpoint, timeout: ConversionRequest::TIMEOUT, review }
    }
}

/// Checks that some version of a custom kind has the selected fields. A misspelled field with `!=`
/// would select every object.
pub fn check_selector(view: &View, kind: Kind, selector: &Selector) -> Result<(), Refusal> {
    if selector.fields.custom_paths().next().is_none() {
        return Ok(());
    }
    let forms = view.catalog().get(kind.as_str()).into_iter().flat_map(CustomForm::all);
    let result = forms
        .map(|form| form.check_selector(&selector.fields))
        .reduce(Result::or)
        .unwrap_or(Ok(()));
    result.map_err(|problem| {
        Refusal::invalid("fieldSelector", problem, "list it in the definition's selectableFields")
    })
}

impl AdmissionContext<'_> {
    fn definition(&self, kind: Kind) -> Result<&Arc<Definition>, Refusal> {
        if self.view.apply_version() < ApplyVersion::WITH_EXTENSIONS {
            return Err(Refusal::NotYetSupported { feature: "custom resources".to_owned() });
        }
        self.view
            .catalog()
            .get(kind.as_str())
            .ok_or_else(|| Refusal::NotFound { key: Key::cluster(Kind::CRD, kind.as_str()) })
    }

    /// Checks that a key of a custom kind has a definition, and its scope. Other servers may not
    /// know the name of a deleted definition, so it must not reach the log.
    pub(super) fn check_custom_key(&self, key: &Key) -> Result<(), Refusal> {
        if !key.kind.is_custom() {
            return Ok(());
        }
        let problem = match (self.definition(key.kind)?.is_namespaced(), key.namespace.is_empty()) {
            (true, true) => "is empty, but the kind is namespaced",
            (false, false) => "is set, but the kind is cluster-scoped",
            _ => return Ok(()),
        };
        Err(Refusal::invalid("metadata.namespace", problem, ""))
    }

    /// Returns the version of a write. Native reads return the stored version, so it can be written
    /// back even if it is not served.
    pub(super) fn custom_form(&self, key: &Key, api_version: &str) -> Result<CustomForm, Refusal> {
        self.check_custom_key(key)?;
        let definition = self.definition(key.kind)?;
        let form = CustomForm::find(definition, api_version)
            .filter(|form| form.version().served || self.stored_version(key) == Some(api_version));
        form.ok_or_else(|| {
            let served: Vec<_> =
                CustomForm::served(definition).map(|form| form.api_version()).collect();
            Refusal::invalid(
                "apiVersion",
                format!("is not a served version of {}", key.kind),
                format!("use one of [{}]", served.join(", ")),
            )
        })
    }

    fn stored_version(&self, key: &Key) -> Option<&str> {
        Some(&self.view.get(key)?.object.custom()?.api_version)
    }

    fn convert(&self, object: &mut Object, form: &CustomForm) -> Result<(), Refusal> {
        let objects = slice::from_mut(object);
        let Some(request) = form.start_conversion(objects) else { return Ok(()) };
        let response = self.call_webhook(request.into())?;
        form.finish_conversion(objects, response.as_deref()).map_err(|problem| {
            Refusal::WebhookFailed { webhook: form.definition().name(), problem }
        })
    }

    /// Converts a stored custom object to the version of the submitted one. Other kinds are returned
    /// as they are.
    pub(super) fn in_version_of(
        &self,
        submitted: &Object,
        stored: Option<Arc<Record>>,
    ) -> Result<Option<Arc<Record>>, Refusal> {
        let (Some(submitted), Some(record)) = (submitted.custom(), &stored) else {
            return Ok(stored);
        };
        let mut object = record.visit(Object::clone);
        self.convert(&mut object, &self.custom_form(&record.key, &submitted.api_version)?)?;
        Ok(if object == *record.object { stored } else { Record::new(object).map(Arc::new) })
    }

    /// Records the field managers of a custom object and converts it to the storage version. Other
    /// kinds are left unchanged.
    pub(super) fn finalize_custom(
        &self,
        stored: Option<&Record>,
        object: &mut Object,
        manager: &Manager,
        subresource: &str,
    ) -> Result<(), Refusal> {
        let Some((custom, key)) = object.custom().and_then(|custom| Some((custom, object.key()?)))
        else {
            return Ok(());
        };
        let form = self.custom_form(&key, &custom.api_version)?;
        let unchanged = stored.filter(|stored| {
            stored
                .object
                .custom()
                .is_some_and(|old| old.content == custom.content && old.status == custom.status)
        });
        let previous = stored.map_or(&[][..], |stored| &stored.metadata().managed_fields);
        let managers = match manager {
            Manager::Applied(managers) => managers.clone(),
            // As for built-in kinds, tracking starts when a create or an apply names a manager.
            Manager::Writer(name) | Manager::Patcher(name, _)
                if previous.is_empty() && (stored.is_some() || name.is_empty()) =>
            {
                Vec::new()
            }
            Manager::Writer(name) | Manager::Patcher(name, _) => form.record_update(
                previous,
                self.writer(name, subresource)?,
                stored.map(|stored| &*stored.object),
                object,
            ),
        };
        if let Some(storage) =
            CustomForm::storage(form.definition()).filter(|_| !form.version().storage)
        {
            self.convert(object, &storage)?;
            if let Some(custom) = object.custom_mut() {
                storage.normalize(custom)?;
            }
        }
        if let Some(metadata) = object.metadata_mut() {
            metadata.managed_fields = managers;
            metadata.generation = unchanged.map_or(0, |stored| stored.metadata().generation);
        }
        Ok(())
    }

    fn writer<'w>(&'w self, manager: &'w str, subresource: &'w str) -> Result<Writer<'w>, Refusal> {
        check_manager(manager, false)?;
        let manager = if manager.is_empty() { self.identity.username.as_str() } else { manager };
        Ok(Writer { manager, subresource, now: self.now() })
    }

    /// Tells the caller how many objects are deleted together with a definition.
    pub(super) fn warn_about_custom_objects(&self, key: &Key) {
        if key.kind != Kind::CRD || self.view.get(key).is_none() {
            return;
        }
        let Some(definition) = self.view.catalog().get(&key.name) else { return };
        let objects = match self.view.list(definition.kind(), None).count() {
            0 => return,
            1 => "1 object".to_owned(),
            count => format!("{count} objects"),
        };
        self.warn(WARNING_SOURCE, format!("deleting {} also deletes its {objects}", key.name));
    }
}
