//! The environment of a process: variables, descriptors, rlimits and working directory, and invalid
//! settings.

use std::{fs, path::Path};

use boss_node_runtime::Error;
use boss_proto::intent::Reason;
use boss_sandbox::spec::Rlimit;

use super::*;

#[tokio::test]
async fn the_environment_is_the_specs_and_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    let mut spec = spec("env", "env", &[]);
    spec.env.push(("GREETING".to_owned(), "hello world".to_owned()));
    let (_, mut lines) = run_to_end(&runtime, &spec).await;
    lines.sort();
    assert_eq!(
        lines,
        ["BOSS_SANDBOX_ID=env-1", "GREETING=hello world", "PATH=/usr/local/bin:/usr/bin:/bin"]
    );
}

#[tokio::test]
async fn the_program_has_its_own_session_and_only_three_descriptors() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    // No pipeline: `ls` could see the pipe before the shell has closed its ends.
    let text = "cut -d' ' -f1,6 /proc/$$/stat; ls -m /proc/$$/fd; grep NoNewPrivs /proc/self/status; \
                grep SigBlk /proc/self/status; grep SigIgn /proc/self/status";
    let (_, lines) = run_to_end(&runtime, &script("fds", text)).await;
    let (pid, session) = lines[0].split_once(' ').unwrap();
    assert_eq!(pid, session);
    assert_eq!(lines[1], "0, 1, 2");
    assert!(lines[2].ends_with('1'), "{}", lines[2]);
    for line in &lines[3..5] {
        let mask = u64::from_str_radix(line.split_whitespace().next_back().unwrap(), 16).unwrap();
        // Signals 32 and 33 are reserved by libc, which does not allow changing them.
        assert_eq!(mask & 0x7fff_ffff, 0, "{line}");
    }
}

/// Returns the files below a directory that contain the given text.
fn files_with(dir: &Path, needle: &str) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let contains_needle =
        |path: &Path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).contains(needle);
    entries
        .flat_map(|path| {
            if path.is_dir() {
                files_with(&path, needle)
            } else {
                contains_needle(&path).then(|| path.display().to_string()).into_iter().collect()
            }
        })
        .collect()
}

#[tokio::test]
async fn start_time_values_reach_the_environment_but_no_file() {
    const CANARY: &str = "canary-c07a \"quoted\"";
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    let mut spec = script(
        "given",
        "echo plain-c07a; test \"$TOKEN\" = \"$WANTED\" && echo same; env | grep -c BOSS_SANDBOX_ID=given-1; exec sleep 1006",
    );
    let values: Values = [("TOKEN", CANARY), ("WANTED", CANARY), ("BOSS_SANDBOX_ID", "other")]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into_iter()
        .collect();
    spec.start_time_variables = values.names().cloned().collect();
    runtime.prepare(&spec).await.unwrap();
    let running = runtime.start(&spec.id, &values).await.unwrap();
    wait_until("the program prints", || lines(&runtime, &spec.id).len() >= 3).await;
    assert_eq!(lines(&runtime, &spec.id), ["plain-c07a", "same", "1"]);
    assert_ne!(
        files_with(dir.path(), "plain-c07a"),
        Vec::<String>::new(),
        "the search must find text that is present"
    );
    assert_eq!(files_with(dir.path(), "canary-c07a"), Vec::<String>::new());
    // The monitor does not expose the value to other processes either.
    let monitor = monitor_of(running.pid);
    let output = fs::read_link(format!("/proc/{monitor}/fd/1")).unwrap();
    assert_eq!(output, Path::new("/dev/null"));
    for file in ["environ", "cmdline"] {
        assert!(
            !fs::read_to_string(format!("/proc/{monitor}/{file}")).unwrap().contains("canary-c07a"),
            "{file}"
        );
    }
    runtime.stop(&spec.id, GRACE).await.unwrap();
}

#[tokio::test]
async fn a_sandbox_does_not_start_without_its_start_time_values() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    let mut spec = script("kept", "echo started");
    spec.start_time_variables = vec!["TOKEN".to_owned()];
    runtime.prepare(&spec).await.unwrap();
    let Err(Error::Sandbox { reason, .. }) = runtime.start(&spec.id, &Values::default()).await
    else {
        panic!("the start should have failed")
    };
    assert_eq!(reason, Reason::CreateFailed);
    assert_eq!(lines(&runtime, &spec.id), Vec::<String>::new());
}

