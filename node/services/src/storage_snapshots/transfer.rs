//! Both ends of a move: the source sends what differs from the snapshot that the target has staged,
//! and the target applies it to its staging directory. A server relays the stream.

use std::{fs, io, path::Path, sync::Arc};

use boss_base::files::{PRIVATE, create_private_directory, sync_directory, write_atomic};
use boss_chunks::{Manifest, Receiver, SEED_ROOT, Sent, Source};
use boss_node_host::{
    disk::Ledger,
    volumes::snapshots::{Scratch, SnapshotStore},
};
use boss_proto::v1::{
    CapturedStorage, ReceiveChangesCall, SendChangesCall, StorageAnswer, StorageSource,
};
use bytes::Bytes;
use tokio::sync::mpsc;

use super::{
    Error, Locked, SCRATCH_DIR, StorageSnapshots, calls::Output, capture::OpenSource,
    fetch::create_atomically, memory,
};
use crate::{sandbox::Sandbox, sandbox_index::SandboxIndex};

/// The manifest of what was sent, in the directory of the snapshot on the source.
const SENT_FILE: &str = "sent";
/// The files, in a staging directory.
const FILES_DIR: &str = "files";

impl StorageSnapshots {
    pub(super) async fn send_changes(
        &self,
        uid: &str,
        call: SendChangesCall,
        index: &SandboxIndex,
        output: &Output,
    ) -> Result<CapturedStorage, Error> {
        let locked = self.open(uid).await?;
        // A new leader repeats a call that has already succeeded.
        let earlier = self.run_locked(&locked, |store, dir| Ok(store.state(dir)?.captured)).await?;
        if let Some(captured) = earlier.filter(|_| call.staged_uid == uid) {
            return Ok(captured);
        }
        let mut source = self.open_source(&call.source.unwrap_or_default(), index).await?;
        self.add_memory_volumes(&mut source);
        let seeds = self.add_memory_as_seeds(&locked, &mut source).await;
        let memory = source.has_memory();
        let captured_at_ms = self.clock.unix_millis();
        let files = Arc::clone(&source.files);
        let output = output.clone();
        let send = move |store: &SnapshotStore, _: &Path| {
            // They are removed on this thread, because that blocks.
            let _seeds = seeds;
            let staged =
                store.directory(&call.staged_uid).and_then(|dir| fs::read(dir.join(SENT_FILE)));
            // Without the list of what the target has, everything is sent.
            let staged = staged.ok().and_then(|bytes| Manifest::from_bytes(&bytes).ok());
            Ok(boss_chunks::send(&files, &staged.unwrap_or_default(), &mut |batch| {
                output.send_data(batch)
            })?)
        };
        let sent = self.run_locked(&locked, send).await?;
        self.check_source(&source, index)?;
        self.run_locked(&locked, move |store, dir| {
            let Sent { manifest, bytes, new_bytes } = sent;
            let captured =
                CapturedStorage { digest: String::new(), captured_at_ms, bytes, new_bytes, memory };
            write_atomic(&dir.join(SENT_FILE), &manifest.to_bytes(), PRIVATE)?;
            store.update(dir, |state| state.captured = Some(captured.clone()))?;
            Ok(captured)
        })
        .await
    }

    /// Adds the volumes in memory of a stopped pod, which has no checkpoint to carry them.
    fn add_memory_volumes(&self, source: &mut OpenSource) {
        let Some(export) = source.export.as_mut().filter(|export| !export.has_memory) else {
            return;
        };
        let Sandbox { runtime, id, .. } = &export.sandbox;
        if runtime.inspect(id).is_ok_and(|record| record.exit.is_some()) {
            export.roots.extend(self.volumes.memory_roots(&id.pod_uid()));
            source.files = Arc::new(Source::new(export.roots.clone()));
        }
    }

