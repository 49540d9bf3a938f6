//! Finds the objects that a pod refers to by name: secrets, config maps, its service account and
//! its image pull secrets. Admission, the state machine, the node authorizer and the agent all use
//! this module, so that they agree. It never reads the referenced objects.

use std::collections::BTreeSet;

use crate::{
    key::Key,
    kind::Kind,
    v1::{
        EnvFromSource, EnvVarSource, Object, PodSpec, ServiceAccountTokenProjection, Volume,
        object::Body,
    },
};

/// The service account of pods that are written through the Kubernetes API and name none.
pub const DEFAULT_SERVICE_ACCOUNT: &str = "default";

/// Returns the secrets and config maps that a pod's containers and volumes refer to, without
/// duplicates.
#[must_use]
pub fn of(namespace: &str, spec: &PodSpec) -> BTreeSet<Key> {
    referenced_objects(spec).map(|(kind, name)| Key::new(kind, namespace, name)).collect()
}

/// The Secret with the credentials for running a namespace's pods of class `remote` in another
/// cluster. It is not exposed to any container.
pub const REMOTE_SECRET: &str = "remote-cluster";

/// Whether the pod's node needs this object from the pod's namespace, either to expose it to
/// containers, to pull images, for its proxy, or to run the pod in another cluster.
#[must_use]
pub fn names(spec: &PodSpec, kind: Kind, name: &str) -> bool {
    let is_pull_secret = spec.image_pull_secrets.iter().any(|secret| secret.name == name);
    let is_remote_secret =
        name == REMOTE_SECRET && spec.sandbox_class == crate::intent::SandboxClass::Remote.as_str();
    referenced_objects(spec).any(|reference| reference == (kind, name))
        || (kind == Kind::Secret && (is_pull_secret || is_remote_secret))
        || (kind == Kind::Secret && crate::credentials::secret_names(spec).contains(name))
}

/// Returns a pod's image pull secrets. They are not exposed to containers and each is sent only to
/// its own registry, so the pod's author needs no permission to read them.
pub fn pull_secrets(namespace: &str, spec: &PodSpec) -> impl Iterator<Item = Key> {
    spec.image_pull_secrets
        .iter()
        .map(move |secret| Key::new(Kind::Secret, namespace, &*secret.name))
}

/// Returns the pod's service account if its containers get a token for it, either mounted
/// automatically or requested by a volume.
#[must_use]
pub fn service_account(namespace: &str, spec: &PodSpec) -> Option<Key> {
    let name = &*spec.service_account_name;
    let automounts = spec.automount_service_account_token != Some(false);
    let has_token = !name.is_empty() && (automounts || tokens(spec).next().is_some());
    has_token.then(|| Key::new(Kind::ServiceAccount, namespace, name))
}

/// Returns the names of the persistent volume claims that the pod uses, without duplicates.
pub fn claims(spec: &PodSpec) -> BTreeSet<&str> {
    let sources = spec.volumes.iter().filter_map(|volume| volume.persistent_volume_claim.as_ref());
    sources.map(|claim| claim.claim_name.as_str()).collect()
}

/// Returns the images of the pod's init containers, containers and image volumes, as written.
pub fn images(spec: &PodSpec) -> impl Iterator<Item = &str> {
    let containers = spec.init_containers.iter().chain(&spec.containers);
    let volumes = spec.volumes.iter().filter_map(|volume| volume.image.as_ref());
    containers
        .map(|container| container.image.as_str())
        .chain(volumes.map(|source| source.reference.as_str()))
        .filter(|image| !image.is_empty())
}

/// Returns the service account tokens that the pod's volumes request.
pub fn tokens(spec: &PodSpec) -> impl Iterator<Item = &ServiceAccountTokenProjection> {
    let projected = spec.volumes.iter().filter_map(|volume| volume.projected.as_ref());
    let parts = projected.flat_map(|projected| &projected.sources);
    parts.filter_map(|part| part.service_account_token.as_ref())
}

