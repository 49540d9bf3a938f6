//! Imports a Kubernetes request body as a Boss object.

pub(crate) mod check;

use boss_proto::{
    API_VERSION, defaults,
    kind::Kind,
    kubernetes::{self, Field},
    manifest::{self, Problem},
    v1::Object,
};
use serde_json::Value;

use self::check::Findings;
use crate::{Form, autoscaler_v1, events_v1, export, preserved, secret};

/// Fields of a pod spec that the conversion fills in.
const DEFAULTED_FIELDS: [&str; 3] = ["network", "restartPolicy", "sandboxClass"];

/// An imported request body, with the findings to report to the client.
#[derive(Debug, Clone, PartialEq)]
pub struct Imported<T = Object> {
    /// The object, without the defaults that admission fills in.
    pub object: T,
    /// The paths of fields that neither Kubernetes nor Boss has. They were dropped.
    pub unknown: Vec<String>,
    /// One warning for each field that has no effect.
    pub warnings: Vec<String>,
}

/// The reason why a request body cannot be imported.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    /// The body is of another kind, or a value has the wrong type.
    #[error("{0}")]
    Malformed(String),
    /// The body sets fields that are invalid or unsupported.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Refused(Vec<Field>),
    /// The object exceeds the size limit.
    #[error("the object has {bytes} bytes encoded, the limit is {max}")]
    TooLarge {
        /// The encoded size in bytes.
        bytes: usize,
        /// The limit in bytes.
        max: usize,
    },
}

/// Reads a whole object. Its status is dropped; `apiVersion` and `kind` may be absent.
pub fn import(value: Value, form: Form) -> Result<Imported, ImportError> {
    let conversion = Conversion::new(without_status(value), form)?;
    Ok(Imported {
        warnings: conversion.warnings(&[]),
        object: conversion.object,
        unknown: conversion.unknown,
    })
}

/// Reads the partial object of a server-side apply, as a `boss.dev/v1` manifest that contains only
/// what the body specifies. [`fill_applied`](crate::fill_applied) adds the defaults after the
/// merge, so that no manager owns them.
pub fn import_applied(value: Value, form: Form) -> Result<Imported<Value>, ImportError> {
    let conversion = Conversion::new(without_status(value), form)?;
    let warnings = conversion.warnings(&[]);
    let mut manifest = conversion.adapted;
    let spec = crate::pod_spec::pointer(form.kind());
    if let Some(Value::Object(adapted)) =
        spec.as_ref().and_then(|pointer| manifest.pointer_mut(pointer))
    {
        let submitted = spec.as_ref().and_then(|pointer| conversion.submitted.pointer(pointer));
        let is_specified = |name: &str| submitted.is_some_and(|spec| spec.get(name).is_some());
        adapted.retain(|name, _| !DEFAULTED_FIELDS.contains(&&**name) || is_specified(name));
    }
    let preserved = conversion.object.metadata().map(|metadata| &metadata.preserved_fields);
    if let Some(preserved) = preserved.filter(|preserved| !preserved.is_empty()) {
        manifest["metadata"]["preservedFields"] = preserved.clone().into_iter().collect();
    }
    Ok(Imported { object: manifest, unknown: conversion.unknown, warnings })
}

pub(crate) fn without_status(mut value: Value) -> Value {
    if let Value::Object(fields) = &mut value {
        fields.remove("status");
    }
    value
}

/// A body at each step of its conversion.
pub(crate) struct Conversion {
    /// The body in its own form, without unknown and derived fields.
    pub submitted: Value,
    /// The body in Boss's form.
    adapted: Value,
    pub object: Object,
    pub unknown: Vec<String>,
    /// The paths of fields without effect.
    pub ignored: Vec<String>,
}

