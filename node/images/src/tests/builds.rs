//! Tests the build steps that need no sandbox, and the storage of build contexts.

use std::{collections::BTreeSet, fs::File, time::SystemTime};

use boss_dockerfile::{Copy, Dockerfile, Operation, Planned};
use boss_proto::v1;
use prost::Message;

use super::*;
use crate::build::{Area, CopyFrom, Step, children, mount_points};

const NAMESPACE: &str = "team";

fn parse(instruction: &str) -> Copy {
    let dockerfile = Dockerfile::parse(&format!("FROM scratch\n{instruction}")).unwrap();
    let planned = dockerfile.plan(&Default::default(), &Default::default()).unwrap();
    let Planned::Ready(plan) = planned else { panic!("{instruction} needs an image") };
    let Operation::Copy(copy) = &plan.stages[0].steps[0].operation else { panic!("not a COPY") };
    copy.clone()
}

async fn upload(images: &Images, data: &[u8], end_of_file: bool) -> Vec<String> {
    let (sender, chunks) = tokio::sync::mpsc::channel(1);
    let data = data.to_vec().into();
    sender.try_send(v1::UploadContextRequest { data, end_of_file, ..Default::default() }).unwrap();
    drop(sender);
    images.store_context_files(NAMESPACE, chunks).await.unwrap()
}

/// Uploads a context, in which contents that begin with `->` stand for a symbolic link.
async fn context(images: &Images, files: &[(&str, &[u8])]) -> String {
    let mut entries = Vec::new();
    for (path, contents) in files {
        let mut entry =
            v1::ContextEntry { path: (*path).into(), mode: 0o644, ..Default::default() };
        entry.modified_seconds = rand::random::<u16>().into();
        match contents.strip_prefix(b"->") {
            Some(target) => entry.link_target = String::from_utf8_lossy(target).into(),
            None => entry.digest = upload(images, contents, true).await.remove(0),
        }
        entries.push(entry);
    }
    upload(images, &v1::ContextManifest { entries }.encode_to_vec(), true).await.remove(0)
}

async fn from_context(images: &Images, files: &[(&str, &[u8])]) -> Step {
    let manifest = context(images, files).await;
    Step { source: CopyFrom::Context { namespace: NAMESPACE.into(), manifest }, ..Step::default() }
}

async fn image(images: &Images, layers: &[Layer]) -> ImageGuard {
    images.import(std::io::Cursor::new(docker_archive("base", layers)), &[]).await.unwrap();
    get_local_image(images, "base").await.unwrap()
}

/// Runs the step, and returns the directory of its layer.
async fn run(images: &Images, instruction: &str, step: Step) -> Result<PathBuf, Error> {
    let uid = rand::random::<u64>().to_string();
    let operation = Some(Operation::Copy(parse(instruction)));
    images.build_step(Step { snapshot_uid: uid.clone(), operation, ..step }).await?;
    Ok(images.snapshot(&uid).unwrap().0.layers.last().unwrap().clone())
}

#[tokio::test]
async fn symbolic_links_in_sources_destinations_and_archives_never_reach_the_node() {
    let [dir, outside] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let images = open(dir.path());
    fs::write(outside.path().join("private"), "").unwrap();
    let absolute = outside.path().to_str().unwrap();
    for target in [absolute.to_owned(), "../".repeat(10) + absolute] {
        let link = format!("->{target}");
        let layer = || Layer::new().link("out", &target);
        let archive = layer().file("out/new", b"x", 0o644).tar();
        let files = [("out", link.as_bytes()), ("new", &b"x"[..]), ("archive", &archive[..])];
        let source = CopyFrom::Image(Box::new(image(&images, &[layer()]).await));
        for step in [from_context(&images, &files).await, Step { source, ..Step::default() }] {
            let error = run(&images, "COPY out/private /", step).await.unwrap_err();
            assert!(error.to_string().contains("symbolic link"), "{error}");
        }
        for instruction in ["COPY new /out/", "ADD archive /"] {
            let parent = Some(image(&images, &[layer()]).await);
            let step = Step { parent, ..from_context(&images, &files).await };
            let written = run(&images, instruction, step).await.unwrap();
            assert!(written.join(&absolute[1..]).join("new").is_file(), "{instruction}");
        }
    }
    assert_eq!(children(outside.path()).count(), 1);
}

#[tokio::test]
async fn a_copy_from_an_image_omits_deleted_files_and_keeps_links_and_parent_modes() {
    let dir = tempfile::tempdir().unwrap();
    let images = open(dir.path());
    let lower = Layer::new().directory("tmp", 0o1777).file("gone", b"", 0o644);
    let lower = lower.file("opaque/old", b"", 0o644).file("a", b"x", 0o4755).hard_link("b", "a");
    let upper = Layer::new().file(".wh.gone", b"", 0o644).file("opaque/.wh..wh..opq", b"", 0o644);
    let layers = [lower, upper];
    let source = CopyFrom::Image(Box::new(image(&images, &layers).await));
    let step = Step { source, parent: Some(image(&images, &layers).await), ..Step::default() };
    let copy = run(&images, "COPY / /tmp", step).await.unwrap().join("tmp");
    let metadata = |path: &str| copy.join(path).symlink_metadata();
    assert!(metadata("gone").is_err() && metadata("opaque/old").is_err());
    assert_eq!(metadata("a").unwrap().ino(), metadata("b").unwrap().ino());
    assert_eq!([".", "b"].map(|path| metadata(path).unwrap().mode() & 0o7777), [0o1777, 0o4755]);
}

