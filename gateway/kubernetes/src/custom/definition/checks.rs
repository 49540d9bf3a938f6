//! Validation of a CustomResourceDefinition, beyond the types of its fields.

use std::sync::Arc;

use boss_proto::{
    custom::{self, Definition, Names, Version},
    kubernetes::Field,
    labels,
    v1::{CustomObject, ObjectMeta},
};
use boss_schema::Schema;
use serde_json::Value;

use crate::{custom::conversion::review_version, jsonpath::Path};

/// Groups without built-in kinds that the servers serve themselves.
const RESERVED_GROUPS: [&str; 2] = ["apiextensions.k8s.io", "metrics.k8s.io"];
/// The annotation that the groups of the Kubernetes project require.
const APPROVAL: &str = "api-approved.kubernetes.io";

#[derive(Default)]
struct Checker(Vec<Field>);

/// Validates a completed definition against the `existing` ones, which may include its old version.
pub fn check<'d>(
    object: &CustomObject,
    definition: &Definition,
    existing: impl Iterator<Item = &'d Arc<Definition>>,
) -> Vec<Field> {
    let mut checker = Checker::default();
    let content = custom::content(object);
    if let Some(metadata) = &object.metadata {
        checker.group(metadata, definition);
    }
    checker.names(&definition.names);
    for other in existing.filter(|other| other.group == definition.group) {
        checker.compatibility(definition, other);
    }
    checker.conversion(definition);
    if content["spec"]["preserveUnknownFields"] == true {
        checker.invalid(
            "spec.preserveUnknownFields",
            "true",
            "set x-kubernetes-preserve-unknown-fields in the schema instead",
        );
    }
    if definition.versions.iter().filter(|version| version.storage).count() != 1 {
        checker.add(
            "spec.versions",
            "Invalid value: must have exactly one version marked as storage version",
        );
    }
    for (index, version) in definition.versions.iter().enumerate() {
        if definition.versions[..index].iter().any(|other| other.name == version.name) {
            checker.invalid("spec.versions", &version.name, "must contain unique version names");
        }
        let schema = &content["spec"]["versions"][index]["schema"]["openAPIV3Schema"];
        checker.version(&format!("spec.versions[{index}]"), version, schema);
    }
    checker.0.extend(check_stored_versions(object, definition));
    checker.0
}

