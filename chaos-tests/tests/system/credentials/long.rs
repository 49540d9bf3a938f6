//! The slow tests of the credential proxy: real clients, other runtimes, derived pods and failures.

use std::{process::Command, time::Duration};

use boss_chaos_tests::{
    proc::{self, ProcessId},
    process::{self, Exit, Process},
    vms,
};
use nix::sys::signal::Signal;

use super::*;
use crate::restore::replace_servers;

#[test]
fn unchanged_clients_use_a_credential_also_under_sudo() {
    with_fixture(1, "tools/https.tar", "", async |fixture: Fixture| {
        fixture.start_nginx().await;
        let mut spec = pod_spec(network_with_key(&["api.test", "nginx.test"]));
        spec["resources"] = json!({"limits": {"memory": "1Gi"}});
        fixture.run_pod("box", spec).await;
        let script = include_str!("clients.sh");
        for prefix in ["env", "sudo"] {
            let output =
                fixture.bossctl.run(&["exec", "box", "--", prefix, "sh", "-exc", script]).await;
            assert_eq!(output.code, 0, "{prefix}: {}{}", output.stdout, output.stderr);
        }
        let download = "curl -sS -o /dev/null -w '%{size_download}' https://api.test/gigabyte";
        let before = peak_kib(fixture.proxy_pid());
        assert_eq!(fixture.shell("box", download).await, "1073741824");
        assert!(peak_kib(fixture.proxy_pid()) < before + 8_192);
    });
}

fn peak_kib(pid: i32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    status.split_once("VmHWM:").unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
}

#[test]
fn forks_claims_and_woken_sandboxes_keep_their_credentials_in_every_runtime() {
    if !vms::can_run() {
        return;
    }
    let providers = "[providers.runsc]\n[providers.microvm]\naccelerator = 'emulation'\n";
    with_fixture(1, "tools/python.tar", providers, async |fixture: Fixture| {
        fixture.apply("RuntimeClass", "runsc", json!({"handler": "runsc"})).await;
        for (field, name) in [
            ("sandboxClass", "container"),
            ("runtimeClassName", "runsc"),
            ("sandboxClass", "microvm"),
        ] {
            vms::wait_for_provider(&fixture.cluster, name, |provider| provider.healthy).await;
            let mut spec = pod_spec(network_with_key(&["api.test"]));
            spec[field] = json!(name);
            fixture
                .apply(
                    "SandboxPool",
                    name,
                    json!({"spec": {"buffer": 1, "max": 1, "template": {"spec": spec}}}),
                )
                .await;
            let bossctl = &fixture.bossctl;
            bossctl
                .succeed(&[
                    "wait",
                    &format!("pool/{name}"),
                    "--for=condition=Ready",
                    "--timeout=3m",
                ])
                .await;
            let claimed = bossctl.succeed(&["run", "-d", "--pool", name]).await;
            let claimed = claimed.trim();
            // The server echoes the value, so the search comes before the first request.
            let fork = bossctl.succeed(&["fork", claimed]).await;
            let mut search = Command::new("grep");
            search.args(["-rqsF", VALUE]).arg(fixture.cluster.node_state_dir(0));
            assert_ne!(Process::spawn(&mut search).unwrap().wait_blocking(), Exit::Code(0));
            // The sandbox's record keeps the output, and the next search would find it there.
            let (expression, expected) = ("value().upper()", VALUE.to_uppercase());
            for pod in [claimed, fork.trim()] {
                assert_eq!(evaluate(&fixture, pod, expression).await, expected, "{name}");
            }
            for command in ["suspend", "resume"] {
                bossctl.succeed(&[command, claimed]).await;
            }
            assert_eq!(evaluate(&fixture, claimed, expression).await, expected, "{name}");
            bossctl.succeed(&["delete", "pool", name]).await;
            bossctl.succeed(&["delete", "pod", claimed, fork.trim()]).await;
        }
    });
}