#[tokio::test]
async fn a_failed_step_says_why_and_leaves_no_files() {
    let dir = tempfile::tempdir().unwrap();
    let images = open(dir.path());
    let large = Layer::new().file("large", &vec![1; 100_000], 0o644).tar();
    let escaping = Layer::new().file("../up", b"", 0o644).tar();
    let files: [(&str, &[u8]); 4] =
        [("loop", b"->loop"), ("large", &large), ("cut", &large[..900]), ("escaping", &escaping)];
    for (instruction, expected) in [
        ("COPY absent /", "not found"),
        ("COPY loop /", "too many levels"),
        ("COPY cut /.wh.etc", "reserve"),
        ("COPY large /", "50000"),
        ("ADD large /", "too large"),
        ("ADD cut /", "ends within"),
        ("ADD escaping /", "escapes"),
    ] {
        let step = Step { bytes_max: Some(50_000), ..from_context(&images, &files).await };
        let error = run(&images, instruction, step).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{instruction}: {error}");
    }
    assert_eq!(["new", "layers"].map(|name| children(&dir.path().join(name)).count()), [0, 0]);
}

#[tokio::test]
async fn a_checksum_covers_link_targets_but_neither_times_nor_other_files() {
    let dir = tempfile::tempdir().unwrap();
    let images = open(dir.path());
    let checksum = async |target: &[u8], other: &[u8]| {
        let files = [("link", &b"->dir"[..]), ("dir/file", target), ("other", other)];
        let manifest = context(&images, &files).await;
        images.checksum_context(NAMESPACE, manifest, vec![parse("COPY l* /")]).await.unwrap()
    };
    let first = checksum(b"1", b"1").await;
    assert_eq!(checksum(b"1", b"2").await, first);
    assert_ne!(checksum(b"2", b"1").await, first);
}

#[tokio::test]
async fn context_files_belong_to_one_namespace_and_expire_unless_they_are_used() {
    let dir = tempfile::tempdir().unwrap();
    let images = open(dir.path());
    assert!(upload(&images, b"incomplete", false).await.is_empty());
    let [used, unused] = [upload(&images, b"1", true).await, upload(&images, b"2", true).await];
    for file in children(&images.build_dir(Area::Contexts, NAMESPACE)) {
        File::open(file).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }
    assert_eq!(images.missing_context_files("other", used.clone()).await.unwrap(), used);
    assert!(images.missing_context_files(NAMESPACE, used.clone()).await.unwrap().is_empty());
    images.collect_build_files().await.unwrap();
    let both = [used, unused.clone()].concat();
    assert_eq!(images.missing_context_files(NAMESPACE, both).await.unwrap(), unused);
}

#[tokio::test]
async fn mount_points_are_the_missing_parts_of_resolved_targets() {
    let dir = tempfile::tempdir().unwrap();
    let layers = [Layer::new().directory("run", 0o755).link("var/run", "../run")];
    let image = image(&open(dir.path()), &layers).await;
    let created = mount_points(&image.layers, &["/var/run/secrets/a".into(), "/var".into()]);
    assert_eq!(created, BTreeSet::from(["run/secrets", "run/secrets/a"].map(PathBuf::from)));
}

#[tokio::test]
async fn steps_survive_a_restart_and_a_torn_journal_and_need_no_journal_after_a_save() {
    let dir = tempfile::tempdir().unwrap();
    let journal = dir.path().join("index.journal");
    let uids = ["a", "b", "c"];
    for uid in uids {
        let step = Step { snapshot_uid: uid.into(), ..Step::default() };
        open(dir.path()).build_step(step).await.unwrap();
        fs::write(&journal, fs::read_to_string(&journal).unwrap_or_default() + "\n{\"dig").unwrap();
    }
    open(dir.path()).prune().await.unwrap();
    assert!(!journal.exists());
    assert!(uids.iter().all(|uid| open(dir.path()).snapshot(uid).is_some()));
}

#[tokio::test]
async fn many_links_to_the_whole_context_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let images = open(dir.path());
    let names: Vec<_> = (0..200).map(|index| format!("link-{index}")).collect();
    let files: Vec<_> = names.iter().map(|name| (name.as_str(), &b"->."[..])).collect();
    let error = run(&images, "COPY * /x/", from_context(&images, &files).await).await.unwrap_err();
    assert!(error.to_string().contains("too many files"), "{error}");
}
