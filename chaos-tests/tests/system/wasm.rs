//! Tests WebAssembly modules on a cluster: each artifact source, limits, traps and invalid input.
#![allow(clippy::unwrap_used, reason = "the helpers are test code")]

use std::fs;

use boss_chaos_tests::{
    binaries,
    bossctl_run::{Bossctl, Output},
    cluster::{Cluster, Isolation, Placement, Spec},
    manifests, net, requirements, wait,
};
use boss_proto::v1;
use bossctl_bootstrap::dev::shell_image;
use serde_json::{Value, json};

const SHELL: &str = "localhost/shell";

fn module(name: &str) -> String {
    manifests::examples().join("../../node/wasm/modules").join(name).display().to_string()
}

fn on_cluster(test: impl AsyncFnOnce(&Cluster, &Bossctl) + Send + 'static) {
    let Some(program) = binaries::find_wasm() else { return };
    if !requirements::are_met(&[]) {
        return;
    }
    let run = async move || {
        let spec = Spec {
            servers: 1,
            placement: Placement::Isolated(Isolation::default()),
            ..Spec::default()
        };
        let mut cluster = Cluster::prepare(spec);
        cluster.configure_nodes(&format!("[providers.wasm]\nprogram = {program:?}\n"));
        shell_image::preload(cluster.layout()).unwrap();
        cluster.isolate_machines(spec.placement).await;
        let cluster = cluster.bring_up().await;
        test(&cluster, &Bossctl::of(&cluster)).await;
    };
    net::in_new_namespaces(run).expect("root can create a network namespace");
}

async fn apply(bossctl: &Bossctl, kind: &str, name: &str, spec: Value) {
    let (namespace, name) = name.split_once('/').unwrap_or(("default", name));
    let metadata = json!({"name": name, "namespace": namespace, "labels": {"app": name}});
    let manifest =
        json!({"apiVersion": "boss.dev/v1", "kind": kind, "metadata": metadata, "spec": spec});
    let output = bossctl.run_with_input(&["apply", "-f", "-"], &manifest.to_string()).await;
    assert_eq!(output.code, 0, "{}", output.stderr);
}

async fn run(bossctl: &Bossctl, args: &[&str]) -> Output {
    bossctl.run(&[&["run", "--class", "wasm"], args].concat()).await
}

async fn wait_for_description(cluster: &Cluster, bossctl: &Bossctl, pod: &str, expected: &[&str]) {
    let poll = async || {
        let described = bossctl.succeed(&["describe", "pod", pod]).await;
        wait::holds(expected.iter().all(|part| described.contains(part)), described)
    };
    cluster.wait(&format!("{pod} shows {expected:?}"), poll).await;
}

async fn image_of(cluster: &Cluster, pod: &str) -> String {
    let pod = cluster.admin().get::<v1::Pod>("default", pod).await.unwrap();
    pod.spec.unwrap().containers.remove(0).image
}

#[test]
fn modules_have_arguments_volumes_and_limits_and_report_why_they_fail() {
    on_cluster(async |cluster, bossctl| {
        bossctl.succeed(&["apply", "-f", &manifests::example("wasm-pod.yaml")]).await;
        cluster.wait_for_phase("wasm", "Succeeded").await;
        assert_eq!(bossctl.succeed(&["logs", "wasm"]).await, "hello from wasm\n");

        bossctl.succeed(&["create", "namespace", "trusted"]).await;
        bossctl.succeed(&["label", "namespace", "trusted", "boss.dev/enforce=privileged"]).await;
        let artifact = json!({"type": "WasmModule", "path": module("sleep.wat")});
        let spec =
            json!({"sandboxClass": "wasm", "artifact": artifact, "containers": [{"name": "main"}]});
        apply(bossctl, "Pod", "trusted/of-node", spec).await;
        bossctl
            .succeed(&[
                "-n",
                "trusted",
                "wait",
                "--for=condition=Ready",
                "--timeout=2m",
                "pod/of-node",
            ])
            .await;

        let tool = module("tool.wat");
        let args = [
            "run",
            "--class",
            "wasm",
            "--name",
            "tool",
            "-i",
            "-e",
            "A=1 2",
            "-v",
            "kept:/data",
            &tool,
            "x y",
        ];
        let result = bossctl.run_with_input(&args, "input").await;
        assert!(
            result.code == 0 && result.stdout.starts_with("/tool.wasm\nx y\nA=1 2\n"),
            "{result:?}"
        );
        let read = ["run", "--rm", "-v", "kept:/data", SHELL, "cat", "/data/out"];
        assert_eq!(bossctl.succeed(&read).await, "input");
        assert_eq!(run(bossctl, &["--rm", &module("exit.wat")]).await.code, 3);
        assert_eq!(run(bossctl, &["--rm", &module("command.wat")]).await.code, 1);

        let image = image_of(cluster, "tool").await;
        let compiled_count =
            || fs::read_dir(cluster.node_state_dir(0).join("wasm")).unwrap().count();
        let before = compiled_count();
        for name in ["trap", "grow", "proc", "spin"] {
            let container = json!({"name": "main", "image": image, "wasm": {"entrypoint": name},
                "resources": {"limits": {"memory": "128Mi"}}});
            let deadline = (name == "spin").then_some(2);
            let spec = json!({"sandboxClass": "wasm", "containers": [container], "activeDeadlineSeconds": deadline});
            apply(bossctl, "Pod", name, spec).await;
        }
        // 44 is ENOENT.
        for (name, code) in [("trap", 134), ("grow", 9), ("proc", 44)] {
            cluster.wait_for_phase(name, "Failed").await;
            let yaml = bossctl.succeed(&["get", "pod", name, "-o", "yaml"]).await;
            assert!(yaml.contains(&format!("exitCode: {code}\n")), "{yaml}");
        }
        wait_for_description(cluster, bossctl, "trap", &["integer divide by zero", "!calculate"])
            .await;
        wait_for_description(cluster, bossctl, "spin", &["DeadlineExceeded"]).await;
        assert_eq!(compiled_count(), before, "the module is compiled once");

        let dir = tempfile::tempdir().unwrap();
        for (content, expected) in [
            ("#!/bin/sh", "it is not a WebAssembly module"),
            ("\0asm\x01\0\0\0cut", "it is not a valid WebAssembly module"),
            (
                r#"(module (import "env" "a" (func)) (import "env" "b" (func)))"#,
                "it imports env::a, env::b",
            ),
            ("(component)", "it exports neither wasi:cli/run"),
        ] {
            let file = dir.path().join("bad.wasm");
            fs::write(&file, content).unwrap();
            let result = run(bossctl, &[file.to_str().unwrap()]).await;
            assert!(result.code == 126 && result.stderr.contains(expected), "{result:?}");
        }
        // Native binaries are rejected, both from an image and through exec.
        let result = run(bossctl, &[SHELL, "/bin/busybox", "true"]).await;
        assert!(
            result.code == 126 && result.stderr.contains("not a WebAssembly module"),
            "{result:?}"
        );
        assert_eq!(run(bossctl, &["-d", "--name", "idle", &module("sleep.wat")]).await.code, 0);
        bossctl.succeed(&["cp", "/bin/busybox", "idle:/true"]).await;
        assert_eq!(bossctl.run(&["exec", "idle", "--", "/true"]).await.code, 126);
        assert_eq!(bossctl.run(&["exec", "idle", "--", "sh"]).await.code, 127);

        bossctl.succeed(&["cp", &module("exit.wat"), "idle:/exit.wat"]).await;
        bossctl.succeed(&["stop", "idle"]).await;
        bossctl.succeed(&["start", "idle"]).await;
        assert_eq!(bossctl.run(&["exec", "idle", "--", "/exit.wat"]).await.code, 3);
    });
}

