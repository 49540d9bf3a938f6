//! Loses the disks of all machines, and recovers the cluster from the bucket alone.

use std::fs;

use boss_proto::v1;

use super::{Done, Operation, backups, kills, limits, machines};
use crate::explore::{
    checks,
    fault::Guarantee,
    model::{Key, Model, Sandbox, State, TENANTS, tenant},
    step::Step,
    world::{NODES, World, meta},
};

pub(super) const OPERATIONS: &[Operation] =
    &[operation!("recover-from-bucket", applies, recover).on_cluster().weight(4)];

/// The operator imports the image again, so it must still be the one that the sandboxes run on.
fn applies(model: &Model, slot: usize) -> bool {
    let is_undisturbed = model.image_versions.is_empty() && !model.is_bucket_throttled;
    is_undisturbed && model.sandboxes.get(&slot).is_some_and(is_in_bucket)
}

fn is_in_bucket(sandbox: &Sandbox) -> bool {
    sandbox.state == State::Hibernated && sandbox.node.is_empty() && sandbox.base.is_none()
}

async fn recover(world: &mut World, step: Step) -> Done {
    let mut claims = Vec::new();
    for (slot, sandbox) in world.model.sandboxes.clone() {
        let claim = world.model.claim_of(slot);
        if is_in_bucket(&sandbox) && !is_on_node(world, claim.as_ref()).await {
            wait_for_backup(world, slot).await?;
            claims.extend(claim);
        } else {
            world.model.sandboxes.remove(&slot);
        }
    }
    world.note("cut the power of all machines, and give them empty disks");
    for host in &mut world.hosts {
        host.power_off(&mut world.cluster).await;
        host.replace_disk().expect("the disk can be replaced");
    }
    world.cluster.kill_server(1);
    fs::remove_file(world.bossctl.home().join("backup")).ok();
    world.must("", &format!("cluster snapshot fetch backup {}", server_config(world))).await?;
    backups::restore_server(world).await?;
    for index in 0..NODES {
        machines::boot(world, index).await;
    }
    kills::wait_for_agents(world).await?;
    world.must("", "image import probe.tar").await?;
    let Model { sandboxes, claims: mut kept_claims, has_microvms, .. } =
        std::mem::take(&mut world.model);
    kept_claims.retain(|key, _| claims.contains(key));
    kept_claims
        .values_mut()
        .for_each(|claim| claim.scheduled.iter_mut().for_each(|files| files.clear()));
    world.model = Model {
        sandboxes,
        claims: kept_claims,
        has_microvms,
        has_lost_node: true,
        was_restored: true,
        ..Model::default()
    };
    limits::lift(world, step).await?;
    delete_what_is_lost(world).await
}

async fn is_on_node(world: &World, claim: Option<&Key>) -> bool {
    let Some((tenant, name)) = claim else { return false };
    let claim = world.get::<v1::PersistentVolumeClaim>(tenant, name).await;
    claim.and_then(|claim| claim.status).is_some_and(|status| !status.node_name.is_empty())
}

fn server_config(world: &World) -> String {
    let directory = world.cluster.layout().server_directory(world.cluster.addresses(1));
    format!("--server-config {}", directory.join("server.toml").display())
}

/// Waits until the newest backup has the current pod of the slot's sandbox.
async fn wait_for_backup(world: &mut World, slot: usize) -> Done {
    let revision = world.pod(slot).await.map_or(0, |pod| meta(&pod).resource_version);
    let line = format!("cluster snapshot list {}", server_config(world));
    checks::eventually(async || {
        let listed = world.must("", &line).await?;
        let newest = listed.lines().last().and_then(|line| line.split_whitespace().nth(2));
        if newest.and_then(|newest| newest.parse().ok()) >= Some(revision) {
            return Ok(());
        }
        Err(Guarantee::NoSilentLoss
            .violated("no backup has a sandbox that is in the bucket", listed))
    })
    .await
}

async fn delete_what_is_lost(world: &mut World) -> Done {
    for namespace in TENANTS {
        world.create_secret(namespace).await?;
        for pod in world.list::<v1::Pod>(namespace).await {
            let name = &meta(&pod).name;
            let mut sandboxes = world.model.sandboxes.iter();
            if !sandboxes.any(|(slot, sandbox)| tenant(*slot) == namespace && sandbox.name == *name)
            {
                world.must(namespace, &format!("rm -f {name}")).await?;
            }
        }
        for claim in world.list::<v1::PersistentVolumeClaim>(namespace).await {
            let name = &meta(&claim).name;
            if !world.model.claims.contains_key(&(namespace, name.clone())) {
                world.must(namespace, &format!("delete pvc {name} --ignore-not-found")).await?;
            }
        }
    }
    Ok(())
}
