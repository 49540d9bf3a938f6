//! `metadata.preservedFields`: the values of a Kubernetes manifest that exporting Boss's stored
//! fields would not reproduce.
//!
//! Each entry is one value at one path, so that server-side apply can give it an owner. The key is
//! a JSON pointer in which a list item is named by its merge key, or else by a fingerprint of its
//! contents. An entry therefore follows a reordered item, and becomes stale when the item is
//! removed. The value is JSON. If it overrides an exported value, it is prefixed with that value's
//! `@FINGERPRINT `, and the entry becomes stale when that value changes.

use std::collections::{BTreeMap, HashMap};

use boss_proto::{
    kind::Kind,
    manifest::Manifest,
    size,
    v1::{Object, ObjectMeta},
};
use prost::Message as _;
use serde_json::{Map, Value};

use crate::{
    Form, export,
    import::{self, Conversion, check},
    patch::keys,
    schema::{Field, Message, Origin, Type},
};

type Entries = BTreeMap<String, String>;

/// Top-level fields in which nothing is preserved. The values of a Secret must stay in the field
/// that is sealed.
const NEVER_PRESERVED: [&str; 7] =
    ["apiVersion", "kind", "metadata", "status", "data", "stringData", "binaryData"];
/// The label that admission adds to namespaces. It is exported only if the manifest sets it.
pub(crate) const VERSION_LABEL: &str = "boss.dev/enforce-version";
const TEMPLATE: &str = "/spec/template/";
/// The space reserved for defaults, field managers and the status.
const SPARE_BYTES: usize = 16 << 10;

/// Adds the preserved fields to an object that was read from a Kubernetes manifest.
pub fn add_to(manifest: &mut Manifest) {
    let (Some(kind), Some(source)) = (manifest.object.kind(), manifest.kubernetes_source()) else {
        return;
    };
    let form = Form::find(source["apiVersion"].as_str().unwrap_or_default(), kind);
    let Some(form) = form.filter(|form| form.has_preserved_fields()) else { return };
    let mut submitted = source.clone();
    check::check(form.message(), &mut submitted, form.schema());
    let entries = difference(
        form,
        &submitted,
        &export::export_stored(&import::with_defaults(&manifest.object), form),
    );
    set(&mut manifest.object, entries);
}

/// Drops stale entries, and drops all entries if they would make the Kubernetes form misrepresent
/// the object. Any client can write the field, and others must be able to trust what kubectl shows.
/// `object` must already have its defaults.
pub fn sanitize(object: &mut Object) {
    if object.metadata().is_some_and(|metadata| !metadata.preserved_fields.is_empty()) {
        let entries = object.kind().and_then(|kind| verified_entries(object, kind));
        set(object, entries.unwrap_or_default());
    }
}

fn verified_entries(object: &Object, kind: Kind) -> Option<Entries> {
    let form = Some(Form::preferred(kind)).filter(|form| form.has_preserved_fields())?;
    let plain = import::without_status(export::export_stored(object, form));
    let mut exported = plain.clone();
    restore(&object.metadata()?.preserved_fields, &mut exported);
    if let Some(shown) = exported["metadata"]["labels"].get(VERSION_LABEL)
        && shown.as_str() != object.metadata()?.labels.get(VERSION_LABEL).map(String::as_str)
    {
        return None;
    }
    let with_entries = Conversion::new(exported, form).ok()?;
    let without_entries = Conversion::new(plain.clone(), form).ok()?;
    let normalize = |conversion: &Conversion| {
        export::export_stored(&import::with_defaults(&conversion.object), form)
    };
    (normalize(&with_entries) == normalize(&without_entries))
        .then(|| difference(form, &with_entries.submitted, &plain))
}

/// Returns the entries of a Deployment that its ReplicaSets need, because clients find the current
/// ReplicaSet by comparing templates.
#[must_use]
pub fn template_entries(metadata: &ObjectMeta) -> BTreeMap<String, String> {
    let entries = metadata.preserved_fields.iter().filter(|(path, _)| path.starts_with(TEMPLATE));
    entries.map(|(path, value)| (path.clone(), value.clone())).collect()
}

/// Stores the entries, unless they would bring the object near its size limit. Fields without
/// effect are not worth rejecting a write for.
pub(crate) fn set(object: &mut Object, entries: Entries) {
    let bytes: usize = entries.iter().map(|(path, value)| path.len() + value.len()).sum();
    object.metadata_mut().into_iter().for_each(|metadata| metadata.preserved_fields.clear());
    let fits = bytes == 0 || object.encoded_len() + bytes + SPARE_BYTES <= size::bytes_max(object);
    if let Some(metadata) = object.metadata_mut().filter(|_| fits) {
        metadata.preserved_fields = entries;
    }
}

/// Returns the entries that turn `plain` into `submitted`, which must have been checked against the
/// schema.
pub(crate) fn difference(form: Form, submitted: &Value, plain: &Value) -> Entries {
    let mut difference = Difference::default();
    difference.object(form.message(), (submitted, plain), "");
    if form.kind() == Kind::Namespace
        && let Some(version) = submitted["metadata"]["labels"].get(VERSION_LABEL)
    {
        difference
            .0
            .insert(format!("/metadata/labels/{}", escape(VERSION_LABEL)), version.to_string());
    }
    difference.0
}

#[derive(Default)]
struct Difference(Entries);

