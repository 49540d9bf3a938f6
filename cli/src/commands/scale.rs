//! `bossctl scale`: sets the replica count of a workload. Requires only the permission to scale it.

use boss_client::WriteOptions;
use boss_proto::{key::Key, v1::Preconditions};
use bossctl_args as args;
use bossctl_runtime::{
    Exit, Failure, Session,
    target::{self, ObjectSelection},
    terminal,
};

pub(super) async fn run(args: &args::Scale, session: &Session) -> Result<Exit, Failure> {
    let workloads = &args.workloads;
    let keys =
        ObjectSelection::new(&workloads.references, workloads.labels.as_deref(), workloads.all);
    let keys = keys.non_empty_keys(session).await?;
    Ok(target::for_each(keys, async |key| scale(key, args, session).await).await)
}

async fn scale(key: &Key, args: &args::Scale, session: &Session) -> Result<(), Failure> {
    let action = || format!("cannot scale {key}");
    let mut preconditions = None;
    if let Some(expected) = args.current_replicas {
        let object = target::fetch(key, session).await?;
        let replicas = object.replicas();
        if replicas != Some(expected) {
            let actual = replicas.map_or_else(|| "no".to_owned(), |found| found.to_string());
            let reason = format!("the workload has {actual} replicas, not {expected}");
            return Err(Failure::new(Exit::Conflict, action(), reason));
        }
        let resource_version = object.metadata().map(|metadata| metadata.resource_version);
        preconditions = Some(Preconditions { resource_version, uid: None });
    }
    let options = WriteOptions {
        dry_run: args.dry_run.is_enabled(),
        field_manager: "bossctl-scale".to_owned(),
    };
    let scaled = session.client.scale(key, args.replicas, preconditions, &options);
    terminal::with_spinner("scaling", scaled)
        .await
        .map_err(|error| Failure::from_client(action(), &error))?;
    terminal::print(&format!(
        "{}/{} scaled{}\n",
        key.kind.plural(),
        key.name,
        args.dry_run.suffix()
    ));
    Ok(())
}
