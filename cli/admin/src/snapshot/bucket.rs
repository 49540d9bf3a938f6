//! The backups in a cluster's bucket. Listing and fetching need a server's configuration and keys,
//! but no running server.

use std::{
    io::Write,
    path::{Path, PathBuf},
};

use boss_base::{
    config::{Problems, read_file},
    sealing::KeyRing,
};
use boss_bucket::{Bucket, Error, Settings};
use boss_raft::backup;
use bossctl_runtime::{Exit, Failure, Session, chain, output, terminal};
use futures_util::TryStreamExt;

use super::{PartialFile, describe};

/// Makes the leader write a backup now.
pub(super) async fn back_up(session: &Session) -> Result<Exit, Failure> {
    let result = terminal::with_spinner("backing up", Box::pin(session.client.back_up())).await;
    let backup = result.map_err(|error| Failure::from_client("cannot back up", &error))?;
    terminal::print(&format!("backup {} written at revision {}\n", backup.name, backup.revision));
    Ok(Exit::Ok)
}

pub(super) async fn list(config: &Path) -> Result<Exit, Failure> {
    let (bucket, _) = open(config)?;
    let failed = |error: Error| Failure::new(Exit::Failed, "cannot list the backups", error);
    let mut text = format!("{:<22}{:<22}{:<18}{:<12}KEY\n", "NAME", "TIME", "REVISION", "BYTES");
    for name in bucket.backups().await.map_err(failed)? {
        let backup = match bucket.describe_backup(&name).await {
            Err(error) if error.is_data_loss() => {
                terminal::note(&format!("warning: {}", output::clean(&error.to_string())));
                continue;
            }
            backup => backup.map_err(failed)?,
        };
        let time = output::rfc3339(i64::try_from(backup.created_ms / 1_000).unwrap_or(i64::MAX));
        let key = output::clean(&backup.key_id);
        text +=
            &format!("{name:<22}{time:<22}{:<17} {:<11} {key}\n", backup.revision, backup.bytes);
    }
    terminal::print(&text);
    Ok(Exit::Ok)
}

/// Downloads a backup, or the newest, as a snapshot file.
pub(super) async fn fetch(
    target: &Path,
    name: Option<String>,
    config: &Path,
) -> Result<Exit, Failure> {
    const ACTION: &str = "cannot fetch the backup";
    let failed =
        |reason: &dyn std::fmt::Display| Failure::new(Exit::Failed, ACTION, reason.to_string());
    let (bucket, keys) = open(config)?;
    let no_keys =
        || Failure::bad_input(ACTION, format!("set sealing.keys in {}", config.display()));
    let keys = KeyRing::load(&keys.ok_or_else(no_keys)?).map_err(|error| failed(&error))?;
    let mut names = bucket.backups().await.map_err(|error| failed(&error))?;
    names.retain(|listed| name.as_ref().is_none_or(|name| name == listed));
    let name = names.pop().ok_or_else(|| {
        failed(&"the bucket has no such backup: see `bossctl cluster snapshot list`")
    })?;
    let unwritable = |error| failed(&format!("{}: {error}", target.display()));
    let mut partial = PartialFile::create(target).map_err(unwritable)?;
    let mut chunks = bucket.read_backup(&name, &keys).await.map_err(|error| failed(&error))?;
    while let Some(chunk) = chunks.try_next().await.map_err(|error| failed(&error))? {
        partial.file.write_all(&chunk).map_err(unwritable)?;
    }
    let contents = backup::verify(&partial.path).map_err(|error| failed(&chain(&error)))?;
    partial.persist(target).map_err(unwritable)?;
    terminal::print(&format!("fetched {name} to {}\n{}", target.display(), describe(&contents)));
    Ok(Exit::Ok)
}

/// Returns the bucket of a server's configuration file, and the path of its sealing keys.
fn open(config: &Path) -> Result<(Bucket, Option<PathBuf>), Failure> {
    let invalid =
        |reason: String| Failure::bad_input("cannot use the server's configuration", reason);
    let mut problems = Problems::default();
    let found = read_file(Some(config), &mut problems).and_then(|(mut root, dir)| {
        let keys = root.section("sealing", &mut problems).text("keys", &mut problems);
        let cluster_id = root.required_text("cluster_id", &mut problems)?;
        let settings = Settings::read(&mut root, &dir, &mut problems)?;
        Some((settings, cluster_id, keys.map(|path| dir.join(path))))
    });
    if let Some(problem) = problems.into_vec().first() {
        return Err(invalid(format!("{}: {}", problem.at, problem.reason)));
    }
    let (settings, cluster_id, keys) =
        found.ok_or_else(|| invalid(format!("{} has no [bucket] section", config.display())))?;
    Ok((Bucket::new(&settings, &cluster_id).map_err(|error| invalid(error.to_string()))?, keys))
}
