//! Tests of volume contents, and of the errors for missing sources.

use boss_proto::{
    key::Key,
    manifest,
    v1::{Object, object::Body},
};

use super::*;

const CANARY: &str = "canary-47";

fn pod(volume: &str) -> v1::Pod {
    let text = format!(
        "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: p, namespace: n, labels: {{app: web, tier: a b}}}}\n\
         spec: {{volumes: [{{name: v, {volume}}}], containers: [{{name: main, resources: {{limits: {{memory: 64Mi}}}}}}]}}"
    );
    match manifest::from_yaml(&text).unwrap().remove(0) {
        Object { body: Some(Body::Pod(pod)), .. } => *pod,
        other => panic!("{other:?}"),
    }
}

fn fetched_objects() -> FetchedObjects {
    let content = |pairs: &[(&str, &'static str)]| {
        let pairs = pairs
            .iter()
            .map(|(key, text)| ((*key).to_owned(), Bytes::from_static(text.as_bytes())));
        Some(pairs.collect())
    };
    [
        (Key::new(Kind::ConfigMap, "n", "m"), content(&[("a.conf", "a"), ("b", "b")])),
        (Key::new(Kind::Secret, "n", "s"), content(&[("token", CANARY)])),
        (Key::new(Kind::Secret, "n", "gone"), None),
    ]
    .into()
}

fn resolve_volume(volume: &str) -> Result<Content, String> {
    let pod = pod(volume);
    let projection = ServiceAccountTokenProjection { path: "jwt".to_owned(), ..Default::default() };
    let sources = Sources {
        pod: &pod,
        node: Node { name: "node-1", address: "10.0.0.1", allocatable: Default::default() },
        fetched: &fetched_objects(),
        tokens: &[(projection, "x.y.z".to_owned())],
        claims: &[("data".to_owned(), Uid::from("u1"))].into(),
    };
    resolve_all(&sources, Start::New)
        .map(|mut volumes| volumes.remove(0).1)
        .map_err(|error| error.to_string())
}

/// Checks the files of a volume, each written as PATH=TEXT:MODE.
#[track_caller]
fn check(volume: &str, expected_medium: Medium, expected: &[&str]) {
    match resolve_volume(volume) {
        Ok(Content::Files { medium, files }) => {
            let line = |(path, file): (&PathBuf, &File)| {
                let text = String::from_utf8_lossy(&file.bytes);
                format!("{}={text}:{:o}", path.display(), file.mode)
            };
            assert_eq!(files.iter().map(line).collect::<Vec<_>>(), expected, "{volume}");
            assert_eq!(medium, expected_medium, "{volume}");
        }
        other => panic!("{volume}: {other:?}"),
    }
}

#[track_caller]
fn check_missing(volume: &str, expected: &str) {
    let error = resolve_volume(volume).unwrap_err();
    assert_eq!(error, format!("volume \"v\": {expected}"));
}

#[test]
fn keys_become_files_with_the_requested_modes() {
    check("configMap: {name: m}", Medium::Disk, &["a.conf=a:644", "b=b:644"]);
    check(
        "configMap: {name: m, defaultMode: 0600, items: [{key: b, path: x/y}, {key: a.conf, path: z, mode: 0444}]}",
        Medium::Disk,
        &["x/y=b:600", "z=a:444"],
    );
    check("secret: {secretName: s}", Medium::Memory, &[&format!("token={CANARY}:644")]);
}

#[test]
fn several_sources_share_one_directory() {
    check(
        "projected: {sources: [{configMap: {name: m, items: [{key: b, path: b}]}}, {secret: {name: s, items: [{key: token, path: s/t}]}}, \
         {downwardAPI: {items: [{path: labels, fieldRef: {fieldPath: metadata.labels}}]}}, {serviceAccountToken: {path: jwt}}]}",
        Medium::Memory,
        &[
            "b=b:644",
            "jwt=x.y.z:644",
            "labels=app=\"web\"\ntier=\"a b\":644",
            &format!("s/t={CANARY}:644"),
        ],
    );
}

#[test]
fn downward_api_files_contain_the_pods_fields() {
    check(
        "downwardAPI: {items: [{path: name, fieldRef: {fieldPath: metadata.name}}, {path: app, fieldRef: {fieldPath: \"metadata.labels['app']\"}}, \
         {path: memory, resourceFieldRef: {containerName: main, resource: limits.memory, divisor: 1Mi}}]}",
        Medium::Disk,
        &["app=web:644", "memory=64:644", "name=p:644"],
    );
}

#[test]
fn a_missing_source_is_an_error_unless_it_is_optional() {
    check_missing(
        "secret: {secretName: gone}",
        "Secret gone does not exist: create it, and the pod starts automatically",
    );
    check_missing(
        "configMap: {name: m, items: [{key: c, path: c}]}",
        "ConfigMap m has no key \"c\": add it, and the pod starts automatically",
    );
    check("secret: {secretName: gone, optional: true}", Medium::Memory, &[]);
    check(
        "configMap: {name: m, optional: true, items: [{key: c, path: c}, {key: b, path: b}]}",
        Medium::Disk,
        &["b=b:644"],
    );
}

#[test]
fn a_file_cannot_also_be_a_directory() {
    let error =
        resolve_volume("configMap: {name: m, items: [{key: b, path: x}, {key: b, path: x/y}]}");
    assert!(error.unwrap_err().contains("x cannot be both a file and a parent directory of x/y"));
}

#[test]
fn a_memory_volume_is_capped_at_the_pods_memory_limit() {
    let limit = |volume: &str| match resolve_volume(volume) {
        Ok(Content::Empty { medium, bytes_max, .. }) => (medium, bytes_max),
        other => panic!("{other:?}"),
    };
    assert_eq!(limit("emptyDir: {}"), (Medium::Disk, None));
    assert_eq!(limit("emptyDir: {sizeLimit: 1Gi}"), (Medium::Disk, Some(1 << 30)));
    assert_eq!(limit("emptyDir: {medium: Memory}"), (Medium::Memory, Some(64 << 20)));
    let with_size_limit = "emptyDir: {medium: Memory, sizeLimit: 1Mi}";
    assert_eq!(limit(with_size_limit), (Medium::Memory, Some(1 << 20)));
}

#[test]
fn a_claim_resolves_to_the_directory_of_its_uid() {
    let content = resolve_volume("persistentVolumeClaim: {claimName: data, readOnly: true}");
    let holder = "n/p".to_owned();
    assert_eq!(content, Ok(Content::Claimed { claim: Uid::from("u1"), holder, read_only: true }));
}