    /// Adds the memory of a running container to the source, so that only its changes are sent
    /// while the pod is paused. The result holds the files.
    async fn add_memory_as_seeds(
        &self,
        locked: &Locked,
        source: &mut OpenSource,
    ) -> Option<Scratch> {
        let export = source.export.as_ref().filter(|export| !export.has_memory)?;
        let sandbox = export.sandbox.clone();
        let copied = self.run_locked(locked, move |store, dir| {
            let seeds = Scratch::create(dir.join(SCRATCH_DIR))?;
            memory::copy(
                || sandbox.runtime.checkpoint_processes(&sandbox.id),
                store.ledger(),
                &seeds.0,
            )?;
            Ok(seeds)
        });
        let seeds = copied.await.inspect_err(|error| {
            tracing::warn!(%error, "cannot pre-copy the pod's memory, so its move pauses it longer");
        }).ok()?;
        let mut roots = export.roots.clone();
        roots.push((SEED_ROOT.to_owned(), seeds.0.clone()));
        source.files = Arc::new(Source::new(roots));
        Some(seeds)
    }

    pub(super) async fn receive_changes(
        &self,
        uid: String,
        call: ReceiveChangesCall,
        mut input: mpsc::Receiver<Bytes>,
        output: &Output,
    ) -> Result<(), Error> {
        let locked = self.lock(self.store().staging(&call.source.unwrap_or_default())?).await;
        let incarnation = self.client.incarnation().0;
        let revision = call.revision;
        let find_staged = move |store: &SnapshotStore, dir: &Path| {
            let state = store.state(dir)?;
            if state.incarnation == incarnation && state.revision > revision {
                return Err(Error::unavailable("a later snapshot is staged on the target node"));
            }
            Ok((state.is_complete && dir.join(FILES_DIR).is_dir()).then_some(state.snapshot_uid))
        };
        let staged = self.run_locked(&locked, find_staged).await?;
        let is_repeated = staged.as_ref() == Some(&uid);
        let response = StorageAnswer { uids: Vec::from_iter(staged), ..StorageAnswer::default() };
        let _ = output.0.send(response).await;
        let interrupted = || Error::unavailable("the transfer was interrupted");
        // What is staged stays valid until the first change arrives.
        let mut batch = input.recv().await.ok_or_else(interrupted)?;
        if batch.is_empty() && is_repeated {
            return Ok(());
        }
        self.run_locked(&locked, move |store, dir| {
            store.update(dir, |state| {
                state.snapshot_uid = uid;
                state.incarnation = incarnation;
                state.revision = revision;
                state.is_complete = false;
            })?;
            create_private_directory(&dir.join(FILES_DIR))?;
            let mut receiver = Receiver::open(&dir.join(FILES_DIR), store.ledger().room_in(dir))?;
            while !batch.is_empty() {
                receiver.apply(&batch)?;
                batch = input.blocking_recv().ok_or_else(interrupted)?;
            }
            receiver.finish()?;
            Ok(store.update(dir, |state| state.is_complete = true)?)
        })
        .await
    }

    /// Turns the staged files of the snapshot `uid` into the directory `destination`.
    pub(super) async fn take_staged(
        &self,
        uid: String,
        source: &StorageSource,
        destination: &Path,
    ) -> Result<(), Error> {
        let locked = self.lock(self.store().staging(source)?).await;
        let destination = destination.to_owned();
        self.run_locked(&locked, move |store, dir| {
            if destination.exists() {
                return Ok(());
            }
            let state = store.state(dir)?;
            let files = dir.join(FILES_DIR);
            if !state.is_complete || state.snapshot_uid != uid || !files.is_dir() {
                return Err(Error::unavailable(
                    "the moved files are no longer staged on this node: restore an earlier \
                     snapshot, or a volume that `bossctl volume ls` lists",
                ));
            }
            match fs::rename(&files, &destination) {
                Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                    create_atomically(&destination, |partial| {
                        copy(&files, partial, store.ledger())
                    })?;
                }
                renamed => {
                    renamed.and_then(|()| destination.parent().map_or(Ok(()), sync_directory))?
                }
            }
            Ok(store.remove(dir)?)
        })
        .await
    }
}

/// Copies the roots in `from` to another file system.
fn copy(from: &Path, to: &Path, ledger: &Ledger) -> Result<(), boss_chunks::Error> {
    let mut roots = Vec::new();
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        roots.push((entry.file_name().to_string_lossy().into_owned(), entry.path()));
    }
    let mut receiver = Receiver::open(to, ledger.room_in(to))?;
    let mut apply = |batch: Vec<u8>| receiver.apply(&batch).map_err(io::Error::other);
    boss_chunks::send(&Source::new(roots), &Manifest::default(), &mut apply)?;
    receiver.finish()
}
