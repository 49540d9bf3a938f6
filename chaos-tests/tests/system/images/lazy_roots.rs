//! Compares a container on a lazily loaded image with one on the unpacked image, which is the judge.
//! `PROPTEST_RNG_SEED` selects the image and the changes to it.
#![allow(clippy::unwrap_used, reason = "the helpers are test code")]

use std::process::Command;

use boss_chaos_tests::{proc, registry::RegistryAuth, requirements, vms};
use serde_json::json;

use super::fixture::Fixture;

const SCRIPT: &str = include_str!("lazy_roots.py");

fn python(test: &Fixture, args: &[&str]) -> String {
    let mut command = Command::new("python3");
    command.args(["-X", "utf8", "-c", SCRIPT]).args(args).current_dir(test.registry.dir());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Starts a container on the node with this number, and returns what the script finds in it.
async fn probe(test: &Fixture, image: &str, node: u32, seed: &str) -> String {
    let name = format!("node-{node}");
    // The argument identifies the process.
    let command = ["/busybox", "sleep", &format!("600{node}{}", std::process::id())];
    let spec = json!({
        "nodeName": name,
        "network": { "mode": "none" },
        "terminationGracePeriodSeconds": 0,
        "containers": [{ "name": "main", "image": image, "command": command }],
    });
    let pod =
        json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name }, "spec": spec });
    test.apply(&pod.to_string()).await;
    test.cluster.wait_for_phase(&name, "Running").await;
    let pid = proc::with_command_line(&command.join(" "))[0].pid;
    python(test, &["probe", seed, &pid.to_string()])
}

#[tokio::test(flavor = "multi_thread")]
async fn system_calls_have_the_same_results_in_a_lazily_loaded_and_an_unpacked_image() {
    if !requirements::is_root() {
        return;
    }
    let seed = std::env::var("PROPTEST_RNG_SEED").unwrap_or_else(|_| "1".to_owned());
    let test = Fixture::start(2, RegistryAuth::Anonymous, "").await;
    let dir = test.registry.dir();
    vms::run_script(dir, "tar -chf 0.tar -C /bin busybox", &[]).await;
    python(&test, &["layers", &seed]);
    let source = format!("tarball:{0}/0.tar:{0}/1.tar:{0}/2.tar:{0}/3.tar", dir.display());
    let image = test.registry.push(&source, "random:1").await.unwrap();

    let unpacked = probe(&test, &image, 1, &seed).await;
    test.succeed(&format!("image prepare {image} --node node-1")).await;
    let lazy = probe(&test, &image, 2, &seed).await;
    let images = test.succeed("image ls --node node-2").await;
    assert!(images.lines().any(|row| row.contains("random:1") && row.ends_with("yes")), "{images}");
    for (lazy, unpacked) in lazy.lines().zip(unpacked.lines()) {
        assert_eq!(lazy, unpacked, "seed {seed}");
    }
    assert_eq!(lazy.lines().count(), unpacked.lines().count());
    assert!(unpacked.matches("content").count() > 20, "{unpacked}");
}