#[test]
fn a_component_serves_behind_a_service_and_downloads_obey_egress_rules() {
    on_cluster(async |cluster, bossctl| {
        bossctl.succeed(&["create", "namespace", "store"]).await;
        let file = format!("http.wat={}", module("http.wat"));
        bossctl
            .succeed(&["-n", "store", "create", "configmap", "files", "--from-file", &file])
            .await;
        let server = json!({"name": "main", "image": SHELL, "imagePullPolicy": "Never",
            "command": ["busybox", "httpd", "-f", "-p", "80", "-h", "/www"],
            "volumeMounts": [{"name": "files", "mountPath": "/www"}],
            "readinessProbe": {"tcpSocket": {"port": 80}, "periodSeconds": 1}});
        let volumes = json!([{"name": "files", "configMap": {"name": "files"}}]);
        let spec = json!({"network": {"mode": "nat"}, "containers": [server], "volumes": volumes});
        apply(bossctl, "Pod", "store/files", spec).await;
        for (name, app, port) in [("store/files", "files", 80), ("web", "web", 9000)] {
            let spec =
                json!({"selector": {"app": app}, "ports": [{"port": 80, "targetPort": port}]});
            apply(bossctl, "Service", name, spec).await;
        }
        bossctl
            .succeed(&["-n", "store", "wait", "--for=condition=Ready", "--timeout=2m", "pod/files"])
            .await;
        let store = cluster.admin().get::<v1::Pod>("store", "files").await.unwrap();
        let address = store.status.unwrap().pod_ip;

        let sum = std::process::Command::new("sha256sum").arg(module("http.wat")).output().unwrap();
        let digest = String::from_utf8(sum.stdout[..64].to_vec()).unwrap();
        let pod_spec = |host: &str, digest: &str| {
            let artifact = json!({"type": "WasmModule", "uri": format!("http://{host}/http.wat#sha256={digest}")});
            let container = json!({"name": "main", "ports": [{"containerPort": 9000}],
                "readinessProbe": {"httpGet": {"port": 9000}, "periodSeconds": 1}});
            json!({"sandboxClass": "wasm", "artifact": artifact, "containers": [container],
                "network": {"mode": "nat", "egress": ["none"]}})
        };
        apply(bossctl, "Pod", "confined", pod_spec(&address, &digest)).await;
        wait_for_description(
            cluster,
            bossctl,
            "confined",
            &["cannot download the module: connection"],
        )
        .await;
        bossctl.succeed(&["delete", "pod", "confined"]).await;
        apply(bossctl, "Pod", "other", pod_spec("files.store", &"0".repeat(64))).await;
        apply(bossctl, "Pod", "web", pod_spec("files.store", &digest)).await;
        wait_for_description(cluster, bossctl, "other", &["its digest is"]).await;
        bossctl.succeed(&["wait", "--for=condition=Ready", "--timeout=2m", "pod/web"]).await;

        let script = "until busybox wget -qO- web; do sleep 0.1; done 2>/dev/null
            for n in 1 2 3 4 5 6 7 8; do busybox wget -qO- web/spin & done
            busybox wget -qO- web/trap 2>&1 | busybox grep -o 500; busybox wget -qO- web";
        let output = bossctl.run(&["run", "--rm", SHELL, "sh", "-c", script]).await;
        assert_eq!(output.stdout, "hello\n500\nhello\n", "{output:?}");
        let is_logged = async || {
            let log = bossctl.succeed(&["logs", "web"]).await;
            wait::holds(log.contains("a request failed: wasm trap"), log)
        };
        cluster.wait("the trap is in the log", is_logged).await;
    });
}
