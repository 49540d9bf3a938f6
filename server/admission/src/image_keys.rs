//! Admission in namespaces that require signed images. A new pod gets the keys of its namespace, and
//! its node verifies the signatures. Pure.

use base64::{Engine, engine::general_purpose::STANDARD};
use boss_base::public_key::PublicKey;
use boss_proto::{
    builds::STEP_ANNOTATION,
    intent::SandboxClass,
    key::Key,
    kind::Kind,
    object::Resource,
    snapshots,
    v1::{Namespace, Pod, PodSnapshot, PodSpec},
};
use boss_raft_state::{ApplyVersion, View};

use super::{AdmissionContext, Report};

/// The namespace annotation with the trusted public keys, as PEM.
const ANNOTATION: &str = "boss.dev/image-keys";
/// Every pod has a copy of the keys.
const KEYS_MAX: usize = 8;

/// Returns the keys of which one must have signed each image; empty if none is required.
pub fn required(view: &View, namespace: &str) -> Vec<String> {
    let namespace = view.get(&Key::cluster(Kind::Namespace, namespace));
    let pem = namespace.and_then(|record| record.metadata().annotations.get(ANNOTATION));
    pem.map(|pem| split_pem(pem)).unwrap_or_default()
}

/// Explains why a namespace that requires these keys cannot use the snapshot, if it cannot.
pub fn snapshot_obstacle(snapshot: &PodSnapshot, required: &[String]) -> Option<String> {
    let name = &snapshot.metadata.as_ref()?.name;
    (!satisfies(&snapshot.spec.as_ref()?.image_keys, required)).then(|| {
        format!(
            "the namespace requires signed images, and snapshot {name} is not of a pod that was verified with its keys: \
             push the snapshot to a registry, and sign it"
        )
    })
}

/// Whether an image that any of `keys` has signed meets the requirement.
fn satisfies(keys: &[String], required: &[String]) -> bool {
    required.is_empty() || (!keys.is_empty() && keys.iter().all(|key| required.contains(key)))
}

/// Returns the base64 of each key. Other text becomes a key that verifies nothing.
fn split_pem(pem: &str) -> Vec<String> {
    // Editors on Windows start each file with a byte order mark.
    let pem = pem.replace('\u{feff}', "");
    let blocks = pem.trim().split_terminator("-----END PUBLIC KEY-----");
    blocks
        .map(|block| block.trim().trim_start_matches("-----BEGIN PUBLIC KEY-----"))
        .map(|body| body.split_whitespace().collect())
        .collect()
}

