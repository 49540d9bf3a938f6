//! Turns a container's command and variables into the defaults of its snapshot. Pure.
//!
//! An image's values are never expanded, so `$(NAME)` is expanded here. Only literal values are
//! substituted: a reference to a Secret, a ConfigMap or a field stays as it is written.

use std::collections::BTreeMap;

use boss_dockerfile::ReplacedVariable;
use boss_proto::v1;
use boss_sandbox::variables::{DEFAULT_PATH, expand};

use crate::ImageConfig;

/// Applies the container's variables, command and arguments. `start_time` names the variables
/// that the container got at its start.
pub(super) fn apply(config: &mut ImageConfig, container: &v1::Container, start_time: &[String]) {
    let literals = || container.env.iter().filter(|variable| variable.value_from.is_none());
    let declared: Vec<_> =
        literals().map(|variable| (variable.name.clone(), variable.value.clone())).collect();
    config.env = config.env_for(&declared);
    config.replaced_env = replaced(&config.env, &declared);

    let mut known = BTreeMap::from([("PATH".to_owned(), DEFAULT_PATH.to_owned())]);
    known.extend(config.env.iter().cloned());
    known.retain(|name, _| !start_time.contains(name));
    for variable in &container.env {
        if variable.value_from.is_some() {
            known.remove(&variable.name);
            continue;
        }
        let value = expand(&variable.value, &known);
        if !start_time.contains(&variable.name) {
            known.insert(variable.name.clone(), value.clone());
        }
        config.env.retain(|(name, _)| *name != variable.name);
        config.env.push((variable.name.clone(), value));
    }
    if !container.command.is_empty() {
        config.entrypoint.clear();
    }
    if !container.command.is_empty() || !container.args.is_empty() {
        let words = container.command.iter().chain(&container.args);
        config.command = words.map(|word| expand(word, &known)).collect();
    }
}

/// Lists the declared variables that a declaration refers to, with their values in the image.
fn replaced(image: &[(String, String)], declared: &[(String, String)]) -> Vec<ReplacedVariable> {
    let is_referenced = |(name, _): &&(String, String)| {
        let reference = format!("$({name})");
        declared.iter().any(|(_, value)| value.contains(&reference))
    };
    let record = |(name, declaration): &(String, String)| ReplacedVariable {
        name: name.clone(),
        declaration: declaration.clone(),
        previous: image.iter().rfind(|(other, _)| other == name).map(|(_, value)| value.clone()),
    };
    declared.iter().filter(is_referenced).map(record).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literal_values_are_expanded_once_in_every_generation() {
        let variable = |(name, value): (&str, &str)| v1::EnvVar {
            name: name.to_owned(),
            value: value.to_owned(),
            value_from: value.is_empty().then(v1::EnvVarSource::default),
        };
        let env = [
            ("EARLY", "$(ROOT)"),
            ("ROOT", "/app"),
            ("PATH", "$(ROOT):$(PATH)"),
            ("ESCAPED", "$$(ROOT)"),
            ("FIELD", ""),
            ("URL", "$(FIELD):$(SECRET):$(ESCAPED)"),
        ];
        let container = v1::Container {
            env: env.map(variable).into(),
            command: vec!["$(ROOT)/run $$1".to_owned()],
            ..v1::Container::default()
        };
        let pair = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
        let image = [("PATH", "/bin"), ("SECRET", "default"), ("FIELD", "default")];
        let mut config = ImageConfig { env: image.map(pair).into(), ..ImageConfig::default() };
        for _generation in 0..2 {
            apply(&mut config, &container, &["SECRET".to_owned()]);
            for expected in
                [("EARLY", "$(ROOT)"), ("PATH", "/app:/bin"), ("URL", "$(FIELD):$(SECRET):$(ROOT)")]
            {
                assert!(config.env.contains(&pair(expected)), "{expected:?}: {:?}", config.env);
            }
            assert_eq!(config.command, ["/app/run $1"]);
        }
    }
}
