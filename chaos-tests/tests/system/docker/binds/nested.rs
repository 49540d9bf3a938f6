//! Tests that a mount hides what it covers without changing it, and has the owner of its source.

use super::*;

#[test]
fn mounts_hide_files_and_keep_their_owner() {
    test(async |docker, dir| {
        for name in ["app/v1/settings", "app/keys/key", "app/web/modules/native", "override"] {
            fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
            fs::write(dir.join(name), name).unwrap();
        }
        symlink("v1", dir.join("app/current")).unwrap();
        a_file_covers_those_of_other_mounts(docker, &dir).await;
        a_read_only_mount_has_others_inside_and_no_second_path(docker, &dir).await;
        directories_keep_their_owner(docker, &dir).await;
        a_created_container_has_its_mounts_for_a_copy(docker, &dir).await;
        a_mounted_file_is_not_committed_and_survives_a_conflict(docker, &dir).await;
    });
}

async fn a_file_covers_those_of_other_mounts(docker: &Docker, dir: &Path) {
    let (volume, dir_name) = (["data:/data".to_owned()], dir.display());
    run(docker, &volume, "echo real >/data/settings").await;
    let mounts = [
        volume[0].clone(),
        format!("{dir_name}/app:/app"),
        format!("{dir_name}/override:/data/settings:ro"),
        format!("{dir_name}/override:/app/current/settings:ro"),
    ];
    let script = "cat /data/settings /app/v1/settings; if (: >/data/settings); then exit 1; fi";
    assert_eq!(run(docker, &mounts, script).await, "overrideoverride");
    assert_eq!(run(docker, &volume, "cat /data/settings").await, "real\n");
    assert_eq!(read(dir.join("app/current/settings")), "app/v1/settings");
    assert!(dir.join("app/current").is_symlink());
}

async fn a_read_only_mount_has_others_inside_and_no_second_path(docker: &Docker, dir: &Path) {
    let app = dir.join("app").display().to_string();
    let mounts = [format!("{app}:/app"), format!("{app}/keys:/app/keys:ro")];
    run(docker, &mounts, "echo forged | busybox tee /.boss-mounts/0/keys/key /.boss-mounts/1/key")
        .await;
    assert_eq!(read(dir.join("app/keys/key")), "app/keys/key");

    let mounts = [
        format!("{app}:/app:ro"),
        format!("{app}/keys:/app/keys"),
        format!("{app}/../override:/app/v1/settings"),
        "/app/web/modules".to_owned(),
    ];
    let script = "echo new >/app/keys/new; ls /app/web/modules; cat /app/current/settings";
    assert_eq!(run(docker, &mounts, script).await, "override");
    assert_eq!(read(dir.join("app/keys/new")), "new\n");
}

async fn directories_keep_their_owner(docker: &Docker, dir: &Path) {
    let app = dir.join("app");
    for (path, mode) in [(&app, 0o700), (&app.join("web"), 0o750)] {
        chown(path, Some(1000), Some(1000)).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }
    let mounts = format!("-v {}:/app -v /app/web/modules", app.display());
    let line = format!("run --rm -u 1000 {mounts} {IMAGE} busybox stat -c %u:%a /app /app/web");
    assert_eq!(docker.run(&line).await, "1000:700\n1000:750");

    let line = format!("run --rm -u 1000 --cap-drop ALL {mounts} {IMAGE} sh -ec");
    let script =
        "umask 077; busybox mkdir /app/private; busybox stat -c %u /app >/app/private/owner";
    docker.cli.succeed(&line.split(' ').chain([script]).collect::<Vec<_>>()).await;
    assert_eq!(read(app.join("private/owner")), "1000\n");
}

async fn a_created_container_has_its_mounts_for_a_copy(docker: &Docker, dir: &Path) {
    let dir_name = dir.display();
    docker.run(&format!("create --name new -v {dir_name}/app/keys:/keys {IMAGE} true")).await;
    docker.run(&format!("cp new:/keys/key {dir_name}/copy")).await;
    docker.run(&format!("cp {dir_name}/override new:/keys/key")).await;
    docker.run("rm new").await;
    assert_eq!(
        ["copy", "app/keys/key"].map(|name| read(dir.join(name))),
        ["app/keys/key", "override"]
    );
}

async fn a_mounted_file_is_not_committed_and_survives_a_conflict(docker: &mut Docker, dir: &Path) {
    let file = dir.join("override");
    let mount = format!("{}:/run/secrets/token", file.display());
    docker.run(&format!("run -d --name box -v {mount} {IMAGE} sleep 600")).await;
    docker.run("commit box localhost/committed").await;
    assert_eq!(docker.run("run --rm localhost/committed cat /run/secrets/token").await, "");

    docker.serve.kill();
    fs::write(&file, "here").unwrap();
    let unseen = ["exec", "box", "--", "sh", "-ec", "echo -n there >/run/secrets/token"];
    Bossctl::of(&docker.cluster).succeed(&unseen).await;
    docker.serve.restart().await;
    assert_eq!(exec(docker, "cat /run/secrets/token").await, "here");
    assert_eq!(trashed(docker, "run/secrets/token"), ["there"]);
}

#[test]
fn a_fork_has_its_own_copy_of_a_mounted_file() {
    test_with_checkpoints(async |docker, dir| {
        fs::write(dir.join("file"), "source").unwrap();
        let mounts = format!("-v {0}:/w -v {0}/file:/w/mounted", dir.display());
        docker.run(&format!("run -d --name box {mounts} {IMAGE} sleep 600")).await;
        let bossctl = Bossctl::of(&docker.cluster);
        let fork = bossctl.succeed(&["fork", "box", "--memory"]).await;
        let script = "cat /w/mounted; echo fork >/w/mounted; cat /.boss-mounts/1.file";
        let seen = bossctl.succeed(&["exec", fork.trim(), "--", "sh", "-ec", script]).await;
        assert_eq!(
            (seen, exec(docker, "cat /w/mounted").await),
            ("sourcefork\n".into(), "source".into())
        );
    });
}
