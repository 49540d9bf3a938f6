//! `bossctl cluster snapshot`: saves the whole registry to a file, verifies such a file, fetches
//! one from the bucket, and restores a cluster from it.

mod bucket;
mod series;

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use boss_base::{clock::SystemClock, files, tasks::Tasks};
use boss_proto::{
    ids::ServerId,
    v1::{SavedSnapshot, save_snapshot_response::Part},
};
use boss_raft::{
    Member,
    backup::{self, BadSnapshot, Restore, RestoreError, SalvageError, SnapshotSummary},
};
use bossctl_args::{ReportFormat, RestoreSnapshot, Snapshot};
use bossctl_runtime::{Exit, Failure, Global, Session, chain, output, terminal};

pub(super) async fn run(args: Snapshot, global: &Global) -> Result<Exit, Failure> {
    if let Snapshot::Save { file, .. } = &args
        && file == Path::new("-")
    {
        let reason = "a snapshot must be written to a file so that it can be verified";
        return Err(Failure::bad_input("cannot save to standard output", reason));
    }
    match args {
        Snapshot::Save { file, data_dir: Some(data_dir), .. } => salvage(&file, &data_dir).await,
        Snapshot::Save { file, keep: None, .. } => save(&file, &Session::open(global)?).await,
        Snapshot::Save { file: dir, keep: Some(count), .. } => {
            save_next(&dir, count, &Session::open(global)?).await
        }
        Snapshot::Backup => bucket::back_up(&Session::open(global)?).await,
        Snapshot::List(config) => bucket::list(&config.server_config).await,
        Snapshot::Fetch { file, backup, config } => {
            bucket::fetch(&file, backup, &config.server_config).await
        }
        Snapshot::Verify { file, output } => verify(&file, output),
        Snapshot::Restore(args) => restore(args).await,
    }
}

/// A temporary snapshot file, deleted on drop unless it is persisted.
struct PartialFile {
    path: PathBuf,
    file: File,
}

impl PartialFile {
    /// Creates the file next to `target`, readable only by its owner because it holds every secret
    /// of the cluster.
    fn create(target: &Path) -> io::Result<Self> {
        if target.exists() {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "it already exists"));
        }
        let mut name = target.file_name().unwrap_or_default().to_owned();
        name.push(".unfinished");
        let path = target.with_file_name(name);
        let _ = fs::remove_file(&path);
        use std::os::unix::fs::OpenOptionsExt;
        let file = File::options().write(true).create_new(true).mode(files::PRIVATE).open(&path)?;
        Ok(Self { path, file })
    }

    fn persist(self, target: &Path) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.path, target)?;
        match target.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => files::sync_directory(parent),
            _ => files::sync_directory(Path::new(".")),
        }
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // A persisted file has already been renamed, so this does nothing.
        let _ = fs::remove_file(&self.path);
    }
}

/// Saves a timestamped snapshot in the directory, then deletes the oldest ones beyond `count`.
async fn save_next(dir: &Path, count: u32, session: &Session) -> Result<Exit, Failure> {
    let now = output::rfc3339(i64::try_from(session.now() / 1_000).unwrap_or(i64::MAX));
    let saved = save(&series::file(dir, &now), session).await?;
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let deleted = series::keep_newest(dir, count).map_err(|error| {
        let action = format!("cannot delete old snapshots in {}", dir.display());
        Failure::new(Exit::Failed, action, error)
    })?;
    deleted.iter().for_each(|path| terminal::note(&format!("deleted {}", path.display())));
    Ok(saved)
}

async fn save(target: &Path, session: &Session) -> Result<Exit, Failure> {
    let failed = |reason: String| {
        Failure::new(
            Exit::Failed,
            format!("cannot save a snapshot to {}", target.display()),
            reason,
        )
    };
    let mut partial = PartialFile::create(target).map_err(|error| failed(error.to_string()))?;
    let header = terminal::with_spinner("saving", receive(&mut partial.file, session)).await?;
    // Verify the file on disk rather than the received bytes.
    let contents = backup::verify(&partial.path).map_err(|error| failed(chain(&error)))?;
    if contents.state_hash != header.state_hash {
        return Err(failed(
            "the file's hash differs from the one that the server reported".to_owned(),
        ));
    }
    partial.persist(target).map_err(|error| failed(error.to_string()))?;
    terminal::print(&format!(
        "saved {} ({} bytes)\n{}",
        target.display(),
        header.bytes,
        describe(&contents)
    ));
    Ok(Exit::Ok)
}

/// Saves a snapshot from the data directory of a server whose cluster has lost its quorum.
async fn salvage(target: &Path, data_dir: &Path) -> Result<Exit, Failure> {
    let action = format!("cannot save a snapshot from {}", data_dir.display());
    let failed = |reason: String| Failure::new(Exit::Failed, &*action, reason);
    let partial = PartialFile::create(target).map_err(|error| failed(error.to_string()))?;
    let tasks = Tasks::new();
    let clock = Arc::new(SystemClock);
    let saved = backup::salvage(data_dir, &partial.file, clock, &tasks);
    let saved = terminal::with_spinner("saving", saved).await;
    tasks.cancel();
    saved.map_err(|error| match error {
        SalvageError::NoLog(_) => Failure::bad_input(&*action, chain(&error)),
        _ => failed(chain(&error)),
    })?;
    let contents = backup::verify(&partial.path).map_err(|error| failed(chain(&error)))?;
    partial.persist(target).map_err(|error| failed(error.to_string()))?;
    terminal::print(&format!("saved {}\n{}", target.display(), describe(&contents)));
    terminal::note(
        "This snapshot holds the state of a single server. Writes that reached only other servers are \
        missing, and its latest writes may never have been acknowledged.",
    );
    Ok(Exit::Ok)
}