/// Checks that every version in which objects may be stored is still defined.
#[must_use]
pub fn check_stored_versions(object: &CustomObject, definition: &Definition) -> Vec<Field> {
    let mut checker = Checker::default();
    let status: Value = serde_json::from_slice(&object.status).unwrap_or_default();
    let stored: Vec<_> = status["storedVersions"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    for (index, name) in stored.iter().enumerate() {
        if !definition.versions.iter().any(|version| version.name == *name) {
            checker.invalid(format!("status.storedVersions[{index}]"), name, "must appear in spec.versions: rewrite its objects and remove it from the status first");
        }
    }
    if let Some(version) = definition.versions.iter().find(|version| version.storage)
        && !stored.contains(&version.name.as_str())
    {
        checker.add(
            "status.storedVersions",
            format!("Invalid value: must have the storage version {}", version.name),
        );
    }
    checker.0
}

impl Checker {
    fn add(&mut self, path: impl Into<String>, problem: impl Into<String>) {
        self.0.push(Field { path: path.into(), problem: problem.into() });
    }

    fn invalid(&mut self, path: impl Into<String>, value: &str, problem: &str) {
        self.add(path, format!("Invalid value: {:?}: {problem}", format!("{value:.128}")));
    }

    fn label(&mut self, path: impl Into<String>, value: &str) {
        if labels::check_name(value).is_err()
            || !value.starts_with(|first: char| first.is_ascii_lowercase())
        {
            self.invalid(path, value, "must be a DNS label that starts with a letter");
        }
    }

    fn group(&mut self, metadata: &ObjectMeta, definition: &Definition) {
        let group = definition.group.as_str();
        if metadata.name != definition.name() {
            self.invalid(
                "metadata.name",
                &metadata.name,
                r#"must be spec.names.plural+"."+spec.group"#,
            );
        }
        if !group.contains('.') {
            self.invalid("spec.group", group, "should be a domain with at least one dot");
        } else if !custom::is_group(group) || RESERVED_GROUPS.contains(&group) {
            self.invalid("spec.group", group, "is a built-in API group: use a domain of your own");
        }
        let is_protected =
            [".k8s.io", ".kubernetes.io"].iter().any(|domain| metadata.name.ends_with(domain));
        if is_protected && !metadata.annotations.contains_key(APPROVAL) {
            self.add(
                format!("metadata.annotations[{APPROVAL}]"),
                "Required value: protected groups must have the approval annotation",
            );
        }
    }

    fn names(&mut self, names: &Names) {
        self.label("spec.names.plural", &names.plural);
        self.label("spec.names.singular", &names.singular);
        self.label("spec.names.kind", &names.kind.to_ascii_lowercase());
        self.label("spec.names.listKind", &names.list_kind.to_ascii_lowercase());
        for (field, values) in
            [("shortNames", &names.short_names), ("categories", &names.categories)]
        {
            for (index, value) in values.iter().enumerate() {
                self.label(format!("spec.names.{field}[{index}]"), value);
            }
        }
        if names.kind == names.list_kind {
            self.invalid(
                "spec.names.listKind",
                &names.list_kind,
                "kind and listKind may not be the same",
            );
        }
    }

    /// Compares a definition with its old version, or with another one of its group.
    fn compatibility(&mut self, new: &Definition, other: &Definition) {
        if new.names.plural == other.names.plural {
            for (path, new, old) in [
                ("spec.scope", &new.scope, &other.scope),
                ("spec.names.kind", &new.names.kind, &other.names.kind),
            ] {
                if new != old {
                    self.invalid(path, new, "field is immutable");
                }
            }
        } else if let Some(name) =
            all_names(&new.names).find(|name| all_names(&other.names).any(|taken| taken == *name))
        {
            self.invalid("spec.names", name, &format!("is already in use by {}", other.name()));
        }
    }

    fn conversion(&mut self, definition: &Definition) {
        let webhook = &definition.conversion.webhook;
        if definition.conversion.strategy != "Webhook" {
            if !webhook["clientConfig"].is_null() {
                self.add(
                    "spec.conversion.webhook",
                    "Forbidden: should not be set when strategy is not set to Webhook",
                );
            }
        } else if review_version(webhook).is_none() {
            self.add(
                "spec.conversion.webhook.conversionReviewVersions",
                "Required value: must include v1 or v1beta1",
            );
        }
    }

    fn version(&mut self, path: &str, version: &Version, schema: &Value) {
        self.label(format!("{path}.name"), &version.name);
        if let Some(warning) = &version.deprecation_warning
            && (!version.deprecated || warning.contains(char::is_control))
        {
            self.invalid(
                format!("{path}.deprecationWarning"),
                warning,
                "must be printable, and can only be set for deprecated versions",
            );
        }
        for (index, column) in version.additional_printer_columns.iter().enumerate() {
            let text = &column.json_path;
            if !text.starts_with('.') || Path::parse(text).is_ok_and(|path| !path.is_linear()) {
                self.invalid(
                    format!("{path}.additionalPrinterColumns[{index}].jsonPath"),
                    text,
                    "must start with a dot, and have at most one union or recursive descent",
                );
            }
        }
        self.scale(path, version);
        let schema_path = format!("{path}.schema.openAPIV3Schema");
        if schema.is_null() {
            return self.add(schema_path, "Required value");
        }
        match Schema::compile(schema) {
            Ok(schema) => self.selectable_fields(path, version, &schema),
            Err(errors) => {
                for error in errors {
                    self.add(
                        format!("{schema_path}.{}", error.field).trim_end_matches('.'),
                        error.message,
                    );
                }
            }
        }
    }

    fn scale(&mut self, path: &str, version: &Version) {
        let Some(scale) = &version.subresources.scale else { return };
        let mut check = |field: &str, value: &str, roots: &[&str]| {
            if !roots.iter().any(|root| value.starts_with(&format!("{root}."))) {
                self.invalid(
                    format!("{path}.subresources.scale.{field}"),
                    value,
                    &format!("should be a json path under {}", roots.join(" or ")),
                );
            }
        };
        check("specReplicasPath", &scale.spec_replicas_path, &[".spec"]);
        check("statusReplicasPath", &scale.status_replicas_path, &[".status"]);
        if !scale.label_selector_path.is_empty() {
            check("labelSelectorPath", &scale.label_selector_path, &[".spec", ".status"]);
        }
    }

    fn selectable_fields(&mut self, path: &str, version: &Version, schema: &Schema) {
        for (index, field) in version.selectable_fields.iter().enumerate() {
            let names =
                field.json_path.strip_prefix('.').filter(|names| !names.starts_with("metadata."));
            let node = names.and_then(|names| {
                names.split('.').try_fold(schema.root(), |node, name| node.field(name))
            });
            if !node
                .is_some_and(|node| matches!(node.type_name(), "string" | "integer" | "boolean"))
            {
                self.invalid(
                    format!("{path}.selectableFields[{index}].jsonPath"),
                    &field.json_path,
                    "must point to a string, integer or boolean of the schema, outside metadata",
                );
            }
        }
    }
}

fn all_names(names: &Names) -> impl Iterator<Item = &String> {
    [&names.plural, &names.singular, &names.kind, &names.list_kind]
        .into_iter()
        .chain(&names.short_names)
}
