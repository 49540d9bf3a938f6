//! Tests changes of egress rules, the egress log, bandwidth limits and the clients' options for
//! credentials, against servers in the test's own network namespace.

use std::path::PathBuf;

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    kubernetes_clients::Clients,
    net::{self, Host},
    requirements,
    serve::Serve,
};
use bossctl_bootstrap::dev::shell_image;

/// Runs a script in `egress/` on a node with this configuration, once `provider` is healthy.
fn run(node_config: &'static str, provider: &'static str, arguments: &'static [&'static str]) {
    if requirements::are_met(&[]) && Clients::are_installed() {
        let work = async move || run_on_cluster(node_config, provider, arguments).await;
        net::in_new_namespaces(work).expect("root can create a network namespace");
    }
}

async fn run_on_cluster(node_config: &str, provider: &str, arguments: &[&str]) {
    let placement = Placement::Isolated(Isolation::default());
    let mut cluster = Cluster::prepare(Spec { servers: 1, placement, ..Spec::default() });
    cluster.configure_nodes(node_config);
    shell_image::preload(cluster.layout()).expect("this machine has a shell");
    cluster.isolate_machines(placement).await;
    let cluster = cluster.bring_up().await;
    boss_chaos_tests::vms::wait_for_provider(&cluster, provider, |provider| {
        provider.healthy && provider.network_modes.iter().any(|mode| mode == "nat")
    })
    .await;
    let serve = Serve::start(&cluster, &["--e2b-image", "localhost/python:latest"]).await;
    let node = cluster.network().and_then(|network| network.namespace(Host::node(0)));
    let node = node.expect("the node is isolated");
    let mut variables = serve.e2b_variables();
    let proxies = ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"];
    variables.extend(proxies.map(|name| (name, PathBuf::new())));
    variables.extend([
        ("PYTHONPATH", crate::python::build_wheel(&cluster).await),
        ("BOSSCTL", binaries::find("bossctl").expect("bossctl is built")),
        ("PYTHON_IMAGE", binaries::find_tool("tools/python.tar")),
        ("ON_NODE", node.command_line(&[]).join(" ").into()),
        ("USER_TOKEN", cluster.token("vera", &[]).into()),
    ]);
    let script = format!("{}/tests/system/egress/{}", env!("CARGO_MANIFEST_DIR"), arguments[0]);
    let python = Bossctl::of(&cluster).with_program(Clients::path("python"), variables);
    python.succeed(&[&["-B", script.as_str()][..], &arguments[1..]].concat()).await;
}

#[test]
fn egress_rules_change_while_a_container_runs() {
    run("", "container", &["cases.py", "Container", "Rules"]);
}

mod long {
    use super::run;

    #[test]
    fn all_clients_add_credentials_and_e2b_updates_the_network() {
        run("", "container", &["clients.py", "Clients"]);
    }

    #[test]
    fn egress_rules_change_while_a_gvisor_sandbox_runs() {
        if std::process::Command::new("runsc").arg("--version").output().is_err() {
            return boss_base::skip::missing("runsc is not installed");
        }
        run("[providers.runsc]\n", "runsc", &["cases.py", "Gvisor"]);
    }

    #[test]
    fn egress_rules_change_while_a_microvm_runs() {
        if boss_chaos_tests::vms::can_run() {
            run(
                "[providers.microvm]\naccelerator = 'emulation'\n",
                "microvm",
                &["cases.py", "Microvm"],
            );
        }
    }
}