#[test]
fn the_proxy_outlives_the_agent_and_requests_fail_without_it() {
    with_fixture(1, "tools/python.tar", "", async |mut fixture: Fixture| {
        let expression =
            "[(print(value(), flush=True), __import__('time').sleep(0.05)) for _ in range(9999)]";
        let mut command = ["sh", "-c", "exec \"$@\" >/results", "sh"].map(str::to_owned).to_vec();
        command.extend(client(&fixture, expression));
        let mut spec = pod_spec(network_with_key(&["api.test"]));
        spec["containers"][0]["command"] = json!(command);
        fixture.run_pod("box", spec).await;
        let pod = fixture.cluster.wait_for_phase("box", "Running").await;
        let results = format!(
            "/proc/{}/root/results",
            boss_chaos_tests::inspect::process_of(&pod).unwrap().pid
        );
        let next_is = async |cluster: &Cluster, expected: &str| {
            let read = || fs::read_to_string(&results).unwrap_or_default();
            let earlier = read().lines().count() + 1;
            let check = async || {
                wait::holds(read().lines().skip(earlier).any(|line| line == expected), read())
            };
            cluster.wait(format!("a request gives {expected}"), check).await;
        };
        let proxy = ProcessId::from_pid(fixture.proxy_pid()).unwrap();
        fixture.cluster.kill_node(0);
        next_is(&fixture.cluster, VALUE).await;
        process::kill_process(proxy, Signal::SIGKILL);
        next_is(&fixture.cluster, "refused").await;
        fixture.cluster.start_node(0);
        next_is(&fixture.cluster, VALUE).await;
        fixture.bossctl.succeed(&["delete", "secret", "api"]).await;
        next_is(&fixture.cluster, "503").await;

        let command = proc::command_line(fixture.proxy_pid());
        let dir = format!("{}/proxy", command.split_whitespace().last().unwrap());
        fixture.bossctl.succeed(&["delete", "pod", "box"]).await;
        let is_empty = async || wait::holds(fs::read_dir(&dir).unwrap().count() == 0, &dir);
        fixture.cluster.wait("the proxy has no file of the pod", is_empty).await;
    });
}

#[test]
fn a_running_agent_follows_the_credentials_of_a_restored_cluster() {
    with_fixture(1, "tools/python.tar", "", async |mut fixture: Fixture| {
        let old = fixture.cluster.addresses(1).api.clone();
        let new = format!("{}:7400", Host::server(Host::SERVER_ID_LIMIT - 1).address());
        // The agent must find the restored server without a restart.
        let config = fixture.cluster.node_state_dir(0).with_file_name("node.toml");
        replace_servers(&config, &[&old], &[&old, &new]);
        fixture.cluster.stop_node(0).await;
        fixture.cluster.start_node(0);
        let limited_to = |method: &str| {
            let mut network = network_with_key(&["api.test"]);
            network["credentials"][0]["methods"] = json!([method]);
            network
        };
        fixture.run_pod("box", pod_spec(limited_to("POST"))).await;
        let file = fixture.cluster.dir().join("saved.snapshot");
        fixture.bossctl.succeed(&["cluster", "snapshot", "save", file.to_str().unwrap()]).await;
        patch_network(&fixture, limited_to("GET")).await;
        wait_for(&fixture, "value()", VALUE).await;

        fixture.cluster.kill_server(1);
        let _server = fixture.cluster.restore(&file, Duration::from_secs(60)).await.unwrap();
        replace_servers(&fixture.cluster.layout().context_path(), &[&old], &[&new]);
        let is_connected = async || {
            let output = fixture.bossctl.run(&["exec", "box", "--", "true"]).await;
            wait::holds(output.code == 0, output.stderr)
        };
        fixture.cluster.wait("the node has reached the restored cluster", is_connected).await;
        wait_for(&fixture, "value()", "403").await;
        patch_network(&fixture, limited_to("GET")).await;
        wait_for(&fixture, "value()", VALUE).await;
    });
}

