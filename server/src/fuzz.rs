//! Fuzz targets for the code that parses input before the caller is authenticated or authorized. No
//! input may cause a panic. The tests here run each target briefly.

use boss_proto::{
    join_token,
    kind::Kind,
    manifest,
    selector::Selector,
    v1::{
        AdmissionPolicy, AdmissionPolicySpec, ConfigMap, Object, ObjectMeta, PolicyMutation,
        PolicyValidation,
    },
};

/// Fuzzes manifests, selectors and join tokens. A parsed manifest must survive a round trip.
fn texts(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else { return };
    drop(join_token::decode(text));
    for kind in boss_proto::kind::Kind::ALL {
        if let Ok(selector) = Selector::parse(kind, text, "") {
            let written = selector.labels.to_string();
            let reparsed = Selector::parse(kind, &written, "")
                .unwrap_or_else(|error| panic!("{written:?}: {error}"));
            assert_eq!(reparsed.labels, selector.labels);
        }
        drop(Selector::parse(kind, "", text));
    }
    for object in manifest::from_yaml(text).unwrap_or_default() {
        assert_round_trip(&object);
    }
    if let Ok(object) = manifest::from_json(input) {
        assert_round_trip(&object);
    }
}

fn assert_round_trip(object: &Object) {
    let written = manifest::to_json(object);
    let reparsed = manifest::from_json(written.as_bytes())
        .unwrap_or_else(|error| panic!("{written}: {error}"));
    assert_eq!(&reparsed, object, "{written}");
}

/// Fuzzes policy expressions, as a validation and as a mutation. Evaluation must stay within its
/// limits, and a mutation must not change the object's key.
fn policies(input: &[u8]) {
    let Ok(expression) = std::str::from_utf8(input) else { return };
    let validations =
        vec![PolicyValidation { expression: expression.into(), ..PolicyValidation::default() }];
    let mutations = vec![PolicyMutation { expression: expression.into() }];
    for spec in [
        AdmissionPolicySpec { validations, ..AdmissionPolicySpec::default() },
        AdmissionPolicySpec { mutations, ..AdmissionPolicySpec::default() },
    ] {
        let metadata = Some(ObjectMeta { name: "fuzzed".into(), ..ObjectMeta::default() });
        let object = AdmissionPolicy { metadata, spec: Some(spec), ..AdmissionPolicy::default() };
        if let Ok(policy) = boss_policy::Policy::compile(&object) {
            evaluate(&policy);
        }
    }
}

fn evaluate(policy: &boss_policy::Policy) {
    let namespace = "default".to_owned();
    let name = "thing".to_owned();
    let metadata =
        ObjectMeta { name: name.clone(), namespace: namespace.clone(), ..ObjectMeta::default() };
    let data = [("a".to_owned(), "b".to_owned())].into();
    let mut object: Object =
        ConfigMap { metadata: Some(metadata), data, ..ConfigMap::default() }.into();
    object.fill_type_meta();
    let groups = ["devs".to_owned()];
    let write = boss_policy::Write {
        operation: boss_policy::Operation::Create,
        kind: Kind::ConfigMap,
        namespace: &namespace,
        name: &name,
        object: Some(&object),
        old: None,
        namespace_object: None,
        caller: boss_policy::Caller { username: "ann", groups: &groups, is_system: false },
        dry_run: false,
    };
    drop(boss_policy::validate([policy].into_iter(), &write, &|_| None));
    if let Some(mutated) = boss_policy::mutate([policy].into_iter(), &write, &|_| None).mutated {
        assert_eq!(mutated.key(), object.key(), "a policy changed the object's key");
    }
}

#[cfg(test)]
mod tests {
    use std::{panic::RefUnwindSafe, path::Path};

    use super::*;

    fn run(subject: &str, read: impl Fn(&[u8]) + RefUnwindSafe) {
        boss_base::fuzz::run(
            subject,
            &Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz-corpus").join(subject),
            read,
        );
    }

    #[test]
    fn compiling_and_evaluating_policies_never_panics() {
        run("policies", policies);
    }

    #[test]
    fn parsing_manifests_and_selectors_never_panics() {
        run("texts", texts);
    }
}
