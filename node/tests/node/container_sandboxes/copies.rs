//! Copying into and out of containers through the agent's helper process.

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::PermissionsExt,
    process::{Command, Stdio},
};

use boss_sandbox::{
    container::Mount,
    copy::{self, Operation},
};

use super::*;

const IDLE: &str = "echo ready; exec sleep 1000";

/// Runs the copy helper with `input`. Returns its stdout, or its stderr on failure.
fn run_helper(
    runtime: &Harness,
    id: &SandboxId,
    operation: Operation,
    path: &str,
    input: &[u8],
) -> Result<Vec<u8>, String> {
    let mut child = Command::new(sandboxes::boss_node())
        .args(copy::arguments(
            &runtime.dir(id),
            operation,
            path,
            main_process(runtime, id).as_ref(),
        ))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // A helper that rejects the request does not read its input.
    let _ = child.stdin.take().unwrap().write_all(input);
    let output = child.wait_with_output().unwrap();
    if output.status.success() {
        Ok(output.stdout)
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

/// Builds an archive with one file of mode 0600.
fn archive(name: &str, content: &str) -> Vec<u8> {
    let mut header = tar::Header::new_gnu();
    header.set_mode(0o600);
    header.set_size(content.len() as u64);
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_data(&mut header, name, content.as_bytes()).unwrap();
    archive.into_inner().unwrap()
}

fn copy_in(runtime: &Harness, id: &SandboxId, name: &str, path: &str) -> Result<(), String> {
    let input = [copy::frame(&archive(name, "new")), copy::frame(&[])].concat();
    run_helper(runtime, id, Operation::UnpackAs, path, &input).map(drop)
}

/// Copies a file out and returns its owner and content.
fn copy_out(runtime: &Harness, id: &SandboxId, path: &str) -> Result<(u64, String), String> {
    let archive = run_helper(runtime, id, Operation::Pack, path, &[])?;
    let mut archive = tar::Archive::new(&archive[..]);
    let entry = archive.entries().unwrap().next().unwrap().unwrap();
    Ok((entry.header().uid().unwrap(), io::read_to_string(entry).unwrap()))
}

fn mount(source: &Path, target: &str, read_only: bool) -> Mount {
    Mount { source: source.to_owned(), target: target.into(), read_only, ..Mount::default() }
}

async fn stop(runtime: &Harness, id: &SandboxId) {
    runtime.stop(id, Duration::ZERO).await.unwrap();
}

#[tokio::test]
async fn a_mounted_file_is_written_into_and_stays_mounted() {
    for read_only_root in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let runtime = provider(dir.path()).await;
        let [state, fixed] = ["state", "fixed"].map(|name| dir.path().join(name));
        fs::write(&state, "old").unwrap();
        fs::write(&fixed, "old").unwrap();
        let spec = with_container(script("mounted", IDLE), |container| {
            container.mounts =
                vec![mount(&state, "/etc/state", false), mount(&fixed, "/etc/fixed", true)];
            container.security.read_only_root = read_only_root;
        });
        start_until_ready(&runtime, &spec).await;
        let check = || {
            for (name, path) in [("other", "/etc/state"), ("state", "/etc")] {
                fs::write(&state, "longer and older").unwrap();
                copy_in(&runtime, &spec.id, name, path).unwrap();
                assert_eq!(fs::read_to_string(&state).unwrap(), "new");
            }
            let failure = copy_in(&runtime, &spec.id, "fixed", "/etc/fixed").unwrap_err();
            assert!(failure.contains("/etc/fixed: Read-only"), "{failure}");
            assert_eq!(copy_out(&runtime, &spec.id, "/etc/fixed").unwrap().1, "old");
            assert_eq!(copy_in(&runtime, &spec.id, "a", "/a").is_err(), read_only_root);
        };
        check();
        let count_leftovers = "echo $(grep -c -E '/etc/(state|fixed)' /proc/mounts; ls -a / /etc | grep -c boss-copy)";
        assert_eq!(exec(&runtime, &spec.id, count_leftovers).await, "2 0\n");
        stop(&runtime, &spec.id).await;
        check();
    }
}

#[tokio::test]
async fn a_copy_from_a_deleted_volume_fails() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    let volume = dir.path().join("volume");
    fs::create_dir(&volume).unwrap();
    let spec = with_container(script("gone", IDLE), |container| {
        container.mounts = vec![mount(&volume, "/data", false)]
    });
    start_until_ready(&runtime, &spec).await;
    copy_in(&runtime, &spec.id, "a", "/a").unwrap();
    stop(&runtime, &spec.id).await;
    fs::remove_dir(&volume).unwrap();
    for path in ["/data", "data/.", "/data/rows"] {
        let failure = run_helper(&runtime, &spec.id, Operation::Pack, path, &[]).unwrap_err();
        assert!(failure.contains("the volume at /data no longer exists"), "{path}: {failure}");
    }
    assert_eq!(copy_out(&runtime, &spec.id, "/a").unwrap().1, "new");
}

