//! What a container takes from secrets and config maps as variables: given to the sandbox when it starts, and kept nowhere. Errors
//! name objects and keys, never a value. Pure.

use std::collections::BTreeMap;

use boss_proto::{
    kind::Kind,
    limits::SANDBOX_VALUES_BYTES_MAX,
    v1::{self, EnvFromSource, EnvVarSource},
};
use boss_sandbox::Values;
use bytes::Bytes;

use crate::agent::{
    config_error::ConfigError,
    intent::container_of,
    objects::{Found, Reference, look},
};

/// What a container of the pod names of what was found, or what is missing.
pub(crate) fn of_container(
    pod: &v1::Pod,
    container: &str,
    found: &Found,
) -> Result<Values, ConfigError> {
    let namespace = pod.metadata.as_ref().map_or("", |metadata| &metadata.namespace);
    let container = pod.spec.as_ref().and_then(|spec| container_of(spec, container));
    container.map_or_else(|| Ok(Values::default()), |it| collect(namespace, it, found))
}

/// The variables, from what was found.
fn collect(
    namespace: &str,
    container: &v1::Container,
    found: &Found,
) -> Result<Values, ConfigError> {
    let mut variables = BTreeMap::new();
    for from in &container.env_from {
        let Some(reference) = whole(from) else { continue };
        let Some(content) = look(namespace, &reference, found)? else { continue };
        for (key, value) in content {
            let name = format!("{}{key}", from.prefix);
            match text(&reference, key, value) {
                Ok(text) => drop(variables.insert(name, text)),
                // A binary file beside the variables, like keystore.jks, does not keep the container from starting.
                Err(_) if !is_shell_name(&name) => {}
                Err(problem) => return Err(problem),
            }
        }
    }
    for variable in &container.env {
        // What stands in env counts before what whole objects give.
        variables.remove(&variable.name);
        let Some(reference) = variable.value_from.as_ref().and_then(one) else { continue };
        let Some(content) = look(namespace, &reference, found)? else { continue };
        let key = reference.key.unwrap_or_default();
        match content.get(key) {
            Some(value) => {
                drop(variables.insert(variable.name.clone(), text(&reference, key, value)?))
            }
            None if reference.optional => {}
            None => {
                return Err(reference.lacks_key(key));
            }
        }
    }
    let values: Values = variables.into_iter().collect();
    if values.bytes() > SANDBOX_VALUES_BYTES_MAX {
        return Err(ConfigError::TooLarge(values.bytes()));
    }
    Ok(values)
}

fn one(from: &EnvVarSource) -> Option<Reference<'_>> {
    match (&from.secret_key_ref, &from.config_map_key_ref) {
        (Some(it), _) => Some(Reference {
            kind: Kind::Secret,
            name: &it.name,
            key: Some(&it.key),
            optional: it.optional,
        }),
        (None, Some(it)) => Some(Reference {
            kind: Kind::ConfigMap,
            name: &it.name,
            key: Some(&it.key),
            optional: it.optional,
        }),
        (None, None) => None,
    }
}

fn whole(from: &EnvFromSource) -> Option<Reference<'_>> {
    match (&from.secret_ref, &from.config_map_ref) {
        (Some(it), _) => {
            Some(Reference { kind: Kind::Secret, name: &it.name, key: None, optional: it.optional })
        }
        (None, Some(it)) => Some(Reference {
            kind: Kind::ConfigMap,
            name: &it.name,
            key: None,
            optional: it.optional,
        }),
        (None, None) => None,
    }
}

/// The kernel takes texts up to the first zero byte.
fn text(reference: &Reference<'_>, key: &str, value: &Bytes) -> Result<String, ConfigError> {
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