/// Returns the objects for which the author of a write needs permission. A user who controls what a
/// sandbox runs can read everything that it is given, and can act with its service account. The
/// result is empty if the pod spec is unchanged.
#[must_use]
pub fn newly_given(before: Option<&Object>, after: &Object) -> BTreeSet<Key> {
    let (Some(spec), Some(metadata)) = (spec_of(after), after.metadata()) else {
        return BTreeSet::new();
    };
    let mut exposed = of(&metadata.namespace, spec);
    exposed.extend(service_account(&metadata.namespace, spec));
    if exposed.is_empty()
        || before.and_then(spec_of).is_some_and(|before| is_same_spec(before, spec))
    {
        return BTreeSet::new();
    }
    exposed
}

/// Returns a pod's lists of containers, each with its field name.
#[must_use]
pub fn container_lists(spec: &PodSpec) -> [(&'static str, &[crate::v1::Container]); 3] {
    [
        ("containers", &spec.containers),
        ("initContainers", &spec.init_containers),
        ("ephemeralContainers", &spec.ephemeral_containers),
    ]
}

fn referenced_objects(spec: &PodSpec) -> impl Iterator<Item = (Kind, &str)> {
    let containers =
        spec.init_containers.iter().chain(&spec.containers).chain(&spec.ephemeral_containers);
    let variables = containers.flat_map(|container| {
        let sources = container.env.iter().filter_map(|variable| variable.value_from.as_ref());
        sources
            .flat_map(env_var_references)
            .chain(container.env_from.iter().flat_map(env_from_references))
    });
    variables.chain(spec.volumes.iter().flat_map(volume_references))
}

fn env_var_references(source: &EnvVarSource) -> impl Iterator<Item = (Kind, &str)> {
    let secret =
        source.secret_key_ref.as_ref().map(|reference| (Kind::Secret, reference.name.as_str()));
    let map = source
        .config_map_key_ref
        .as_ref()
        .map(|reference| (Kind::ConfigMap, reference.name.as_str()));
    secret.into_iter().chain(map)
}

fn env_from_references(source: &EnvFromSource) -> impl Iterator<Item = (Kind, &str)> {
    let secret =
        source.secret_ref.as_ref().map(|reference| (Kind::Secret, reference.name.as_str()));
    let map =
        source.config_map_ref.as_ref().map(|reference| (Kind::ConfigMap, reference.name.as_str()));
    secret.into_iter().chain(map)
}

fn volume_references(volume: &Volume) -> impl Iterator<Item = (Kind, &str)> {
    let secret = volume.secret.as_ref().map(|source| (Kind::Secret, source.secret_name.as_str()));
    let map = volume.config_map.as_ref().map(|source| (Kind::ConfigMap, source.name.as_str()));
    let parts = volume.projected.iter().flat_map(|projected| &projected.sources);
    let parts = parts.flat_map(|part| {
        let secret = part.secret.as_ref().map(|source| (Kind::Secret, source.name.as_str()));
        let map = part.config_map.as_ref().map(|source| (Kind::ConfigMap, source.name.as_str()));
        secret.into_iter().chain(map)
    });
    secret.into_iter().chain(map).chain(parts)
}

/// Returns the spec of a pod, or of an object's pod template.
#[must_use]
pub fn spec_of(object: &Object) -> Option<&PodSpec> {
    match object.body.as_ref()? {
        Body::Pod(pod) => pod.spec.as_ref(),
        // This includes the template of a ControllerRevision, because a workload can be rolled back
        // to it.
        _ => object.template()?.spec.as_ref(),
    }
}

/// Whether two specs are equal, ignoring the node and the fields that control whether and how long
/// the pod runs. Binding sets the node, and manifests omit it.
pub(crate) fn is_same_spec(before: &PodSpec, after: &PodSpec) -> bool {
    let comparable = |spec: &PodSpec| PodSpec {
        node_name: String::new(),
        run_state: String::new(),
        expiry: None,
        idle: None,
        recovery: None,
        move_request: None,
        ..spec.clone()
    };
    comparable(before) == comparable(after)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest;

    fn pod(spec_fields: &str) -> Object {
        let text = format!(
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: p, namespace: n}}\nspec: {{{spec_fields}}}"
        );
        manifest::from_yaml(&text).unwrap().remove(0)
    }

    const WITH_REFERENCES: &str = "containers: [{name: main, envFrom: [{secretRef: {name: a}}, {configMapRef: {name: b}}], env: [
        {name: A, value: x}, {name: B, valueFrom: {secretKeyRef: {name: c, key: k}}},
        {name: C, valueFrom: {configMapKeyRef: {name: b, key: k}}}]}]";

    #[test]
    fn every_object_that_a_container_names_is_found_once() {
        let object = pod(WITH_REFERENCES);
        let spec = spec_of(&object).unwrap();
        let found: Vec<String> = of("n", spec).iter().map(ToString::to_string).collect();
        assert_eq!(found.len(), 3, "{found:?}");
        for (kind, name) in [(Kind::Secret, "a"), (Kind::Secret, "c"), (Kind::ConfigMap, "b")] {
            assert!(
                names(spec, kind, name) && of("n", spec).contains(&Key::new(kind, "n", name)),
                "{kind} {name}"
            );
        }
        assert!(!names(spec, Kind::Secret, "b") && !names(spec, Kind::ConfigMap, "a"));
    }

    #[test]
    fn a_changed_spec_requires_permission_again_but_a_changed_label_does_not() {
        let before = pod(WITH_REFERENCES);
        assert_eq!(newly_given(None, &before).len(), 3);
        let mut labelled = before.clone();
        labelled.metadata_mut().unwrap().labels.insert("a".into(), "b".into());
        assert_eq!(newly_given(Some(&before), &labelled), BTreeSet::new());
        let mut bound = before.clone();
        let Some(Body::Pod(inner)) = &mut bound.body else {
            unreachable!("the object must be a pod")
        };
        inner.spec.as_mut().unwrap().node_name = "n1".into();
        assert_eq!(
            newly_given(Some(&bound), &labelled),
            BTreeSet::new(),
            "the node name is ignored, because manifests omit it"
        );
        let other = pod(&WITH_REFERENCES.replace("name: main", "name: main, command: [env]"));
        assert_eq!(
            newly_given(Some(&before), &other).len(),
            3,
            "a new command could expose the values"
        );
        assert_eq!(newly_given(None, &pod("containers: [{name: main}]")), BTreeSet::new());
        let with_account =
            newly_given(None, &pod("serviceAccountName: robot, containers: [{name: main}]"));
        assert_eq!(with_account, [Key::new(Kind::ServiceAccount, "n", "robot")].into());
        let without_token =
            "serviceAccountName: robot, automountServiceAccountToken: false, containers: []";
        assert_eq!(newly_given(None, &pod(without_token)), BTreeSet::new());
        let with_token_volume = "serviceAccountName: robot, automountServiceAccountToken: false, containers: [], volumes: [{name: v, \
                      projected: {sources: [{serviceAccountToken: {path: t}}]}}]";
        assert_eq!(
            newly_given(None, &pod(with_token_volume)),
            with_account,
            "a projected volume also provides a token"
        );
    }

    #[test]
    fn references_of_volumes_and_init_containers_are_included() {
        let object = pod(
            "volumes: [{name: a, secret: {secretName: a}}, {name: b, configMap: {name: b}}, {name: c, projected: {sources: \
             [{secret: {name: c}}, {configMap: {name: d}}]}}], initContainers: [{name: i, envFrom: [{secretRef: {name: e}}]}]",
        );
        let found: Vec<_> = newly_given(None, &object).into_iter().map(|key| key.name).collect();
        assert_eq!(found, ["b", "d", "a", "c", "e"]);
    }

    #[test]
    fn the_node_needs_pull_secrets_but_the_author_needs_no_permission_for_them() {
        let object = pod("imagePullSecrets: [{name: a}], containers: [{name: main}]");
        let spec = spec_of(&object).unwrap();
        assert!(names(spec, Kind::Secret, "a") && !names(spec, Kind::ConfigMap, "a"));
        assert_eq!(newly_given(None, &object), BTreeSet::new());
        assert_eq!(pull_secrets("n", spec).collect::<Vec<_>>(), [Key::new(Kind::Secret, "n", "a")]);
    }
}
