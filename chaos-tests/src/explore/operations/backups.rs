//! Backs up the cluster, and restores it in place from that older backup.

use std::fs;

use boss_proto::v1;

use super::{Done, Operation, delete, kills, limits, volumes};
use crate::explore::{
    checks, compare,
    fault::{Fault, Guarantee},
    model::{Key, Model, SLOTS, State, TENANTS, Versions, tenant},
    step::Step,
    world::{World, meta},
};
use crate::wait;

pub(super) const OPERATIONS: &[Operation] = &[
    operation!("backup", |model, _| model.backup.is_none(), backup).on_cluster().weight(6),
    operation!("restore-cluster", |model, _| model.backup.is_some(), restore)
        .on_cluster()
        .essential()
        .weight(3),
];

async fn backup(world: &mut World, _: Step) -> Done {
    fs::remove_file(world.bossctl.home().join("backup")).ok();
    world.must("", "cluster snapshot save backup").await?;
    world.model.backup = Some(versions(world).await);
    Ok(())
}

async fn restore(world: &mut World, step: Step) -> Done {
    let newest = versions(world).await;
    let saved = world.model.backup.take().expect("the operation applies");
    restore_server(world).await?;
    kills::wait_for_agents(world).await?;
    world.model.was_restored = true;
    limits::lift(world, step).await?;
    for tenant in TENANTS {
        world.create_secret(tenant).await?;
    }
    // Snapshots return to their state in the backup, which the model does not keep.
    let Model { pod_snapshots, volume_snapshots, trash, .. } = &mut world.model;
    pod_snapshots.clear();
    volume_snapshots.clear();
    trash.clear();
    let mut current_claims = Vec::new();
    for slot in (0..SLOTS).filter(|slot| world.model.exists(*slot)).collect::<Vec<_>>() {
        let key = (tenant(slot), world.name(slot));
        if saved.pods.get(&key) == newest.pods.get(&key) {
            world.model.sandboxes.entry(slot).and_modify(|sandbox| {
                sandbox.is_base_deleted |= sandbox.base.is_some();
                sandbox.scheduled.iter_mut().for_each(|files| files.clear());
            });
            continue;
        }
        if check_changed_sandbox(world, slot).await? {
            current_claims.extend(world.model.claim_of(slot));
        }
        world.model.sandboxes.remove(&slot);
    }
    for key in saved.pods.keys() {
        let is_kept = world
            .model
            .sandboxes
            .iter()
            .any(|(slot, sandbox)| (tenant(*slot), &sandbox.name) == (key.0, &key.1));
        if !is_kept {
            world.must(key.0, &format!("rm -f {}", key.1)).await?;
        }
    }
    let claims = std::mem::take(&mut world.model.claims);
    for (key, mut claim) in claims {
        let version = newest.claims.get(&key).cloned().unwrap_or_default();
        let (uid, node) = &version;
        if saved.claims.get(&key) == Some(&version) || current_claims.contains(&key) {
            claim.scheduled.iter_mut().for_each(|files| files.clear());
            world.model.claims.insert(key, claim);
            continue;
        }
        // An unchanged sandbox may share the claim, and would hold back its deletion.
        for slot in world.model.users_of(&key) {
            delete::remove(world, slot).await?;
        }
        if !node.is_empty() && !claim.files.is_empty() {
            checks::eventually(async || check_advice(world, &key, node).await).await?;
            if world.get::<v1::PersistentVolumeClaim>(key.0, &key.1).await.is_some() {
                world.must(key.0, &format!("delete pvc {}", key.1)).await?;
            }
            let is_named = saved.claims.contains_key(&key) || is_named(world, &key, uid).await;
            volumes::restore(world, key.0, &format!("{uid} --node {node}"), claim.files).await?;
            if !is_named {
                return Err(
                    Guarantee::NoSilentLoss.violated("a new claim is gone in silence", key.1)
                );
            }
        }
    }
    for key in
        saved.claims.keys().filter(|key| !world.model.claims.contains_key(key)).collect::<Vec<_>>()
    {
        world.must(key.0, &format!("delete pvc {} --ignore-not-found", key.1)).await?;
    }
    Ok(())
}

