//! Tests E2B's published SDKs against `bossctl serve` and against the API port. They run in a
//! network namespace that has no route to E2B's own hosts.

pub(crate) mod long;
mod webhooks;

use std::{fs, path::PathBuf};

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    kubernetes_clients::Clients,
    net, requirements,
    serve::Serve,
    wait,
};

const IMAGE: &str = "localhost/python:latest";

type Variables = Vec<(&'static str, PathBuf)>;

fn in_network_namespace(scenario: impl AsyncFnOnce() + Send + 'static) {
    if requirements::are_met(&[]) && Clients::are_installed() {
        net::in_new_namespaces(scenario).expect("root can create a network namespace");
    }
}

async fn start(servers: usize) -> (Cluster, Serve) {
    let (cluster, serve, _) = start_with_proxy(servers).await;
    (cluster, serve)
}

/// Also returns the URL of a server's sandbox proxy.
async fn start_with_proxy(servers: usize) -> (Cluster, Serve, String) {
    let placement = Placement::Isolated(Isolation::default());
    let mut cluster = Cluster::prepare(Spec { servers, placement, ..Spec::default() });
    let proxy = format!("http://{}", cluster.enable_proxy("")[0]);
    cluster.isolate_machines(placement).await;
    let cluster = cluster.bring_up().await;
    let image = binaries::find_tool("tools/python.tar").display().to_string();
    Bossctl::of(&cluster).succeed(&["image", "import", &image]).await;
    let serve = Serve::start(&cluster, &["--e2b-image", IMAGE, "--tls"]).await;
    (cluster, serve, proxy)
}

fn client(cluster: &Cluster, name: &str, variables: Variables) -> Bossctl {
    program(cluster, Clients::path(name), variables)
}

fn program(cluster: &Cluster, path: PathBuf, mut variables: Variables) -> Bossctl {
    let proxies = ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"];
    variables.extend(proxies.map(|name| (name, PathBuf::new())));
    variables.push(("BOSSCTL", binaries::find("bossctl").expect("bossctl is built")));
    Bossctl::of(cluster).with_program(path, variables)
}

fn script(name: &str) -> String {
    format!("{}/tests/system/e2b/{name}", env!("CARGO_MANIFEST_DIR"))
}

async fn wait_for_no_sandboxes(cluster: &Cluster) {
    let bossctl = Bossctl::of(cluster);
    let all_deleted = async || {
        let remaining =
            bossctl.succeed(&["get", "pods", "-A", "-l", "!boss.dev/warm", "-o", "name"]).await;
        wait::holds(remaining.lines().all(|pod| pod.contains("e2b-files-")), &remaining)
    };
    cluster.wait("no sandbox is left", all_deleted).await;
}

#[test]
fn the_python_and_javascript_sdks_work_unchanged() {
    in_network_namespace(async || {
        let (cluster, serve) = start(1).await;
        let python = client(&cluster, "python", serve.e2b_variables());
        for group in ["Inside", "Lifetime", "Templates", "Volumes"] {
            python.succeed(&["-B", &script("sdk.py"), group]).await;
        }
        // The node creates the sandbox's default user, so no setup command is needed.
        let id =
            python.succeed(&["-c", "import e2b; print(e2b.Sandbox.create().sandbox_id)"]).await;
        let pod = Bossctl::of(&cluster).succeed(&["get", "pod", id.trim(), "-o", "json"]).await;
        assert!(pod.contains("DefaultUserAdded"), "{pod}");
        python.succeed(&["-c", "import e2b, sys; e2b.Sandbox.kill(sys.argv[1])", id.trim()]).await;
        let modules =
            binaries::find_tool("tools/clients/javascript/package.json").display().to_string();
        client(&cluster, "node", serve.e2b_variables())
            .succeed(&[script("sdk.mjs"), modules])
            .await;
        wait_for_no_sandboxes(&cluster).await;
    });
}

#[test]
fn repeated_creates_get_warm_sandboxes_without_a_pool() {
    in_network_namespace(async || {
        let (cluster, serve) = start(1).await;
        client(&cluster, "python", serve.e2b_variables())
            .succeed(&["-B", &script("warm.py")])
            .await;
    });
}

#[test]
fn create_resume_and_fork_wait_in_the_queue() {
    in_network_namespace(async || {
        let (cluster, serve) = start(1).await;
        let python = client(&cluster, "python", serve.e2b_variables());
        python.succeed(&["-B", &script("full_quota.py"), "Waiting"]).await;
    });
}

#[test]
fn file_operations_outlive_the_agent_and_the_server() {
    in_network_namespace(async || {
        let (mut cluster, serve) = start(1).await;
        let python = client(&cluster, "python", serve.e2b_variables());
        for is_agent in [true, false] {
            let killed = cluster.dir().join(format!("killed-{is_agent}")).display().to_string();
            let running = python.start(&["-B", &script("outage.py"), &killed], None);
            let asks = |word: &str| wait::holds(running.stdout().contains(word), running.stderr());
            cluster.wait("the transfers have begun", async || asks("kill")).await;
            if is_agent {
                cluster.kill_node(0);
            } else {
                cluster.kill_server(1);
            }
            fs::write(&killed, "").expect("the run's directory is writable");
            cluster.wait("the other calls have begun", async || asks("start")).await;
            if is_agent {
                cluster.start_node(0);
            } else {
                cluster.start_server(1);
            }
            let output = running.wait().await;
            assert_eq!(output.code, 0, "{}", output.stderr);
        }
    });
}

#[test]
fn a_request_that_names_an_image_in_metadata_gets_it_or_causes_a_warning() {
    in_network_namespace(async || {
        let (cluster, serve) = start(1).await;
        let create = "import e2b, sys; print(e2b.Sandbox.create(metadata={'rl/image': sys.argv[1]}).sandbox_id)";
        let python = client(&cluster, "python", serve.e2b_variables());
        python.succeed(&["-c", create, "localhost/task:1"]).await;
        let has_warned =
            async || wait::holds(serve.stderr().contains("--e2b-image-key"), "not yet");
        cluster.wait("serve logs a warning", has_warned).await;
        serve.kill();

        let serve = Serve::start(
            &cluster,
            &["--e2b-image", "localhost/other", "--e2b-image-key", "rl/image"],
        )
        .await;
        let python = client(&cluster, "python", serve.e2b_variables());
        let id = python.succeed(&["-c", create, IMAGE]).await;
        let pod = Bossctl::of(&cluster).succeed(&["get", "pod", id.trim(), "-o", "json"]).await;
        assert!(pod.contains(&format!(r#""image": "{IMAGE}""#)), "{pod}");
    });
}

#[test]
fn tenants_use_the_api_port_and_a_command_outlives_the_leader_and_the_agent() {
    in_network_namespace(async || {
        let (mut cluster, serve, proxy) = start_with_proxy(3).await;
        let bossctl = Bossctl::of(&cluster);
        for tenant in ["alice", "bob"] {
            bossctl.succeed(&["create", "namespace", tenant]).await;
            let binding = format!(
                "apiVersion: boss.dev/v1\nkind: RoleBinding\nmetadata: {{name: edit, namespace: {tenant}}}\n\
                 roleRef: {{kind: ClusterRole, name: edit}}\nsubjects: [{{kind: User, name: {tenant}}}]\n"
            );
            let applied = bossctl.run_with_input(&["apply", "-f", "-"], &binding).await;
            assert_eq!(applied.code, 0, "{}", applied.stderr);
        }
        let ca = cluster.dir().join("e2b-ca.crt");
        fs::write(&ca, cluster.ca_pem()).expect("the run's directory is writable");
        let url = |server| PathBuf::from(format!("https://{}", cluster.addresses(server).api));
        let key = |tenant: &str| PathBuf::from(format!("{tenant}:{}", cluster.token(tenant, &[])));
        let variables = vec![
            ("E2B_API_URL", url(1)),
            ("E2B_SANDBOX_URL", url(1)),
            ("PROXY_URL", proxy.into()),
            ("OTHER_SERVER", url(2)),
            ("E2B_API_KEY", key("alice")),
            ("OTHER_KEY", key("bob")),
            ("SSL_CERT_FILE", ca),
        ];
        client(&cluster, "python", variables).succeed(&["-B", &script("sdk.py"), "Tenants"]).await;

        let python = client(&cluster, "python", serve.e2b_variables());
        let running = python.start(&["-B", &script("sdk.py"), "Faults"], None);
        let has_started = async || {
            let id = running.stdout();
            wait::holds(id.ends_with('\n'), running.stderr()).map(|()| id.trim().to_owned())
        };
        let id = cluster.wait("the command has started", has_started).await;
        let leader = cluster.leader().await;
        cluster.kill_server(leader);
        cluster.kill_node(0);
        cluster.start_node(0);
        let resume = async || {
            let output = bossctl.run(&["exec", &id, "--", "touch", "/tmp/go"]).await;
            wait::holds(output.code == 0, output.stderr)
        };
        cluster.wait("the sandbox is reachable again", resume).await;
        let output = running.wait().await;
        assert_eq!(output.code, 0, "{}", output.stderr);
        wait_for_no_sandboxes(&cluster).await;
    });
}
