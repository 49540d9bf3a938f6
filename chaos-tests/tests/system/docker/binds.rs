//! Tests the bind mounts of a tenant, which `bossctl serve` synchronizes.
#![expect(clippy::unwrap_used, reason = "its helpers are part of the tests")]

mod failures;
mod local;
mod long;
mod nested;
mod random;

use std::{
    fs,
    io::Write,
    os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink},
    path::{Path, PathBuf},
};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Isolation, Placement, Spec},
    docker::{Docker, IMAGE},
    net, requirements, wait,
};

use super::compose::enforce;

#[test]
fn bind_mounts_are_synchronized_both_ways_and_lose_no_file() {
    Docker::test(async |docker| {
        enforce(docker, "baseline").await;
        let dir = docker.cli.home().join("project");
        fs::create_dir_all(dir.join("src/empty")).unwrap();
        a_run_sees_the_files_and_leaves_its_own(docker, &dir).await;
        a_file_and_a_read_only_directory_are_mounted(docker, &dir).await;
        files_keep_their_owner_and_their_writers(docker).await;
        a_running_container_follows_edits_and_outlives_serve(docker, &dir).await;
        let refused = docker.fail(&format!("create -v /dev/null:/null {IMAGE} true")).await;
        assert!(refused.contains("only files and directories"), "{refused}");
    });
}

/// Runs a test with synchronized mounts and an empty directory.
fn test(scenario: impl AsyncFnOnce(&mut Docker, PathBuf) + Send) {
    Docker::test(async move |docker| {
        let dir = prepare(docker).await;
        scenario(docker, dir).await;
    });
}

/// Like [`test`], with two nodes that can move and fork containers.
fn test_with_checkpoints(scenario: impl AsyncFnOnce(&mut Docker, PathBuf) + Send) {
    if !Docker::is_installed() || !requirements::are_met(&[]) {
        return;
    }
    let placement = Placement::Isolated(Isolation::default());
    let spec = Spec { servers: 1, nodes: 2, placement, ..Spec::default() };
    let test = async || {
        let Some(cluster) = crate::hibernation::cluster(spec, |_| ()).await else { return };
        let mut docker = Docker::on(cluster).await;
        let dir = prepare(&docker).await;
        scenario(&mut docker, dir).await;
    };
    net::in_new_namespaces(async || Box::pin(test()).await).unwrap();
}

async fn prepare(docker: &Docker) -> PathBuf {
    enforce(docker, "baseline").await;
    let dir = docker.cli.home().join("project");
    fs::create_dir(&dir).unwrap();
    dir
}

/// Returns the contents of the copies that the trash has of a path in the container, oldest first.
fn trashed(docker: &Docker, path: &str) -> Vec<String> {
    let rounds = fs::read_dir(docker.serve.home().join(".boss/docker/trash")).unwrap();
    let mut copies: Vec<_> = rounds.map(|round| round.unwrap().path().join(path)).collect();
    copies.sort();
    copies.iter().filter(|copy| copy.exists()).map(read).collect()
}

async fn run(docker: &Docker, mounts: &[String], script: &str) -> String {
    let mut args = vec!["run", "--rm"];
    args.extend(mounts.iter().flat_map(|mount| ["-v", mount]));
    docker.cli.succeed(&[&args[..], &[IMAGE, "sh", "-ec", script]].concat()).await
}