impl AdmissionContext<'_> {
    /// Validates the keys of a namespace if they change.
    pub(super) fn check_image_keys(
        &self,
        old: Option<&Namespace>,
        new: &Namespace,
        report: &mut Report,
    ) {
        let pem = |namespace: &Namespace| {
            namespace.metadata.as_ref()?.annotations.get(ANNOTATION).cloned()
        };
        let Some(text) = pem(new).filter(|_| pem(new) != old.and_then(pem)) else { return };
        let field = format!("metadata.annotations[{ANNOTATION:?}]");
        let keys = split_pem(&text);
        let parse = |key: &String| PublicKey::from_der(&STANDARD.decode(key).ok()?);
        if self.view.apply_version() < ApplyVersion::WITH_EXTENSIONS {
            report.add(field, "needs apply version 11", "finish the upgrade of the servers");
        } else if !(1..=KEYS_MAX).contains(&keys.len()) {
            let hint = format!("give 1 to {KEYS_MAX}, or remove the annotation");
            report.add(field, format!("has {} keys", keys.len()), hint);
        } else if let Some(index) = keys.iter().position(|key| parse(key).is_none()) {
            let problem =
                format!("entry {} is not an ECDSA (P-256, P-384) or RSA public key", index + 1);
            report.add(field, problem, "use the contents of cosign.pub");
        }
    }

    /// Sets the keys of a pod, and rejects new images that its node would not verify with the
    /// current keys of the namespace.
    pub(super) fn fill_image_keys(
        &self,
        key: &Key,
        old: Option<&Pod>,
        pod: &mut Pod,
        report: &mut Report,
    ) {
        let (Some(metadata), Some(spec)) = (&pod.metadata, &mut pod.spec) else { return };
        let required = required(self.view, &key.namespace);
        let stored = old.and_then(|old| old.spec.as_ref());
        // The build has verified its base images. A step has no keys, so its snapshots are not trusted.
        if stored.is_none()
            && metadata.annotations.contains_key(STEP_ANNOTATION)
            && images(spec).iter().all(|(_, image)| snapshots::name_of(image).is_some())
        {
            return spec.image_keys.clear();
        }
        if stored.is_none() && !spec.image_keys.is_empty() && spec.image_keys != required {
            let message =
                format!("spec.imageKeys is replaced by the namespace's annotation {ANNOTATION}");
            self.warn("image-keys", message);
        }
        spec.image_keys.clone_from(stored.map_or(&required, |stored| &stored.image_keys));
        if required.is_empty() {
            return;
        }
        let admitted = stored.map(images).unwrap_or_default();
        for (field, image) in images(spec).into_iter().filter(|entry| !admitted.contains(entry)) {
            if let Some(problem) = self.image_obstacle(&key.namespace, spec, image, &required) {
                report.add(field, problem, "");
            }
        }
    }

    fn image_obstacle(
        &self,
        namespace: &str,
        spec: &PodSpec,
        image: &str,
        required: &[String],
    ) -> Option<String> {
        let is_verified = satisfies(&spec.image_keys, required);
        let snapshot = snapshots::name_of(image)
            .and_then(|name| self.view.get(&Key::new(Kind::PodSnapshot, namespace, name)))
            .and_then(|record| PodSnapshot::from_object(&record.object));
        let problem = match snapshot {
            _ if image.is_empty() => "the pod has no image from a registry: run it from one",
            Some(snapshot) => return snapshot_obstacle(snapshot, required),
            // The node also checks a snapshot, which may be created later.
            None if is_verified => return None,
            None => "the pod was created before the current keys were set: create it again",
        };
        Some(format!("namespace {namespace} requires signed images, and {problem}"))
    }

    /// Records the keys of a snapshot's source pod.
    pub(super) fn fill_snapshot_keys(
        &self,
        key: &Key,
        old: Option<&PodSnapshot>,
        snapshot: &mut PodSnapshot,
    ) {
        let Some(spec) = &mut snapshot.spec else { return };
        let keys = match old {
            Some(old) => old.spec.as_ref().map(|stored| &stored.image_keys),
            None => self
                .view
                .get(&Key::new(Kind::Pod, &*key.namespace, &*spec.pod_name))
                .and_then(|record| Some(&record.pod()?.spec.as_ref()?.image_keys)),
        };
        spec.image_keys = keys.cloned().unwrap_or_default();
    }
}

/// Returns the field and the image of each container and image volume. The image is empty if the node pulls none.
fn images(spec: &PodSpec) -> Vec<(String, &str)> {
    let is_pulled =
        !matches!(SandboxClass::resolve(spec), Ok(SandboxClass::Process | SandboxClass::Remote));
    let artifact = spec.artifact.as_ref().map_or("", |artifact| artifact.image.as_str());
    let mut images = Vec::new();
    for (list, containers) in [
        ("containers", &spec.containers),
        ("initContainers", &spec.init_containers),
        ("ephemeralContainers", &spec.ephemeral_containers),
    ] {
        for (index, container) in containers.iter().enumerate() {
            let image =
                if container.image.is_empty() { artifact } else { container.image.as_str() };
            images
                .push((format!("spec.{list}[{index}].image"), if is_pulled { image } else { "" }));
        }
    }
    for (index, volume) in spec.volumes.iter().enumerate() {
        if let Some(source) = &volume.image {
            images.push((
                format!("spec.volumes[{index}].image.reference"),
                source.reference.as_str(),
            ));
        }
    }
    if spec.containers.is_empty() {
        images.push(("spec.artifact.image".to_owned(), if is_pulled { artifact } else { "" }));
    }
    images
}
