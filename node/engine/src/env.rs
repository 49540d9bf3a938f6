//! Resolves a container's environment variables from Secrets and ConfigMaps. The values are passed
//! to the sandbox at start and never stored. Errors name objects and keys, never a value. Pure: no
//! I/O.

use std::collections::BTreeMap;

use boss_node_services::{
    ConfigError,
    intent::find_container,
    objects::{FetchedObjects, Reference, lookup},
};
use boss_proto::{
    kind::Kind,
    limits::SANDBOX_VALUES_BYTES_MAX,
    v1::{self, EnvFromSource, EnvVarSource},
};
use boss_sandbox::Values;
use bytes::Bytes;

/// Resolves the variables of the named container from the fetched objects. Fails if a required
/// object or key is missing.
pub(crate) fn resolve(
    pod: &v1::Pod,
    container: &str,
    fetched: &FetchedObjects,
) -> Result<Values, ConfigError> {
    let namespace = pod.metadata.as_ref().map_or("", |metadata| &metadata.namespace);
    let container = pod.spec.as_ref().and_then(|spec| find_container(spec, container));
    container
        .map_or_else(|| Ok(Values::default()), |container| collect(namespace, container, fetched))
}

/// Resolves the variables whose sources are still usable, for a container that has already run.
pub(crate) fn resolve_remaining(
    pod: &v1::Pod,
    container: &str,
    fetched: &FetchedObjects,
) -> Values {
    let namespace = pod.metadata.as_ref().map_or("", |metadata| &metadata.namespace);
    let container = pod.spec.as_ref().and_then(|spec| find_container(spec, container));
    let Some(container) = container else { return Values::default() };
    let is_usable = |part: v1::Container| collect(namespace, &part, fetched).is_ok();
    let mut remaining = container.clone();
    remaining.env_from.retain(|source| {
        is_usable(v1::Container { env_from: vec![source.clone()], ..Default::default() })
    });
    for variable in &mut remaining.env {
        if !is_usable(v1::Container { env: vec![variable.clone()], ..Default::default() }) {
            // The name still takes precedence over `envFrom`.
            variable.value_from = None;
        }
    }
    collect(namespace, &remaining, fetched).unwrap_or_default()
}

fn collect(
    namespace: &str,
    container: &v1::Container,
    fetched: &FetchedObjects,
) -> Result<Values, ConfigError> {
    let mut variables = BTreeMap::new();
    for source in &container.env_from {
        let Some(reference) = object_reference(source) else { continue };
        let Some(content) = lookup(namespace, &reference, fetched)? else { continue };
        for (key, value) in content {
            let name = format!("{}{key}", source.prefix);
            match to_text(&reference, key, value) {
                Ok(text) => drop(variables.insert(name, text)),
                // A binary file beside the variables, like keystore.jks, does not keep the container from starting.
                Err(_) if !is_shell_name(&name) => {}
                Err(error) => return Err(error),
            }
        }
    }
    for variable in &container.env {
        // `env` takes precedence over `envFrom`.
        variables.remove(&variable.name);
        let Some(reference) = variable.value_from.as_ref().and_then(key_reference) else {
            continue;
        };
        let Some(content) = lookup(namespace, &reference, fetched)? else { continue };
        let key = reference.key.unwrap_or_default();
        match content.get(key) {
            Some(value) => {
                drop(variables.insert(variable.name.clone(), to_text(&reference, key, value)?))
            }
            None if reference.optional => {}
            None => {
                return Err(reference.missing_key_error(key));
            }
        }
    }
    let values: Values = variables.into_iter().collect();
    if values.bytes() > SANDBOX_VALUES_BYTES_MAX {
        return Err(ConfigError::TooLarge(values.bytes()));
    }
    Ok(values)
}

fn key_reference(source: &EnvVarSource) -> Option<Reference<'_>> {
    match (&source.secret_key_ref, &source.config_map_key_ref) {
        (Some(selector), _) => Some(Reference {
            kind: Kind::Secret,
            name: &selector.name,
            key: Some(&selector.key),
            optional: selector.optional,
        }),
        (None, Some(selector)) => Some(Reference {
            kind: Kind::ConfigMap,
            name: &selector.name,
            key: Some(&selector.key),
            optional: selector.optional,
        }),
        (None, None) => None,
    }
}

fn object_reference(source: &EnvFromSource) -> Option<Reference<'_>> {
    match (&source.secret_ref, &source.config_map_ref) {
        (Some(source), _) => Some(Reference {
            kind: Kind::Secret,
            name: &source.name,
            key: None,
            optional: source.optional,
        }),
        (None, Some(source)) => Some(Reference {
            kind: Kind::ConfigMap,
            name: &source.name,
            key: None,
            optional: source.optional,
        }),
        (None, None) => None,
    }
}

/// Converts a value to text. It must be UTF-8 and contain no NUL byte, where the kernel would cut
/// it off.
fn to_text(reference: &Reference<'_>, key: &str, value: &Bytes) -> Result<String, ConfigError> {
    let text = std::str::from_utf8(value).ok().filter(|text| !text.contains('\0'));
    text.map(str::to_owned).ok_or_else(|| ConfigError::NotText {
        kind: reference.kind,
        name: reference.name.to_owned(),
        key: key.to_owned(),
    })
}

fn is_shell_name(name: &str) -> bool {
    let mut characters = name.chars();
    characters.next().is_some_and(|first| first.is_ascii_alphabetic() || first == '_')
        && characters.all(|other| other.is_ascii_alphanumeric() || other == '_')
}

#[cfg(test)]
mod tests;