#[tokio::test]
async fn a_copy_runs_as_the_containers_user_whether_running_or_stopped() {
    if !has_multiple_users() {
        return boss_base::skip::missing("this user has no ranges in /etc/subuid");
    }
    for own_users in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let runtime = provider(dir.path()).await;
        let mut spec = with_container(script("user", IDLE), |container| {
            container.security.user = Some(101);
            container.has_user_namespace = own_users;
        });
        spec.working_dir = Some("/tmp".to_owned());
        runtime.prepare(&spec).await.unwrap();
        let tmp = runtime.dir(&spec.id).join("files/upper/tmp");
        fs::create_dir(&tmp).unwrap();
        fs::set_permissions(&tmp, fs::Permissions::from_mode(0o1777)).unwrap();
        fs::write(tmp.join("secret"), "of root").unwrap();
        fs::set_permissions(tmp.join("secret"), fs::Permissions::from_mode(0o600)).unwrap();
        if own_users && is_root() {
            let plan: boss_sandbox::files::Plan =
                boss_sandbox::files::read(&runtime.dir(&spec.id), boss_sandbox::files::PLAN)
                    .unwrap()
                    .unwrap();
            let root = plan.root.unwrap().users;
            std::os::unix::fs::chown(&tmp, root, root).unwrap();
        }
        start_until_ready(&runtime, &spec).await;
        let check = |name: &str| {
            copy_in(&runtime, &spec.id, "db", name).unwrap();
            let copied = copy_out(&runtime, &spec.id, &format!("/tmp/{name}"));
            assert_eq!(copied, Ok((101, "new".to_owned())));
            for failure in [
                copy_in(&runtime, &spec.id, "db", "/etc").err(),
                copy_out(&runtime, &spec.id, "secret").err(),
            ] {
                assert!(
                    failure.as_ref().is_some_and(|error| error.contains("Permission denied")),
                    "{failure:?}"
                );
            }
        };
        check("running");
        stop(&runtime, &spec.id).await;
        check("stopped");
    }
}

#[tokio::test]
async fn a_copy_runs_as_root_after_the_entrypoint_has_dropped_root() {
    if !has_multiple_users() {
        return boss_base::skip::missing("this user has no ranges in /etc/subuid");
    }
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    let text = "exec busybox su web -c 'echo ready; exec sleep 1000'";
    let spec = with_container(script("dropped", text), |container| container.without_init = true);
    start_until_ready(&runtime, &spec).await;
    copy_in(&runtime, &spec.id, "conf", "/etc").unwrap();
    assert_eq!(copy_out(&runtime, &spec.id, "/etc/conf"), Ok((0, "new".to_owned())));
    stop(&runtime, &spec.id).await;
}

#[tokio::test]
async fn an_interrupted_copy_leaves_nothing_behind() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    let spec = script("interrupted", "mkdir /data; echo ready; exec sleep 1000");
    start_until_ready(&runtime, &spec).await;
    let archive = archive("file", "content");
    let check = || {
        // Truncate the archive in the middle of a file, and at the end of a file, where the tar
        // data alone would look complete.
        for (length, path) in [(514, "/data"), (514, "/data/new"), (1_024, "/data/new")] {
            run_helper(
                &runtime,
                &spec.id,
                Operation::UnpackAs,
                path,
                &copy::frame(&archive[..length]),
            )
            .unwrap_err();
            assert_eq!(
                fs::read_dir(runtime.dir(&spec.id).join("files/upper/data")).unwrap().count(),
                0
            );
        }
    };
    check();
    stop(&runtime, &spec.id).await;
    check();
}
