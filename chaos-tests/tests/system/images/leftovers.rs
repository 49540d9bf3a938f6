//! Tests the removal of the mounts that a killed agent leaves on its host.

use std::fs;

use boss_chaos_tests::{registry::RegistryAuth, requirements, vms};

use super::fixture::{Fixture, pod_with_volume};

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_starts_after_an_interrupted_self_test_and_its_run_leaves_no_mount() {
    if !requirements::is_root() {
        return;
    }
    let mut test = Fixture::start(1, RegistryAuth::Anonymous, "").await;
    let owner = fs::read(test.cluster.node_state_dir(0).join("node.json")).unwrap();
    let owner: serde_json::Value = serde_json::from_slice(&owner).unwrap();
    let id = owner["id"].as_str().unwrap();
    test.cluster.kill_node(0);
    let dir = format!("/run/boss-net-{id}");
    let script = format!(
        "mkdir -p {dir}; cd {dir}; touch trial; mountpoint -q trial || unshare --net=trial true"
    );
    vms::run_script(test.registry.dir(), &script, &[]).await;
    test.cluster.start_node(0);

    let image = test.push("tools:1", "hello").await;
    test.apply(&pod_with_volume("reader", &image, "IfNotPresent", "")).await;
    test.cluster.wait_for_phase("reader", "Running").await;
    let has_mounts = || fs::read_to_string("/proc/self/mounts").unwrap().contains(id);
    assert!(has_mounts());
    drop(test);
    assert!(!has_mounts());
}
