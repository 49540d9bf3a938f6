//! Secrets are returned in plaintext to authorized readers and appear in plaintext nowhere else.

use std::{
    path::Path,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    time::Duration,
};

use boss_proto::v1::{
    ApplyRequest, CreateRequest, GetRequest, ListRequest, Object, PatchRequest,
    SaveSnapshotRequest, SealingKey, UpdateRequest, WatchRequest, WriteResponse,
    cluster_client::ClusterClient, object::Body, save_snapshot_response, watch_response,
};
use tonic::{Code, Response, Status};

use crate::support::*;

const CANARY: &str = "canary-7f3a91-in-clear-text";
const OTHER_CANARY: &str = "second-canary-55b0c2";

fn manifest(value: &str) -> String {
    format!("kind: Secret\nmetadata: {{name: s}}\nstringData: {{password: {value}, user: anna}}")
}

fn secret_value(object: &Object, name: &str) -> Option<String> {
    let Some(Body::Secret(secret)) = &object.body else { panic!("not a Secret") };
    assert!(
        secret.sealed.is_none() && secret.string_data.is_empty(),
        "only servers see the sealed form"
    );
    secret.data.get(name).map(|value| String::from_utf8(value.to_vec()).unwrap())
}

pub(crate) async fn create_when_key_is_active(registry: &mut Registry, yaml: &str) -> Object {
    let created = std::cell::RefCell::new(None);
    eventually("a sealing key that every server holds", || async {
        let request = CreateRequest { object: Some(object(yaml)), ..CreateRequest::default() };
        match registry.clone().create(request).await {
            Ok(response) => {
                *created.borrow_mut() = response.into_inner().object;
                true
            }
            Err(status) => {
                assert_eq!(status.code(), Code::Unavailable, "{status:?}");
                false
            }
        }
    })
    .await;
    created.into_inner().unwrap()
}

async fn read_secret(registry: &mut Registry) -> Object {
    get(registry, key("Secret", "default", "s")).await.unwrap()
}

