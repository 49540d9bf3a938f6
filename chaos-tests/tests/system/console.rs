//! Starts clusters for the web console's browser tests, which are in `gateway/console/tests` and
//! run in Chromium.

use std::{env, fs, path::PathBuf, time::Duration};

use boss_base::skip;
use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    identity_provider::IdentityProvider,
    kubernetes_clients::Clients,
    net::{self, Network},
    process::Exit,
    requirements,
};
use bossctl_bootstrap::dev::shell_image;
use serde_json::{Value, json};

/// The last file that `.ci/install console` creates.
const PACKAGE: &str = "tools/console/installed.json";
/// The timeout for one test file. It is below nextest's limit, so that the output is shown.
const TIMEOUT: Duration = Duration::from_secs(320);

fn has_browser() -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    let has_all = binaries::has_tool(PACKAGE)
        && env::split_paths(&path).any(|directory| directory.join("chromium").is_file());
    if !has_all {
        skip::missing("Chromium or Playwright is not installed: run `make deps`");
    }
    has_all
}

/// Runs the scenario in its own network namespace, because Chromium aborts requests when a host
/// address changes. IPv6 is disabled, since its link addresses would appear a second later.
fn in_network_namespace(scenario: impl AsyncFnOnce() + Send + 'static) {
    if requirements::are_met(&[]) && Clients::are_installed() && has_browser() {
        let without_ipv6 = async move || {
            // A kernel without IPv6 has no such file.
            fs::write("/proc/sys/net/ipv6/conf/default/disable_ipv6", "1").ok();
            scenario().await;
        };
        net::in_new_namespaces(without_ipv6).expect("root can create a network namespace");
    }
}

/// Starts a cluster whose node has a separate network namespace, because it adds addresses for its
/// pods.
async fn start(servers: usize) -> Cluster {
    let placement = Placement::Isolated(Isolation::default());
    let mut cluster = Cluster::prepare(Spec { servers, placement, ..Spec::default() });
    shell_image::preload(cluster.layout()).expect("this machine has a shell");
    cluster.enable_proxy("");
    cluster.isolate_machines(placement).await;
    cluster.bring_up().await
}

async fn run_test_file(file: &str, cluster: &Cluster) {
    let server = |id: u64| {
        let pid = cluster.server(id).expect("the server was started").id().pid;
        json!({ "id": id, "api": cluster.addresses(id).api, "pid": pid })
    };
    let servers: Value = cluster.server_ids().map(server).collect();
    let variables = vec![
        ("BOSSCTL", binaries::find("bossctl").expect("the binary is built")),
        ("CONSOLE_PACKAGE", binaries::find_tool(PACKAGE)),
        ("CONSOLE_SERVERS", PathBuf::from(servers.to_string())),
    ];
    let node = Bossctl::of(cluster).with_program(Clients::path("node"), variables);
    let script = format!("{}/../gateway/console/tests/{file}", env!("CARGO_MANIFEST_DIR"));
    let running = node.start(&["--test-reporter=spec", script.as_str()], None);
    let exit = running.process().wait(TIMEOUT).await.ok();
    assert_eq!(exit, Some(Exit::Code(0)), "{}\n{}", running.stdout(), running.stderr());
}

#[test]
fn pages_show_the_state_of_workloads_and_its_reasons() {
    in_network_namespace(async || run_test_file("pages.ts", &start(1).await).await);
}

#[test]
fn users_take_the_actions_that_their_roles_allow() {
    in_network_namespace(async || run_test_file("actions.ts", &start(1).await).await);
}

mod long {
    use super::*;

    #[test]
    fn an_open_page_survives_a_leader_failover() {
        in_network_namespace(async || run_test_file("failover.ts", &start(3).await).await);
    }

    #[test]
    fn an_oidc_login_redirects_back_to_the_page() {
        in_network_namespace(async || {
            // Bring up loopback, which the identity provider and the server share.
            let _network = Network::create(&env::temp_dir(), &[], &[])
                .await
                .expect("the network can be created");
            let provider = IdentityProvider::start().await.expect("a port is free");
            let cluster = Cluster::prepare(Spec { servers: 1, nodes: 0, ..Spec::default() });
            provider.configure(&cluster).expect("the directory is writable");
            run_test_file("provider.ts", &cluster.bring_up().await).await;
        });
    }

    #[test]
    fn objects_are_edited_selected_and_restarted_and_their_logs_are_merged() {
        in_network_namespace(async || run_test_file("editing.ts", &start(1).await).await);
    }

    #[test]
    fn administrators_and_tenants_manage_configuration_images_and_tokens() {
        in_network_namespace(async || run_test_file("resources.ts", &start(1).await).await);
    }

    #[test]
    fn the_screen_tab_shows_and_controls_a_desktop() {
        in_network_namespace(async || {
            let cluster = start(1).await;
            crate::e2b::long::import_desktop(&cluster).await;
            run_test_file("screen.ts", &cluster).await;
        });
    }

    #[test]
    fn every_page_is_accessible_to_administrators_and_tenants_and_shows_usage() {
        in_network_namespace(async || run_test_file("tour.ts", &start(1).await).await);
    }
}
