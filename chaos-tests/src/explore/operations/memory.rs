//! Puts a node under memory pressure. This enables swap, so it applies only on the emulated host.

use std::{fs, path::Path, process::Command};

use boss_proto::v1;
use serde_json::json;

use super::{Done, Operation, create::pod_spec, kills};
use crate::{
    explore::{
        checks,
        fault::Guarantee,
        model::Model,
        step::Step,
        surroundings::image,
        world::{NODES, World, object},
    },
    net::namespaces::run,
};

pub(super) const OPERATIONS: &[Operation] =
    &[operation!("exhaust-memory", applies, exhaust_memory).on_cluster().weight(4)];

const ALLOCATABLE_MIB: u64 = 384;
/// It stays enabled, so that later operations meet sandboxes whose memory is swapped out.
const SWAP_FILE: &str = "/var/lib/boss/explore-swap";
/// Writes more memory than the node has.
const HOG: &str = "import time; held = [time.sleep(0.2) or b'x' * (20 << 20) for _ in range(22)]";

fn applies(model: &Model, slot: usize) -> bool {
    std::env::var_os("BOSS_DISPOSABLE_HOST").is_some()
        && model.is_running(slot)
        && !model.has_microvms
}

/// Runs a pod that fits the slot's node only with swapping. Neither it nor any sandbox may be killed.
async fn exhaust_memory(world: &mut World, step: Step) -> Done {
    if !Path::new(SWAP_FILE).exists() {
        let script = "fallocate -l 2G $0 && chmod 600 $0 && mkswap $0 && swapon $0";
        run(Command::new("sh").args(["-c", script, SWAP_FILE])).expect("the host supports swap");
    }
    let node = world.model.sandboxes[&step.slot].node.clone();
    let index =
        (0..NODES).find(|index| world.cluster.node_name(*index) == node).expect("the node exists");
    let layout = world.cluster.layout();
    let path = layout.node_directory(&layout.plan().nodes[index]).join("node.toml");
    let config = fs::read_to_string(&path).expect("the node has a configuration");
    if !config.starts_with("reserved_memory_mib") {
        let reserved = (nix::sys::sysinfo::sysinfo().expect("it cannot fail").ram_total() >> 20)
            - ALLOCATABLE_MIB;
        fs::write(&path, format!("reserved_memory_mib = {reserved}\n{config}"))
            .expect("it is writable");
        world.note(format!("enable swap, and restart {node} with {ALLOCATABLE_MIB} MiB for pods"));
        world.cluster.kill_node(index);
        world.cluster.start_node(index);
        kills::wait_for_agents(world).await?;
    }
    let mut spec = pod_spec(image::NAME);
    spec["nodeSelector"] = json!({ "kubernetes.io/hostname": node });
    spec["containers"][0]["command"] = json!(["python3", "-S", "-c", HOG]);
    world.apply("default", object("Pod", "hog", json!({ "spec": spec }))).await?;
    checks::eventually(async || {
        let status = world.get::<v1::Pod>("default", "hog").await.and_then(|pod| pod.status);
        match status.unwrap_or_default() {
            status if status.phase == "Succeeded" => Ok(()),
            status => Err(Guarantee::DoesWhatItSays
                .violated("a pod within its limit does not get its memory", format!("{status:?}"))),
        }
    })
    .await?;
    world.must("default", "rm hog").await.map(drop)
}