#[test]
fn a_placeholder_and_a_ca_work_on_every_node_but_only_in_their_namespace() {
    with_fixture(2, "tools/python.tar", "", async |fixture: Fixture| {
        let bossctl = &fixture.bossctl;
        let mut spec = pod_spec(network_with_key(&["api.test"]));
        for (index, name) in ["box", "remote"].into_iter().enumerate() {
            bossctl
                .succeed(&[
                    "label",
                    "node",
                    fixture.cluster.node_name(index),
                    &format!("for={name}"),
                ])
                .await;
            spec["nodeSelector"] = json!({"for": name});
            fixture.run_pod(name, spec.clone()).await;
        }
        let ca = fixture.shell("box", "cat $NODE_EXTRA_CA_CERTS").await;
        let copy_ca = format!("echo '{ca}' >$SSL_CERT_FILE");
        fixture.shell("remote", &copy_ca).await;
        assert_eq!(evaluate(&fixture, "remote", "value()").await, VALUE);

        fixture.apply("Namespace", "other", json!({})).await;
        let metadata = json!({"namespace": "other"});
        fixture
            .apply("Secret", "api", json!({"metadata": metadata, "stringData": {"key": "own"}}))
            .await;
        fixture.apply("Pod", "copy", json!({"metadata": metadata, "spec": spec})).await;
        bossctl.succeed(&["-n", "other", "wait", "pod/copy", "--for=condition=Ready"]).await;
        let mut request = ["-n", "other", "exec", "copy", "--"].map(str::to_owned).to_vec();
        request.extend(client(&fixture, "value()"));
        assert_eq!(bossctl.succeed(&request).await, "own\n");
        bossctl.succeed(&["-n", "other", "exec", "copy", "--", "sh", "-c", &copy_ca]).await;
        assert!(bossctl.succeed(&request).await.contains("CERTIFICATE_VERIFY_FAILED"));
        bossctl.succeed(&["delete", "namespace", "other"]).await;
        fixture
            .cluster
            .wait_until_deleted::<v1::Secret>("boss-system", "credential-ca.other")
            .await;

        let policy = json!({"spec": {"podSelector": {}, "policyTypes": ["Egress"]}});
        fixture.apply("NetworkPolicy", "closed", policy).await;
        wait_for(&fixture, &format!("is_dropped('{}')", Host::client(0).address()), "True").await;
    });
}

#[test]
fn a_user_who_cannot_read_the_secret_can_exec_but_cannot_widen_or_copy_the_credential() {
    with_fixture(1, "tools/python.tar", "", async |fixture: Fixture| {
        add_runner(&fixture.bossctl).await;
        let mut network = network_with_key(&["api.test"]);
        network["credentials"][0]["methods"] = json!(["GET"]);
        fixture.run_pod("box", pod_spec(network)).await;
        let (runner, _) =
            crate::bossctl::bossctl_for_user(&fixture.cluster, &fixture.bossctl, "runner").await;
        runner.succeed(&["exec", "box", "--", "true"]).await;
        let patch =
            |host: &str| json!({"spec": {"network": network_with_key(&[host])}}).to_string();
        for args in [&["patch", "pod", "box", "-p", &patch("api.test")][..], &["fork", "box"][..]] {
            let error = runner.run(args).await.stderr;
            assert!(error.contains("the pod references"), "{args:?}: {error}");
        }
        let error =
            fixture.bossctl.run(&["patch", "pod", "box", "-p", &patch("git.test")]).await.stderr;
        assert!(error.contains("cannot get the new host git.test"), "{error}");
        let removal = json!({"spec": {"network": {"credentials": null}}}).to_string();
        runner.succeed(&["patch", "pod", "box", "-p", &removal]).await;
        let request = "TLS.load_verify_locations(cadata=sys.argv[2]) or value() == KEY";
        wait_for(&fixture, request, "True").await;
    });
}