/// Collects the files below `dir` that contain `needle`.
fn find_files_containing(dir: &Path, needle: &str, found: &mut Vec<String>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            find_files_containing(&path, needle, found);
        } else if String::from_utf8_lossy(&std::fs::read(&path).unwrap_or_default())
            .contains(needle)
        {
            found.push(path.display().to_string());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_is_readable_on_every_server_and_never_on_disk_in_plaintext() {
    let cluster = Cluster::start(3).await;
    let mut admin = cluster.admin(1);
    // Write through a server that may have to forward the request. The ConfigMap proves that the
    // search finds plaintext.
    let response = create_when_key_is_active(&mut admin, &manifest(CANARY)).await;
    assert_eq!(
        secret_value(&response, "password"),
        None,
        "a write response contains no secret value"
    );
    create(
        &mut admin,
        object("kind: ConfigMap\nmetadata: {name: c}\ndata: {key: plain-canary-1c}"),
    )
    .await
    .unwrap();
    for index in 0..3 {
        let mut reader = cluster.admin(index);
        assert_eq!(
            secret_value(&read_secret(&mut reader).await, "password").as_deref(),
            Some(CANARY)
        );
        let list = ListRequest { kind: "Secret".into(), ..ListRequest::default() };
        let listed = reader.list(list).await.unwrap().into_inner().items;
        assert_eq!(secret_value(&listed[0], "user").as_deref(), Some("anna"));
    }
    for index in 0..3 {
        let dir = data_dir(&cluster, index);
        let mut found = Vec::new();
        find_files_containing(&dir, CANARY, &mut found);
        assert_eq!(found, Vec::<String>::new());
        eventually("the config map on disk", || async {
            let mut found = Vec::new();
            find_files_containing(&dir, "plain-canary-1c", &mut found);
            !found.is_empty()
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_saved_snapshot_contains_no_secret_in_plaintext() {
    let cluster = Cluster::start(1).await;
    let mut admin = cluster.admin(0);
    create_when_key_is_active(&mut admin, &manifest(CANARY)).await;
    create(
        &mut admin,
        object("kind: ConfigMap\nmetadata: {name: c}\ndata: {key: plain-canary-2d}"),
    )
    .await
    .unwrap();
    let identity = Some((&cluster.ca, "user", "root", ["system:admins"].as_slice()));
    let mut client = ClusterClient::new(cluster.channel(0, identity));
    let mut parts =
        client.save_snapshot(SaveSnapshotRequest::default()).await.unwrap().into_inner();
    let mut file = Vec::new();
    while let Some(part) = parts.message().await.unwrap() {
        if let Some(save_snapshot_response::Part::Chunk(chunk)) = part.part {
            file.extend_from_slice(&chunk);
        }
    }
    let decompressed = decompress_frames(&file);
    let contains = |text: &str| {
        [&file, &decompressed]
            .iter()
            .any(|bytes| bytes.windows(text.len()).any(|window| window == text.as_bytes()))
    };
    assert!(contains("plain-canary-2d"), "the search must find plaintext");
    assert!(!contains(CANARY), "the snapshot contains a secret in plaintext");
}

/// Returns the decompressed contents of all zstd frames in a file.
fn decompress_frames(file: &[u8]) -> Vec<u8> {
    const MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
    let frame_starts = file
        .windows(MAGIC.len())
        .enumerate()
        .filter(|(_, window)| *window == MAGIC)
        .map(|(at, _)| at);
    let mut all = Vec::new();
    for at in frame_starts {
        // A false match of the magic number fails to decode and is ignored.
        if let Ok(decoder) = zstd::stream::read::Decoder::new(&file[at..]) {
            let _ = std::io::Read::read_to_end(&mut decoder.single_frame(), &mut all);
        }
    }
    all
}

/// Returns a client that may write Secrets but not read them.
async fn write_only_client(cluster: &Cluster) -> Registry {
    let mut admin = cluster.admin(0);
    let role = "kind: ClusterRole\nmetadata: {name: writer}\nrules: [{verbs: [create, update, patch], resources: [secrets]}]";
    create(&mut admin, object(role)).await.unwrap();
    let binding = "kind: ClusterRoleBinding\nmetadata: {name: writer}\nroleRef: {kind: ClusterRole, name: writer}\n\
                   subjects: [{kind: User, name: will}]";
    create(&mut admin, object(binding)).await.unwrap();
    cluster.registry(0, Some(cluster.token("will", &[])))
}

/// Returns the parts of a response that could depend on the stored object: whether the object would
/// change and the number of its field managers, or the error message.
fn observable_outcome(
    response: Result<Response<WriteResponse>, Status>,
    stored: &Object,
) -> Result<(bool, usize), String> {
    let object =
        response.map_err(|status| status.message().to_owned())?.into_inner().object.unwrap();
    let returned = object.metadata().unwrap();
    let stored = stored.metadata().unwrap();
    Ok((returned.resource_version != stored.resource_version, returned.managed_fields.len()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_only_user_cannot_confirm_guesses_about_a_secret() {
    let cluster = Cluster::start(1).await;
    let mut admin = cluster.admin(0);
    create_when_key_is_active(&mut admin, "kind: Secret\nmetadata: {name: other}").await;
    // The Base64 encodings of 1234 and 5678.
    let right = "MTIzNA==";
    let wrong = "NTY3OA==";
    let apply = |value: &str, manager: &str| {
        let head = r#""apiVersion":"boss.dev/v1","kind":"Secret","metadata":{"name":"s"}"#;
        let manifest = format!(r#"{{{head},"data":{{"pin":"{value}"}}}}"#);
        let dry_run = manager != "ops-7";
        ApplyRequest {
            manifest: manifest.into(),
            field_manager: manager.into(),
            dry_run,
            ..ApplyRequest::default()
        }
    };
    admin.apply(apply(right, "ops-7")).await.unwrap();
    let stored = read_secret(&mut admin).await;
    let mut writer = write_only_client(&cluster).await;
    let mut outcomes = Vec::new();
    for guess in [right, wrong] {
        let secret =
            object(&format!("kind: Secret\nmetadata: {{name: s}}\ndata: {{pin: {guess}}}"));
        let update =
            UpdateRequest { object: Some(secret), dry_run: true, ..UpdateRequest::default() };
        let patch = PatchRequest {
            key: Some(key("Secret", "default", "s")),
            merge_patch: format!(r#"{{"data":{{"pin":"{guess}"}}}}"#).into(),
            dry_run: true,
            ..PatchRequest::default()
        };
        // A user with read permission learns that nothing would change.
        let (changes, _) = observable_outcome(admin.update(update.clone()).await, &stored).unwrap();
        assert_eq!(changes, guess == wrong);
        outcomes.push([
            observable_outcome(writer.update(update).await, &stored),
            observable_outcome(writer.patch(patch).await, &stored),
            observable_outcome(writer.apply(apply(guess, "will")).await, &stored),
        ]);
    }
    assert_eq!(outcomes[0], outcomes[1]);
    assert_eq!(outcomes[0][..2], [Ok((true, 0)), Ok((true, 0))]);
    assert!(
        outcomes[0][2].as_ref().is_err_and(|conflict| conflict.contains("ops-7")),
        "{outcomes:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_is_returned_only_to_users_with_read_permission() {
    let cluster = Cluster::start(1).await;
    let mut admin = cluster.admin(0);
    create_when_key_is_active(&mut admin, &manifest(CANARY)).await;
    let mut writer = write_only_client(&cluster).await;
    let result = get(&mut writer, key("Secret", "default", "s")).await;
    assert_eq!(result.unwrap_err().code(), Code::PermissionDenied);
    let patch = PatchRequest {
        key: Some(key("Secret", "default", "s")),
        merge_patch: br#"{"metadata":{"labels":{"a":"b"}}}"#.to_vec().into(),
        ..PatchRequest::default()
    };
    let response = writer.patch(patch).await.unwrap().into_inner().object.unwrap();
    assert_eq!(
        secret_value(&response, "password"),
        None,
        "patching a label must not reveal the value"
    );
    assert_eq!(secret_value(&read_secret(&mut admin).await, "password").as_deref(), Some(CANARY));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn patch_and_apply_of_secrets_work_and_are_idempotent() {
    let cluster = Cluster::start(1).await;
    let mut admin = cluster.admin(0);
    create_when_key_is_active(&mut admin, &manifest(CANARY)).await;
    let patch = |text: &str| PatchRequest {
        key: Some(key("Secret", "default", "s")),
        merge_patch: text.as_bytes().to_vec().into(),
        ..PatchRequest::default()
    };
    // "bmV3" is "new".
    let first =
        admin.patch(patch(r#"{"data":{"user":"bmV3"}}"#)).await.unwrap().into_inner().revision;
    let repeated =
        admin.patch(patch(r#"{"data":{"user":"bmV3"}}"#)).await.unwrap().into_inner().revision;
    assert_eq!(first, repeated, "an identical patch must not seal the secret again");
    let stored = read_secret(&mut admin).await;
    assert_eq!(secret_value(&stored, "user").as_deref(), Some("new"));
    assert_eq!(secret_value(&stored, "password").as_deref(), Some(CANARY));
    let apply = |value: &str| {
        let manifest = format!(
            r#"{{"apiVersion":"boss.dev/v1","kind":"Secret","metadata":{{"name":"s"}},"stringData":{{"token":"{value}"}}}}"#
        );
        ApplyRequest {
            manifest: manifest.into(),
            field_manager: "me".into(),
            ..ApplyRequest::default()
        }
    };
    let first = admin.apply(apply(OTHER_CANARY)).await.unwrap().into_inner().revision;
    let repeated = admin.apply(apply(OTHER_CANARY)).await.unwrap().into_inner().revision;
    assert_eq!(first, repeated);
    let stored = read_secret(&mut admin).await;
    assert_eq!(secret_value(&stored, "token").as_deref(), Some(OTHER_CANARY));
    assert_eq!(
        secret_value(&stored, "password").as_deref(),
        Some(CANARY),
        "fields of other managers are preserved"
    );
    let bad = admin.patch(patch(r#"{"data":{"pin":12345678}}"#)).await.unwrap_err();
    assert!(!bad.message().contains("12345678"), "{bad:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_returns_secrets_in_plaintext_like_a_read() {
    let cluster = Cluster::start(1).await;
    let mut admin = cluster.admin(0);
    create_when_key_is_active(&mut admin, &manifest(CANARY)).await;
    let request = WatchRequest {
        kind: "Secret".into(),
        namespace: "default".into(),
        ..WatchRequest::default()
    };
    let mut events = admin.watch(request).await.unwrap().into_inner();
    let first = tokio::time::timeout(TIMEOUT, events.message()).await.unwrap().unwrap().unwrap();
    let Some(watch_response::Body::Event(event)) = first.body else { panic!("{first:?}") };
    assert_eq!(secret_value(&event.object.unwrap(), "password").as_deref(), Some(CANARY));
}

/// Clients that write and read Secrets during a sealing key rotation.
struct Load<'a> {
    cluster: &'a Cluster,
    iterations: [AtomicUsize; 3],
    stopped: AtomicBool,
}

impl<'a> Load<'a> {
    fn new(cluster: &'a Cluster) -> Self {
        Self { cluster, iterations: Default::default(), stopped: AtomicBool::new(false) }
    }

    /// Repeatedly writes to one server and reads from the next. Any error other than `NO_LEADER`
    /// fails the test.
    async fn run(&self, index: usize) {
        let mut writer = self.cluster.admin(index);
        let reader = self.cluster.admin((index + 1) % 3);
        let name = format!("load-{index}");
        create(&mut writer, object(&format!("kind: Secret\nmetadata: {{name: {name}}}")))
            .await
            .unwrap();
        while !self.stopped.load(Ordering::SeqCst) {
            let iteration = self.iterations[index].fetch_add(1, Ordering::SeqCst).to_string();
            let patch = PatchRequest {
                key: Some(key("Secret", "default", &name)),
                merge_patch: format!(r#"{{"data":null,"stringData":{{"turn":"{iteration}"}}}}"#)
                    .into_bytes()
                    .into(),
                ..PatchRequest::default()
            };
            retry_on_no_leader(async || writer.clone().patch(patch.clone()).await).await;
            let request = || GetRequest {
                key: Some(key("Secret", "default", &name)),
                ..GetRequest::default()
            };
            let read = retry_on_no_leader(async || reader.clone().get(request()).await).await;
            assert_eq!(
                secret_value(&read.into_inner().object.unwrap(), "turn"),
                Some(iteration),
                "{name}"
            );
        }
    }

    /// Waits until each client has completed several more iterations.
    async fn wait_for_progress(&self) {
        let counts = || self.iterations.each_ref().map(|counter| counter.load(Ordering::SeqCst));
        let before = counts();
        let has_progressed = || before.iter().zip(counts()).all(|(before, now)| now > before + 5);
        eventually("more reads and writes", || async { has_progressed() }).await;
    }
}

/// Retries a request while the cluster has no leader. That can happen briefly on a busy machine and
/// is unrelated to the keys.
async fn retry_on_no_leader<T>(mut call: impl AsyncFnMut() -> Result<T, tonic::Status>) -> T {
    loop {
        match call().await {
            Ok(response) => return response,
            Err(status) => assert_eq!(error_info(&status).reason, "NO_LEADER", "{status:?}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_rotation_reseals_all_secrets_under_load_without_failed_requests() {
    let cluster = Cluster::prepare_with_long_timeouts(3).start_all().await;
    create_when_key_is_active(&mut cluster.admin(0), &manifest(CANARY)).await;
    let load = Load::new(&cluster);
    let rotating = async {
        load.wait_for_progress().await;
        replace_sealing_key(&cluster, &load).await;
        load.stopped.store(true, Ordering::SeqCst);
    };
    tokio::join!(load.run(0), load.run(1), load.run(2), rotating);
    for index in 0..3 {
        assert_eq!(
            secret_value(&read_secret(&mut cluster.admin(index)).await, "password").as_deref(),
            Some(CANARY)
        );
    }
}

async fn sealing_keys(mut registry: Registry) -> Vec<SealingKey> {
    let list = ListRequest { kind: "SealingKey".into(), ..ListRequest::default() };
    let items =
        retry_on_no_leader(async || registry.list(list.clone()).await).await.into_inner().items;
    items
        .into_iter()
        .filter_map(|object| {
            <SealingKey as boss_proto::object::Resource>::try_from_object(object).ok()
        })
        .collect()
}

/// Rotates the sealing key as an operator does: adds a new line to the key file, requests the
/// rotation, and removes the old line.
async fn replace_sealing_key(cluster: &Cluster, load: &Load<'_>) {
    let admin = cluster.admin(0);
    let old = sealing_keys(admin.clone()).await.remove(0).metadata.unwrap().name;
    let path = cluster.sealing_keys();
    let text = std::fs::read_to_string(&path).unwrap();
    let newer = format!("{}{text}", boss_base::sealing::new_key_line().unwrap());
    boss_base::files::write_atomic(&path, newer.as_bytes(), boss_base::files::PRIVATE).unwrap();
    let patch = PatchRequest {
        key: Some(key("SealingKey", "", &old)),
        merge_patch: br#"{"metadata":{"annotations":{"boss.dev/rotate":"now"}}}"#.to_vec().into(),
        ..PatchRequest::default()
    };
    retry_on_no_leader(async || admin.clone().patch(patch.clone()).await).await;
    eventually("the retirement of the old key", || async {
        sealing_keys(admin.clone()).await.iter().any(|key| {
            let spec = key.spec.clone().unwrap_or_default();
            key.metadata.as_ref().unwrap().name == old
                && spec.phase == "Retired"
                && spec.remaining == 0
        })
    })
    .await;
    load.wait_for_progress().await;
    // The old key can now be removed from the file.
    let newest = newer.lines().next().unwrap().to_owned() + "\n";
    boss_base::files::write_atomic(&path, newest.as_bytes(), boss_base::files::PRIVATE).unwrap();
    load.wait_for_progress().await;
}