async fn receive(file: &mut File, session: &Session) -> Result<SavedSnapshot, Failure> {
    const ACTION: &str = "cannot save a snapshot";
    let failed = |reason: String| Failure::new(Exit::Failed, ACTION, reason);
    let mut parts = session.client.save_snapshot().await.map_err(|error| {
        let failure = Failure::from_client(ACTION, &error);
        let hint = "bossctl cluster status; if quorum is permanently lost, stop a remaining server and save \
        from its data directory with --data-dir";
        match failure.exit {
            Exit::Unavailable => Failure { hint: Some(hint.to_owned()), ..failure },
            _ => failure,
        }
    })?;
    let mut header = None;
    let mut bytes = 0;
    while let Some(part) =
        parts.message().await.map_err(|status| failed(status.message().to_owned()))?
    {
        match part.part {
            Some(Part::Header(received)) => header = Some(received),
            Some(Part::Chunk(chunk)) => {
                bytes += chunk.len() as u64;
                file.write_all(&chunk).map_err(|error| failed(error.to_string()))?;
            }
            None => {}
        }
    }
    let header = header.ok_or_else(|| failed("the server sent no snapshot header".to_owned()))?;
    if header.bytes == bytes {
        Ok(header)
    } else {
        Err(failed(format!("received {bytes} of {} bytes; try again", header.bytes)))
    }
}

fn verify(file: &Path, format: ReportFormat) -> Result<Exit, Failure> {
    let contents = backup::verify(file).map_err(|error| {
        let exit = match error {
            BadSnapshot::Io(_)
            | BadSnapshot::NewerFormat { .. }
            | BadSnapshot::NewerApplyVersion { .. }
            | BadSnapshot::ForeignCluster { .. } => Exit::BadInput,
            BadSnapshot::Damaged(_) => Exit::Failed,
        };
        Failure::new(exit, format!("{} is not a valid snapshot", file.display()), chain(&error))
    })?;
    terminal::print(&match format {
        ReportFormat::Table => describe(&contents),
        ReportFormat::Json => format!("{:#}\n", as_json(&contents)),
    });
    Ok(Exit::Ok)
}

fn describe(contents: &SnapshotSummary) -> String {
    let members = contents.members.iter().map(|member| format!("{} ({})", member.name, member.id));
    format!(
        "Cluster:      {}\nIncarnation:  {}\nMembers:      {}\nEntry:        {}\nRevision:     {}\nObjects:      \
         {}\nHash:         {}\nFormat:       {}\n",
        contents.cluster_id,
        contents.incarnation,
        members.collect::<Vec<_>>().join(", "),
        contents.index,
        contents.revision,
        contents.objects,
        contents.state_hash,
        contents.format,
    )
}

fn as_json(contents: &SnapshotSummary) -> serde_json::Value {
    let members = contents.members.iter().map(|member| {
        serde_json::json!({
            "id": member.id.0, "name": member.name, "peerAddress": member.peer, "apiAddress": member.api,
        })
    });
    serde_json::json!({
        "clusterId": contents.cluster_id.as_str(),
        "incarnation": contents.incarnation.to_string(),
        "members": members.collect::<Vec<_>>(),
        "index": contents.index,
        "revision": contents.revision.0,
        "objects": contents.objects,
        "stateHash": contents.state_hash,
        "format": contents.format,
    })
}

async fn restore(args: RestoreSnapshot) -> Result<Exit, Failure> {
    let RestoreSnapshot { file, data_dir, id, name, peer, api, expiry_grace } = args;
    let action = format!("cannot restore {}", file.display());
    let member = Member { id: ServerId(id), name, peer, api };
    let request = Restore { file, data_dir, member, expiry_grace };
    let tasks = Tasks::new();
    let restored = terminal::with_spinner(
        "restoring",
        backup::restore(&request, Arc::new(SystemClock), &tasks),
    )
    .await;
    tasks.cancel();
    let contents = restored.map_err(|error| {
        let exit = match error {
            RestoreError::IdInUse { .. } | RestoreError::NotEmpty(_) | RestoreError::Empty => {
                Exit::BadInput
            }
            RestoreError::Snapshot(_) | RestoreError::Io { .. } | RestoreError::Log(_) => {
                Exit::Failed
            }
        };
        Failure::new(exit, action, chain(&error))
    })?;
    terminal::print(&format!(
        "created {}\n{}\nStart boss-server on it with id {id} and a certificate for that id (bossctl certs issue), \
        without --initialize. Servers of the previous incarnation are rejected: add other servers as new members.\n",
        request.data_dir.display(),
        describe(&contents)
    ));
    Ok(Exit::Ok)
}