async fn exec(docker: &Docker, script: &str) -> String {
    docker.cli.succeed(&["exec", "box", "sh", "-ec", script]).await
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

async fn a_run_sees_the_files_and_leaves_its_own(docker: &Docker, dir: &Path) {
    for (name, text) in [("src/kept", "kept"), ("a", "1"), ("b", "2"), ("gone", "x"), ("type", "")]
    {
        fs::write(dir.join(name), text).unwrap();
    }
    symlink("src/kept", dir.join("link")).unwrap();
    let inode = || dir.join("src/kept").metadata().unwrap().ino();
    let before = inode();
    let script = "cd /w; cat link; test -d src/empty; busybox mv a b; busybox rm gone type
        busybox mkdir -p type/deep; echo new >type/deep/file; busybox chmod 4755 type/deep/file
        busybox ln -s /etc escape";
    assert_eq!(run(docker, &[format!("{}:/w", dir.display())], script).await, "kept");
    assert_eq!(
        (read(dir.join("b")), read(dir.join("type/deep/file"))),
        ("1".into(), "new\n".into())
    );
    assert!(!dir.join("a").exists() && !dir.join("gone").exists());
    assert_eq!(dir.join("type/deep/file").metadata().unwrap().mode() & 0o7777, 0o755);
    assert_eq!(fs::read_link(dir.join("escape")).unwrap(), Path::new("/etc"));
    assert_eq!(inode(), before, "an unchanged file was copied back");
    assert_eq!([trashed(docker, "w/gone"), trashed(docker, "w/b")], [["x"], ["2"]]);
}

async fn a_file_and_a_read_only_directory_are_mounted(docker: &Docker, dir: &Path) {
    let file = docker.cli.home().join("settings");
    fs::write(&file, "mine\n").unwrap();
    let (dir_name, file_name) = (dir.display(), file.display());
    let mounts = [
        format!("{dir_name}:/ro:ro"),
        format!("{dir_name}/src:/w"),
        format!("{file_name}:/w/kept"),
    ];
    let script = "cat /w/kept; echo more >>/w/kept; if (: >/ro/new); then exit 1; fi
        busybox rm /.boss-mounts/0/b";
    assert_eq!(run(docker, &mounts, script).await, "mine\n");
    let contents = [file, dir.join("src/kept"), dir.join("b")].map(read);
    assert_eq!(contents, ["mine\nmore\n", "kept", "1"]);
}

async fn files_keep_their_owner_and_their_writers(docker: &Docker) {
    let dir = docker.cli.home().join("owned");
    fs::create_dir(&dir).unwrap();
    let mut log = fs::File::options().create(true).append(true).open(dir.join("log")).unwrap();
    [&dir, &dir.join("log")].iter().for_each(|path| chown(path, Some(1000), Some(1000)).unwrap());
    let mount = format!("{}:/w", dir.display());
    let script = "echo container >>/w/log; busybox mkdir -m 700 /w/keys";
    docker
        .cli
        .succeed(&["run", "--rm", "-u", "1000", "-v", &mount, IMAGE, "sh", "-ec", script])
        .await;
    log.write_all(b"client\n").unwrap();
    assert_eq!(read(dir.join("log")), "container\nclient\n");
    assert_eq!(dir.join("log").metadata().unwrap().uid(), 1000);
    assert_eq!(dir.join("keys").metadata().unwrap().mode() & 0o777, 0o700);

    let shared = dir.join("shared");
    fs::create_dir(&shared).unwrap();
    for (path, mode) in [(&dir, 0o1777), (&shared, 0o3775)] {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }
    let script = "busybox stat -c %a /w /w/shared; busybox mkdir -m 1777 /w/tmp";
    assert_eq!(run(docker, &[mount], script).await, "1777\n3775\n");
    assert_eq!(dir.join("tmp").metadata().unwrap().mode() & 0o7777, 0o1777);

    let token = dir.join("log");
    fs::set_permissions(&token, fs::Permissions::from_mode(0o600)).unwrap();
    // The second owner is outside of every user namespace.
    for (owner, user) in [(1000, 1000), (4_000_000_000, 0)] {
        chown(&token, Some(owner), Some(owner)).unwrap();
        let mount = format!("{}:/token:ro", token.display());
        let line = format!("run --rm -u {user} -v {mount} {IMAGE} cat /token");
        assert_eq!(docker.run(&line).await, "container\nclient");
    }
}

async fn a_running_container_follows_edits_and_outlives_serve(docker: &mut Docker, dir: &Path) {
    docker.run(&format!("run -d --name box -v {}:/w {IMAGE} sleep 600", dir.display())).await;
    let bossctl = Bossctl::of(&docker.cluster);
    let unseen =
        async |script: &str| bossctl.succeed(&["exec", "box", "--", "sh", "-ec", script]).await;
    fs::write(dir.join("b"), "edited").unwrap();
    assert_eq!(exec(docker, "cat /w/b; echo reply >/w/src/reply").await, "edited");
    assert_eq!(read(dir.join("src/reply")), "reply\n");
    // Without a request to `bossctl serve`.
    fs::write(dir.join("ping"), "").unwrap();
    unseen("until [ -e /w/ping ]; do sleep 0.02; done; echo pong >/w/pong").await;
    let has_arrived = async || wait::holds(read(dir.join("pong")) == "pong\n", "missing");
    docker.cluster.wait("the container's file arrives", has_arrived).await;

    docker.serve.kill();
    fs::write(dir.join("both"), "here").unwrap();
    unseen("echo -n there >/w/both").await;
    docker.serve.restart().await;
    let versions = exec(docker, "cat /w/both /w/both.conflict-*").await;
    assert_eq!((versions, read(dir.join("both"))), ("herethere".into(), "here".into()));

    // The volume is lost, also its base.
    unseen("busybox rm /.boss-mounts/0.json; busybox rm -r /w/*").await;
    docker.run("stop -t 0 box").await;
    assert_eq!([dir.join("b"), dir.join("src/kept")].map(read), ["edited", "kept"]);
    docker.run("start box").await;
    assert_eq!(exec(docker, "cat /w/src/kept").await, "kept");
    docker.run("rm -f box").await;
}
