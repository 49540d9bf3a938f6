//! Runs two containers that share a network, and restarts them.

use super::{Done, Operation};
use crate::explore::{fault::Guarantee, step::Step, surroundings::image, world::World};

pub(super) const OPERATIONS: &[Operation] =
    &[operation!("docker-share-network", |model, _| !model.is_disk_filled, share)];

async fn share(world: &mut World, step: Step) -> Done {
    compare_addresses(world, step).await?;
    world.docker(step.slot, "rm -f net-owner net-guest").await.map(drop)
}

async fn compare_addresses(world: &mut World, step: Step) -> Done {
    let image = image::NAME;
    let run = "run -d --stop-timeout 0 --name";
    // The image's own command would find its port taken.
    let pause = "python3 -c __import__('signal').pause()";
    // The MAC address is derived from the IP address.
    let read =
        |name| format!("exec {name} python3 -c print(open('/sys/class/net/eth0/address').read())");
    let mut addresses = Vec::new();
    for line in [
        format!("pull {image}"),
        format!("{run} net-owner {image}"),
        format!("{run} net-guest --network container:net-owner {image} {pause}"),
        read("net-owner"),
        read("net-guest"),
        format!("{} net-owner", if step.flip(0) { "kill" } else { "restart" }),
        "start net-owner".to_owned(),
        "restart net-guest".to_owned(),
        read("net-owner"),
        read("net-guest"),
    ] {
        let Some(output) = world.docker(step.slot, &line).await? else { return Ok(()) };
        addresses.extend(line.starts_with("exec").then_some(output));
    }
    if addresses.iter().all(|address| *address == addresses[0]) {
        return Ok(());
    }
    let summary = "containers that share a network do not keep one address";
    Err(Guarantee::DoesWhatItSays.violated(summary, addresses.concat()))
}
