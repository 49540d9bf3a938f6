//! Makes the rest of a run use each tenant's own token, and a private image that is loaded lazily.

use std::{fs, io};

use boss_base::files::{PRIVATE, write_atomic};
use serde_json::json;

use super::{Done, LOG_IN, Operation};
use crate::{
    bossctl_run::Bossctl,
    data_images,
    explore::{
        model::TENANTS,
        step::Step,
        world::{World, object},
    },
};

pub(super) const OPERATIONS: &[Operation] =
    &[operation!(LOG_IN, |_, _| true, log_in).on_cluster().weight(0)];

async fn log_in(world: &mut World, _: Step) -> Done {
    world.note("push probe.tar to a registry that needs a login");
    let archive = format!("docker-archive:{}/probe.tar", world.bossctl.home().display());
    world.image = world.registry.push(&archive, "probe:1").await.expect("the registry runs");
    let secret = data_images::log_in(&world.registry, world.bossctl.home());
    let secret = secret.expect("the run directory is writable");
    let node = world.cluster.node_name(0);
    world.must("", &format!("image prepare {} --node {node}", world.image)).await?;
    for tenant in TENANTS {
        // A pod may refer only to Secrets that its author can read, which `edit` does not allow.
        let rules = json!({ "rules": [{ "verbs": ["get"], "resources": ["secrets"] }] });
        world.apply(tenant, object("Role", "secret-reader", rules)).await?;
        for (kind, role) in [("ClusterRole", "edit"), ("Role", "secret-reader")] {
            let binding = json!({
                "roleRef": { "kind": kind, "name": role },
                "subjects": [{ "kind": "User", "name": tenant }],
            });
            world.apply(tenant, object("RoleBinding", role, binding)).await?;
        }
        world.apply(tenant, secret.clone()).await?;
        let bossctl = create_client(world, tenant).expect("the run directory is writable");
        world.logins.insert(tenant, bossctl);
        let identity = world.must(tenant, "whoami").await?;
        assert!(identity.contains(tenant), "{identity}");
    }
    Ok(())
}

/// Returns a client with the tenant's token, and a login for the registry.
pub(in crate::explore) fn create_client(world: &World, tenant: &str) -> io::Result<Bossctl> {
    let admin = world.cluster.layout().context_path();
    let (path, token) =
        (admin.with_file_name(format!("context-{tenant}")), world.cluster.token(tenant, &[]));
    let context = fs::read_to_string(admin)?;
    let context = context.replace("pki/admin.token", &format!("{tenant}.token"));
    write_atomic(&path, context.as_bytes(), PRIVATE)?;
    write_atomic(&path.with_file_name(format!("{tenant}.token")), token.as_bytes(), PRIVATE)?;
    let bossctl = Bossctl::with_config(world.cluster.dir(), &path);
    data_images::log_in(&world.registry, bossctl.home())?;
    Ok(bossctl)
}
