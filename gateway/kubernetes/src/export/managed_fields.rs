//! Field ownership in Kubernetes' format, FieldsV1.

use boss_proto::v1::ManagedFields;
use serde_json::{Map, Value, json};

use crate::{
    Form,
    apply::{Element, FieldSet},
    columns::rfc3339,
    patch::keys,
    schema::Message,
};

/// Exports one `managedFields` entry. Returns `None` if the manager owns no field that the form
/// shows.
pub(super) fn export(entry: &ManagedFields, form: Form) -> Option<Value> {
    if form.kind().is_custom() {
        return Some(crate::custom::export_manager(entry));
    }
    let set = FieldSet::from_text(&entry.fields).unwrap_or_default();
    let mut owned = to_fields_v1(&set, "", Some(form.message()));
    // Every manifest has metadata, if only for its name, so an empty entry carries no information.
    owned.retain(|name, inner| name != "f:metadata" || *inner != json!({}));
    if owned.is_empty() {
        return None;
    }
    let mut exported = json!({
        "apiVersion": form.api_version(),
        "fieldsType": "FieldsV1",
        "fieldsV1": owned,
        "manager": entry.manager,
        "operation": entry.operation,
    });
    if let Some(time) = entry.time {
        exported["time"] = rfc3339(time.seconds).into();
    }
    Some(exported)
}

/// Converts the set at the field `parent`, whose value or items have the type `message`.
fn to_fields_v1(set: &FieldSet, parent: &str, message: Option<&Message>) -> Map<String, Value> {
    let mut exported = Map::new();
    for (step, child) in set.children() {
        let (key, inner) = match step {
            Element::Item(name) => {
                (item_key(parent, name, message), to_fields_v1(child, "", message))
            }
            Element::Field(name)
                if &**name == "extended"
                    && message.is_some_and(|message| message.name == "ResourceList") =>
            {
                exported.extend(to_fields_v1(child, name, None));
                continue;
            }
            Element::Field(name) => {
                let Some((name, inner)) = field(name, message) else { continue };
                (format!("f:{name}"), to_fields_v1(child, name, inner))
            }
        };
        // An entry that is empty only because its fields are hidden would be read as owned.
        if child.is_member() || !inner.is_empty() {
            exported.insert(key, inner.into());
        }
    }
    if set.is_member() && !exported.is_empty() {
        exported.insert(".".to_owned(), json!({}));
    }
    exported
}

/// Returns the Kubernetes name of a Boss field and its message type, or `None` if the form does not
/// show the field.
fn field<'a>(
    stored_name: &'a str,
    message: Option<&'a Message>,
) -> Option<(&'a str, Option<&'a Message>)> {
    let Some(message) = message else { return Some((stored_name, None)) };
    if message.name == "NodeAffinity" && message.rules.internal.contains(&stored_name) {
        return Some(("nodeAffinity", None));
    }
    let renamed = message.rules.renamed.iter().find(|(_, boss_name)| *boss_name == stored_name);
    let name = renamed.map_or(stored_name, |(kubernetes_name, _)| kubernetes_name);
    let field_type = &message.field(name)?.field_type;
    Some((name, field_type.message().or_else(|| field_type.item_message())))
}

fn item_key(list: &str, name: &str, message: Option<&Message>) -> String {
    let has = |field: &str| message.is_some_and(|message| message.fields.contains_key(field));
    match keys::for_list(list).find(|key| has(key.field)) {
        Some(key) => format!("k:{}", key.fields_of(name)),
        None => format!("v:{}", Value::from(name)),
    }
}