#[tokio::test]
async fn rlimits_are_visible_inside() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    let mut spec = script("rlimit", "ulimit -Sn; ulimit -Hn; ulimit -c");
    spec.rlimits = vec![
        Rlimit { resource: "nofile".to_owned(), soft: 77, hard: 99 },
        Rlimit { resource: "core".to_owned(), soft: 0, hard: 0 },
    ];
    let (_, lines) = run_to_end(&runtime, &spec).await;
    assert_eq!(lines, ["77", "99", "0"]);
}

async fn start_error(spec: Spec) -> (Reason, String) {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    runtime.prepare(&spec).await.unwrap();
    match runtime.start(&spec.id, &Values::default()).await.unwrap_err() {
        Error::Sandbox { reason, message } => (reason, message),
        other => panic!("{other}"),
    }
}

#[tokio::test]
async fn a_failed_start_reports_its_cause() {
    let mut no_dir = spec("a", "true", &[]);
    no_dir.working_dir = Some("/no/such/dir".to_owned());
    let (reason, message) = start_error(no_dir).await;
    assert_eq!(reason, Reason::CreateFailed);
    assert!(message.contains("working directory \"/no/such/dir\""), "{message}");

    let (reason, message) = start_error(spec("b", "no-such-program", &[])).await;
    assert_eq!(reason, Reason::StartFailed);
    assert!(message.contains("not found in the PATH"), "{message}");

    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    let (reason, message) = start_error(spec("c", path, &[])).await;
    assert_eq!(reason, Reason::PermissionDenied);
    assert!(message.contains(path), "{message}");

    let mut unknown = spec("d", "true", &[]);
    unknown.rlimits = vec![Rlimit { resource: "beer".to_owned(), soft: 1, hard: 1 }];
    let (reason, message) = start_error(unknown).await;
    assert_eq!(reason, Reason::InvalidSpec);
    assert!(message.contains("\"beer\""), "{message}");

    let mut inverted = spec("e", "true", &[]);
    inverted.rlimits = vec![Rlimit { resource: "nofile".to_owned(), soft: 9, hard: 1 }];
    let (reason, message) = start_error(inverted).await;
    assert_eq!(reason, Reason::CreateFailed);
    assert!(message.contains("nofile"), "{message}");
}

#[tokio::test]
async fn a_working_directory_is_used() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    let mut spec = spec("cwd", "pwd", &[]);
    spec.working_dir = Some("/usr/share".to_owned());
    let (_, lines) = run_to_end(&runtime, &spec).await;
    assert_eq!(lines, ["/usr/share"]);
}

#[tokio::test]
async fn state_directories_with_very_long_paths_work() {
    let dir = tempfile::tempdir().unwrap();
    let long = dir.path().join("x".repeat(200)).join("y".repeat(200));
    let runtime = provider(&long);
    let (exit_kind, lines) = run_to_end(&runtime, &spec("long", "echo", &["hello"])).await;
    assert_eq!((exit_kind, lines), (ExitKind::Code(0), vec!["hello".to_owned()]));
}

#[tokio::test]
async fn a_sandbox_does_not_inherit_the_agents_process_attributes() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit, umask};
    // The launcher and its monitors inherit these from this process, which runs only this test.
    umask(rustix::fs::Mode::from_raw_mode(0o077));
    let before = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: Some(1_500), ..before }).unwrap();
    fs::write("/proc/self/oom_score_adj", "300").unwrap();
    let is_root = rustix::process::geteuid().is_root();
    if is_root {
        rustix::process::nice(5).unwrap();
    }
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    let text = "umask; nice; cat /proc/self/oom_score_adj; ulimit -Sn";
    let (_, lines) = run_to_end(&runtime, &script("fresh", text)).await;
    assert_eq!((&*lines[0], &*lines[1], &*lines[3]), ("0022", "0", "1024"));
    // Lowering the OOM score again requires privileges.
    assert!(!is_root || lines[2] == "0", "{lines:?}");
}
