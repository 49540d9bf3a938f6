//! The slow tests of E2B's API, and those of the harnesses. They need `.ci/install long-tests`.

use std::{os::unix::fs::symlink, time::Duration};

use boss_chaos_tests::{manifests, process::Exit};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(240);

/// Runs a command that may take minutes, and returns its standard output.
async fn succeed(program: &Bossctl, args: &[&str]) -> String {
    let running = program.start(args, None);
    let exit = running.process().wait(TIMEOUT).await.ok();
    assert_eq!(exit, Some(Exit::Code(0)), "{}{}", running.stdout(), running.stderr());
    running.stdout()
}

/// Starts a cluster on which `python:3.12` is an image with Jupyter.
async fn start_with_jupyter() -> (Cluster, Serve) {
    let (cluster, serve) = start(1).await;
    let image = binaries::find_tool("tools/jupyter.tar").display().to_string();
    succeed(&Bossctl::of(&cluster), &["image", "import", &image, "--name", "python:3.12"]).await;
    (cluster, serve)
}

fn tool(path: &str) -> PathBuf {
    binaries::find_tool(&format!("tools/harnesses/{path}"))
}

/// Runs the command of a page in `docs/harnesses`, and returns its standard output.
async fn run_page(harness: &Bossctl, name: &str) -> String {
    let docs = manifests::examples().join("..");
    let page =
        fs::read_to_string(docs.join(format!("harnesses/{name}.md"))).expect("the page exists");
    symlink(docs, harness.home().join("docs")).expect("the run's directory is writable");
    let command = page.lines().find_map(|line| line.trim().strip_prefix(name)?.strip_prefix(' '));
    let args: Vec<&str> = command.expect("the page has a command").split(' ').collect();
    succeed(harness, &args).await
}

/// This test is slow, because the output must exceed what the node keeps.
#[test]
fn skipped_output_is_reported_to_the_client() {
    in_network_namespace(async || {
        let (cluster, serve) = start(1).await;
        let python = client(&cluster, "python", serve.e2b_variables());
        succeed(&python, &["-B", &script("sdk.py"), "SlowReader"]).await;
    });
}

#[test]
fn a_template_may_use_ids_above_65535() {
    in_network_namespace(async || {
        let (cluster, serve) = start_with_jupyter().await;
        let python = client(&cluster, "python", serve.e2b_variables());
        succeed(&python, &["-B", &script("sdk.py"), "LargeIds"]).await;
    });
}

#[test]
fn jupyter_kernels_the_cli_and_an_older_sdk_work() {
    in_network_namespace(async || {
        let (cluster, serve) = start_with_jupyter().await;
        let mut variables = serve.e2b_variables();
        variables.extend([
            ("NODE", Clients::path("node")),
            ("E2B_CLI", tool("node_modules/.bin/e2b")),
            ("NO_UPDATE_NOTIFIER", "1".into()),
            ("OLDER_SDK", tool("older-sdk/bin/python")),
        ]);
        let python = client(&cluster, "python", variables);
        succeed(&python, &["-B", &script("sdk.py"), "Jupyter", "Tools"]).await;
    });
}

#[test]
fn harbor_runs_the_task_of_its_page() {
    in_network_namespace(async || {
        let (cluster, serve) = start_with_jupyter().await;
        let mut variables = serve.e2b_variables();
        // Without these, Harbor contacts public hosts.
        variables.extend([
            ("HARBOR_TELEMETRY", "0".into()),
            ("LITELLM_LOCAL_MODEL_COST_MAP", "True".into()),
        ]);
        let harbor = program(&cluster, tool("harbor/bin/harbor"), variables);
        let report = run_page(&harbor, "harbor").await;
        assert!(report.contains("1.000"), "{report}");
        wait_for_no_sandboxes(&cluster).await;
    });
}

#[test]
fn inspect_runs_the_task_of_its_page_and_passes_its_self_check() {
    in_network_namespace(async || {
        let (cluster, _serve) = start_with_jupyter().await;
        let wheel = crate::python::build_wheel(&cluster).await;
        let variables = vec![("PYTHONPATH", wheel), ("PYTHONDONTWRITEBYTECODE", "1".into())];
        let inspect = program(&cluster, tool("inspect/bin/inspect"), variables.clone());
        let report = run_page(&inspect, "inspect").await;
        let is_correct = |line: &str| line.contains("accuracy") && line.contains("1.000");
        assert!(report.lines().any(is_correct), "{report}");
        let python = program(&cluster, tool("inspect/bin/python"), variables);
        let dockerfile = manifests::examples().join("../harnesses/inspect-task/Dockerfile");
        succeed(&python, &[&script("self_check.py"), &dockerfile.display().to_string()]).await;
        wait_for_no_sandboxes(&cluster).await;
    });
}

#[test]
fn a_pause_a_fork_and_a_snapshot_keep_the_memory_on_a_node_with_criu() {
    in_network_namespace(async || {
        let spec = Spec {
            servers: 1,
            placement: Placement::Isolated(Isolation::default()),
            ..Default::default()
        };
        let Some(cluster) = crate::hibernation::cluster(spec, |_| ()).await else { return };
        let image = binaries::find_tool("tools/python.tar").display().to_string();
        Bossctl::of(&cluster).succeed(&["image", "import", &image]).await;
        let serve = Serve::start(&cluster, &["--e2b-image", IMAGE, "--tls"]).await;
        let python = client(&cluster, "python", serve.e2b_variables());
        python.succeed(&["-B", &script("memory.py")]).await;
        python.succeed(&["-B", &script("sdk.py"), "Lifetime"]).await;
    });
}

/// Runs one class of `desktop.py`, with the tools that `.ci/desktop` installs.
fn test_desktop(class: &'static str) {
    in_network_namespace(async move || {
        let placement = Placement::Isolated(Isolation::default());
        let spec = Spec { servers: 1, placement, ..Spec::default() };
        let mut proxy = String::new();
        let prepare = |cluster: &mut Cluster| proxy = cluster.enable_proxy("")[0].to_string();
        let Some(cluster) = crate::hibernation::cluster(spec, prepare).await else {
            return;
        };
        import_desktop(&cluster).await;
        let serve = Serve::start(&cluster, &["--tls"]).await;
        let mut variables = serve.e2b_variables();
        variables.push(("PROXY_ADDRESS", proxy.into()));
        let python = binaries::find_tool("tools/desktop/python/bin/python");
        succeed(&program(&cluster, python, variables), &["-B", &script("desktop.py"), class]).await;
    });
}

/// Imports the image that `.ci/desktop` has built.
pub(crate) async fn import_desktop(cluster: &Cluster) {
    let image = binaries::find_tool("tools/desktop/image.tar").display().to_string();
    succeed(&Bossctl::of(cluster), &["image", "import", &image, "--name", "desktop"]).await;
}

#[test]
fn the_desktop_sdk_works_on_the_desktop_image() {
    test_desktop("DesktopSdk");
}

#[test]
fn a_browser_keeps_its_login_after_a_hibernation_and_in_a_fork() {
    test_desktop("Browser");
}

#[test]
fn a_request_that_stays_in_the_queue_gets_a_rate_limit_error() {
    in_network_namespace(async || {
        let (cluster, serve) = start(1).await;
        let python = client(&cluster, "python", serve.e2b_variables());
        python.succeed(&["-B", &script("full_quota.py"), "Timeout"]).await;
    });
}