impl Difference {
    fn object(&mut self, message: &Message, (submitted, plain): (&Value, &Value), path: &str) {
        for (name, value) in submitted.as_object().into_iter().flatten() {
            let exported = plain.get(name);
            if exported == Some(value) || (path.is_empty() && NEVER_PRESERVED.contains(&&**name)) {
                continue;
            }
            let field = message.field(name).filter(|field| field.origin != Origin::Alias);
            let Some(field) = field else { continue };
            let path = format!("{path}/{}", escape(name));
            let is_whole = match exported {
                Some(exported) if self.descend(name, field, (value, exported), &path) => false,
                Some(_) if is_normalized(&field.field_type) => false,
                _ => is_retained(field, value, keeps_zero(message, name)),
            };
            if is_whole {
                let guard = exported.map(|exported| format!("@{} ", fingerprint(exported)));
                self.0.insert(path, format!("{}{value}", guard.unwrap_or_default()));
            }
        }
    }

    /// Compares the parts of two values. Returns false if they cannot be compared part by part.
    fn descend(&mut self, name: &str, field: &Field, values: (&Value, &Value), path: &str) -> bool {
        match values {
            (Value::Object(submitted), Value::Object(plain)) if is_map(&field.field_type) => {
                submitted.keys().all(|key| plain.contains_key(key))
            }
            (Value::Array(submitted), Value::Array(plain)) if submitted.len() == plain.len() => {
                let Some(message) = field.field_type.item_message() else { return false };
                for (id, pair) in item_ids(name, plain).iter().zip(submitted.iter().zip(plain)) {
                    self.object(message, pair, &format!("{path}/{}", escape(id)));
                }
                true
            }
            _ => field
                .field_type
                .message()
                .map(|message| self.object(message, values, path))
                .is_some(),
        }
    }
}

fn keeps_zero(message: &Message, name: &str) -> bool {
    let renamed =
        message.rules.renamed.iter().find(|(kubernetes_name, _)| *kubernetes_name == name);
    message.rules.keeps_zero.contains(&renamed.map_or(name, |(_, boss_name)| *boss_name))
}

fn is_map(value_type: &Type) -> bool {
    matches!(value_type, Type::Map(_))
        || value_type.message().is_some_and(|message| message.additional.is_some())
}

/// Returns whether values of this type have several representations. Kubernetes normalizes them
/// too, so the original one is not preserved.
fn is_normalized(value_type: &Type) -> bool {
    matches!(
        value_type,
        Type::Quantity | Type::IntOrString | Type::Long | Type::Time | Type::MicroTime
    )
}

/// Returns whether Kubernetes keeps the value. It drops most zero values.
fn is_retained(field: &Field, value: &Value, keeps_zero: bool) -> bool {
    let keeps_number = keeps_zero || field.origin != Origin::Shared;
    match value {
        Value::Null => false,
        Value::Bool(value) => *value || keeps_number,
        Value::Number(number) => number.as_i64() != Some(0) || keeps_number,
        Value::String(text) => !text.is_empty() || keeps_zero,
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty() || !is_map(&field.field_type),
    }
}

/// Inserts the entries that are not stale into a plain export.
pub(crate) fn restore(entries: &Entries, exported: &mut Value) {
    // Resolve every entry before inserting any, because the fingerprints refer to the plain export.
    let mut lists = HashMap::new();
    let found = entries.iter().filter_map(|(path, entry)| {
        let (outer, name) = path.rsplit_once('/')?;
        let (pointer, parent) = resolve(outer, exported, &mut lists)?;
        let name = unescape(name);
        let (guard, json) = match entry.strip_prefix('@') {
            Some(rest) => rest.split_once(' ').map(|(guard, json)| (Some(guard), json))?,
            None => (None, entry.as_str()),
        };
        let is_current = parent.get(&name).map(fingerprint).as_deref() == guard;
        is_current.then_some((pointer, name, serde_json::from_str::<Value>(json).ok()?))
    });
    for (pointer, name, value) in found.collect::<Vec<_>>() {
        if let Some(Value::Object(parent)) = exported.pointer_mut(&pointer) {
            parent.insert(name, value);
        }
    }
}

/// Returns the object at a path, with its plain JSON pointer. `lists` caches the positions of list
/// items.
fn resolve<'v>(
    path: &str,
    root: &'v Value,
    lists: &mut HashMap<String, HashMap<String, usize>>,
) -> Option<(String, &'v Map<String, Value>)> {
    let mut pointer = String::new();
    let mut current = root;
    let mut parent = String::new();
    for step in path.split('/').skip(1).map(unescape) {
        if let Value::Array(items) = current {
            let positions = lists
                .entry(pointer.clone())
                .or_insert_with(|| item_ids(&parent, items).into_iter().zip(0..).collect());
            let index = *positions.get(&step)?;
            (pointer, current) = (format!("{pointer}/{index}"), &items[index]);
        } else {
            (pointer, current) = (format!("{pointer}/{}", escape(&step)), current.get(&step)?);
        }
        parent = step;
    }
    Some((pointer, current.as_object()?))
}

/// Returns an ID for each item that does not depend on the positions of the other items.
fn item_ids(list: &str, items: &[Value]) -> Vec<String> {
    keys::item_names(list, items).unwrap_or_else(|| {
        let mut seen = HashMap::<String, usize>::new();
        let id = |item| {
            let fingerprint = fingerprint(item);
            let count = seen.entry(fingerprint.clone()).or_default();
            *count += 1;
            format!("@{fingerprint}-{count}")
        };
        items.iter().map(id).collect()
    })
}

/// FNV-1a of the JSON text. It is stored, so it must not change with the standard library.
fn fingerprint(value: &Value) -> String {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    format!("{:016x}", value.to_string().bytes().fold(0xcbf2_9ce4_8422_2325, step))
}

fn escape(name: &str) -> String {
    name.replace('~', "~0").replace('/', "~1")
}

fn unescape(step: &str) -> String {
    step.replace("~1", "/").replace("~0", "~")
}