async fn versions(world: &World) -> Versions {
    let mut versions = Versions::default();
    for tenant in TENANTS {
        for pod in world.list::<v1::Pod>(tenant).await {
            let meta = meta(&pod);
            versions.pods.insert((tenant, meta.name.clone()), (meta.uid.clone(), meta.generation));
        }
        for claim in world.list::<v1::PersistentVolumeClaim>(tenant).await {
            let node = claim.status.clone().unwrap_or_default().node_name;
            let meta = meta(&claim);
            versions.claims.insert((tenant, meta.name.clone()), (meta.uid.clone(), node));
        }
    }
    versions
}

/// Follows the manual's steps for a restore in place.
pub(super) async fn restore_server(world: &mut World) -> Done {
    let id = 100 + world.commands.len();
    let server = world.cluster.addresses(1).clone();
    let directory = world.cluster.layout().server_directory(&server);
    let data = world.cluster.data_dir(1);
    world.note("stop the server, and move its data directory away");
    world.cluster.kill_server(1);
    fs::remove_dir_all(&data).expect("the data directory exists");
    let identity = format!("--name {} --peer {} --api {}", server.name, server.peer, server.api);
    world
        .must(
            "",
            &format!(
                "cluster snapshot restore backup --data-dir {} --id {id} {identity}",
                data.display()
            ),
        )
        .await?;
    let keys = world.cluster.layout().directory().display().to_string();
    world.must("", &format!("certs issue {id} --dir {keys} --out tls-{id} {identity}")).await?;
    world.note(format!("start the server with that certificate and id = {id}"));
    for file in ["server.crt", "server.key"] {
        let issued = world.bossctl.home().join(format!("tls-{id}")).join(file);
        fs::rename(issued, directory.join("tls").join(file)).expect("the certificate was issued");
    }
    let config = directory.join("server.toml");
    let text = fs::read_to_string(&config).expect("the server has a configuration");
    let old_id = text.lines().find(|line| line.starts_with("id = ")).expect("the server has an id");
    fs::write(&config, text.replace(&format!("{old_id}\n"), &format!("id = {id}\n")))
        .expect("the configuration is writable");
    world.cluster.start_server(1);
    world.cluster.wait_for_server(1).await;
    Ok(())
}

/// Uses a sandbox that has changed since the backup. It may have its newest state, which this
/// returns, or its owner must be told. One that never restarts must not run again.
async fn check_changed_sandbox(world: &mut World, slot: usize) -> Result<bool, Fault> {
    let sandbox = world.model.sandboxes[&slot].clone();
    let is_in_backup =
        world.pod(slot).await.is_some_and(|pod| checks::sandbox_id(&pod) == sandbox.id);
    if !is_in_backup || sandbox.state == State::Stopped {
        return Ok(false);
    }
    let Ok(report) = checks::read_report(world, slot).await else { return Ok(false) };
    let Err(fault) = compare::check(&sandbox.contents, &world.model.files_of(slot), &report) else {
        return Ok(true);
    };
    let fault =
        Fault { summary: format!("after a restore of the cluster, {}", fault.summary), ..fault };
    if fault.guarantee == Guarantee::NothingRunsTwice
        && !sandbox.restarts
        && sandbox.scheduled.is_none()
    {
        return Err(fault);
    }
    checks::eventually(async || {
        let is_warned = !world.warnings(tenant(slot), &sandbox.name).await.is_empty();
        if is_warned { Ok(false) } else { Err(fault.clone()) }
    })
    .await
}

/// Whether an event comes that names the volume of a claim.
async fn is_named(world: &World, claim: &Key, volume: &str) -> bool {
    let check = async || {
        let warnings = world.warnings(claim.0, &claim.1).await;
        wait::holds(warnings.iter().any(|event| event.message.contains(volume)), "none does")
    };
    wait::until("an event names the volume", checks::timeout(), check).await.is_ok()
}

/// Checks that events do not recommend only older copies of a claim than that on `node`.
async fn check_advice(world: &World, claim: &Key, node: &str) -> Done {
    let events = world.list::<v1::Event>(claim.0).await;
    let advice = events
        .iter()
        .map(|event| &event.message)
        .filter(|message| message.contains("volume restore") && message.contains(&claim.1));
    let is_right = |message: &&String| message.contains(node) || message.contains("Orphaned");
    match advice.max_by_key(is_right) {
        Some(message) if !is_right(&message) => {
            Err(Guarantee::NoSilentLoss
                .violated("an event names an older copy of a claim", message))
        }
        _ => Ok(()),
    }
}