impl Conversion {
    pub(crate) fn new(mut submitted: Value, form: Form) -> Result<Self, ImportError> {
        set_type(&mut submitted, form.api_version(), form.kind().as_str())?;
        if let Some(Value::Object(template)) = submitted.pointer_mut("/data/spec/template") {
            // The template of a ControllerRevision carries this directive.
            template.remove("$patch");
        }
        let Findings { unknown, mistyped, harmless } =
            check::check(form.message(), &mut submitted, form.schema());
        if !mistyped.is_empty() {
            return Err(ImportError::Malformed(mistyped.join("; ")));
        }
        if form.is_events_v1() {
            return Ok(Self {
                unknown,
                ..Self::new(events_v1::to_core(submitted), Form::preferred(Kind::Event))?
            });
        }
        if form.kind() == Kind::Secret {
            secret::merge_string_data(&mut submitted);
            secret::conceal_last_applied(&mut submitted);
        }
        let mut adapted = submitted.clone();
        if let Some(metadata) = adapted.get_mut("metadata").filter(|_| !form.is_kubernetes()) {
            kubernetes::adapt_metadata(metadata)
                .map_err(|refused| ImportError::Refused(refused.0))?;
        }
        if form.kind() == Kind::LimitRange && form.is_kubernetes() {
            fill_limit_range(&mut adapted);
        }
        if form.is_autoscaler_v1() {
            autoscaler_v1::remove_current_utilization(&mut adapted);
        }
        let mut ignored = kubernetes::adapt_with_status(&mut adapted)
            .map_err(|refused| ImportError::Refused(refused.0))?;
        ignored.retain(|path| !harmless.contains(path));
        adapted["apiVersion"] = API_VERSION.into();
        if form.kind() == Kind::Lease && form.is_kubernetes() {
            adapted["spec"]["persistent"] = true.into();
        }
        let mut object = parse_object(adapted.clone())?;
        if form.has_preserved_fields() {
            let fields = preserved::difference(
                form,
                &submitted,
                &export::export_stored(&with_defaults(&object), form),
            );
            preserved::set(&mut object, fields);
        }
        Ok(Self { submitted, adapted, object, unknown, ignored })
    }

    /// Returns warnings for the fields without effect, except those in `known`.
    pub(crate) fn warnings(&self, known: &[String]) -> Vec<String> {
        let known: std::collections::BTreeSet<_> = known.iter().collect();
        let new = self.ignored.iter().filter(|path| !known.contains(path));
        new.take(check::FINDINGS_MAX).map(|path| format!("{path} has no effect in Boss")).collect()
    }
}

/// Applies Kubernetes' LimitRange defaults: a container's maximum is also its default limit, and
/// its default limit, or else its minimum, is its default request.
fn fill_limit_range(range: &mut Value) {
    let items = range.pointer_mut("/spec/limits").and_then(Value::as_array_mut);
    for item in items.into_iter().flatten().filter(|item| item["type"] == "Container") {
        for (from, to) in
            [("max", "default"), ("default", "defaultRequest"), ("min", "defaultRequest")]
        {
            let amounts = item[from].as_object().cloned().unwrap_or_default();
            for (resource, amount) in amounts {
                if item[to][resource.as_str()].is_null() {
                    item[to][resource.as_str()] = amount;
                }
            }
        }
    }
}

/// Fills in `apiVersion` and `kind`, and rejects other values for them.
pub(crate) fn set_type(value: &mut Value, version: &str, kind: &str) -> Result<(), ImportError> {
    let Value::Object(fields) = value else {
        return Err(ImportError::Malformed("the body is not a JSON object".to_owned()));
    };
    for (name, expected) in [("apiVersion", version), ("kind", kind)] {
        let previous = fields.insert(name.to_owned(), expected.into());
        if previous.is_some_and(|given| given != expected && given != "" && !given.is_null()) {
            return Err(ImportError::Malformed(format!("{name} must be {expected:?} here")));
        }
    }
    Ok(())
}

/// Parses a `boss.dev/v1` manifest into an object.
pub(crate) fn parse_object(manifest: Value) -> Result<Object, ImportError> {
    manifest::from_value(manifest).map_err(|problem| {
        if let Problem::ObjectTooLarge { bytes, max } = problem {
            return ImportError::TooLarge { bytes, max };
        }
        match problem {
            Problem::WrongType { path, problem } => {
                ImportError::Refused(vec![Field { path, problem }])
            }
            other => ImportError::Malformed(other.to_string()),
        }
    })
}

/// Returns an imported object with the defaults that admission gives a new object.
pub(crate) fn with_defaults(object: &Object) -> Object {
    let mut object = object.clone();
    defaults::kubernetes::take_mark(&mut object);
    defaults::fill(&mut object);
    defaults::kubernetes::fill(None, &mut object, true);
    object
}
