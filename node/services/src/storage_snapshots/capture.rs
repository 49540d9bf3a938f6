//! Captures a claim or a pod: reads it while its pods run, and pauses them only to read what has
//! changed meanwhile.

use std::{fs, io, path::Path, sync::Arc};

use boss_chunks::{BlobId, Capture, Key, Manifest, Source, Summary};
use boss_node_host::volumes::snapshots::{Scratch, SnapshotStore};
use boss_proto::{
    ids::Uid,
    v1::{CaptureStorageCall, CapturedStorage, StorageSource},
};

use super::{CLAIM_ROOT, Error, Locked, SCRATCH_DIR, StorageSnapshots, calls::Output};
use crate::{pod_state::PodExport, sandbox_index::SandboxIndex};

/// How often the paused pass is tried, if a pod starts to use the claim during it.
const PAUSES_MAX: usize = 3;

/// The directories of a claim or a pod. Dropping it cancels their scans.
pub(super) struct OpenSource {
    pub(super) files: Arc<Source>,
    /// `None` for a claim.
    pub(super) export: Option<PodExport>,
    uid: Uid,
}

impl OpenSource {
    pub(super) fn has_memory(&self) -> bool {
        self.export.as_ref().is_some_and(|export| export.has_memory)
    }
}

impl Drop for OpenSource {
    fn drop(&mut self) {
        self.files.cancel();
    }
}

/// Decides where the new blobs of a capture go.
struct BlobSink {
    /// Set for a snapshot in the bucket.
    upload: Option<Upload>,
    quota_left: u64,
}

struct Upload {
    output: Output,
    /// Holds the blobs from the paused pass on, so that a slow bucket does not prolong the pause.
    scratch: Scratch,
    deferred: Vec<BlobId>,
    is_deferring: bool,
}

impl BlobSink {
    fn put(
        &mut self,
        store: &SnapshotStore,
        dir: &Path,
        id: BlobId,
        blob: Vec<u8>,
    ) -> io::Result<()> {
        let left = self.quota_left.checked_sub(blob.len() as u64);
        self.quota_left = left.ok_or(io::ErrorKind::FileTooLarge)?;
        match &mut self.upload {
            None => store.put(dir, id, &blob),
            Some(upload) if upload.is_deferring => {
                upload.deferred.push(id);
                store.put_temporary(&upload.scratch.0, id, &blob)
            }
            Some(upload) => upload.output.send_data(blob),
        }
    }

    /// Completes the local copy, or the upload. The manifest of an uploaded snapshot is kept, so
    /// that it can be the parent of the next one.
    fn finish(self, store: &SnapshotStore, dir: &Path, summary: &Summary) -> io::Result<()> {
        let Some(upload) = self.upload else {
            return store.complete(dir, summary.digest, &summary.index);
        };
        for id in upload.deferred {
            let blob = fs::read(upload.scratch.0.join(id.to_string()))?;
            if id == summary.digest || summary.index.manifest.contains(&id) {
                store.put(dir, id, &blob)?;
            }
            upload.output.send_data(blob)?;
        }
        Ok(())
    }
}

type Progress = (Capture, BlobSink);

impl StorageSnapshots {
    pub(super) async fn capture(
        &self,
        uid: &str,
        call: CaptureStorageCall,
        index: &SandboxIndex,
        output: &Output,
    ) -> Result<CapturedStorage, Error> {
        let locked = self.open(uid).await?;
        // A new leader repeats the call. It has not seen the blobs of an upload.
        let earlier = self.run_locked(&locked, |store, dir| Ok(store.state(dir)?.captured)).await?;
        if let Some(captured) = earlier.filter(|_| !call.to_bucket) {
            return Ok(captured);
        }
        let result = self.capture_into(&locked, call, index, output).await;
        if result.is_err() {
            // The blobs may be what has filled the disk.
            let remove = |store: &SnapshotStore, dir: &Path| {
                Ok(store.remove(dir).and_then(|()| store.remove_unused_blobs())?)
            };
            self.run_locked(&locked, remove).await?;
        }
        result
    }

    async fn capture_into(
        &self,
        locked: &Locked,
        call: CaptureStorageCall,
        index: &SandboxIndex,
        output: &Output,
    ) -> Result<CapturedStorage, Error> {
        let CaptureStorageCall { source, key, parent_digest, to_bucket, bytes_max, files_only } =
            call;
        let source = self.open_source(&source.unwrap_or_default(), index).await?;
        let memory = source.has_memory();
        if memory && files_only {
            return Err(Error::unavailable(
                "the pod is hibernated: its next snapshot follows its wake-up",
            ));
        }
        let key = key.filter(|key| !key.secret.is_empty()).map(|key| Key::new(&key.secret));
        let key = key.ok_or_else(|| Error::unavailable("the request has no key"))?;
        let output = output.clone();
        let start = move |store: &SnapshotStore, dir: &Path| {
            let load = |digest| Manifest::load(&store.blobs(), &key, digest);
            // Without the parent's manifest, the snapshot is a full one.
            let parent = parent_digest.parse().and_then(load).unwrap_or_default();
            let capture = Capture::new(key, parent, &mut |id| to_bucket || store.link(dir, id));
            let scratch = to_bucket.then(|| Scratch::create(dir.join(SCRATCH_DIR))).transpose()?;
            let upload = scratch.map(|scratch| Upload {
                output,
                scratch,
                deferred: Vec::new(),
                is_deferring: false,
            });
            Ok((capture, BlobSink { upload, quota_left: bytes_max.unwrap_or(u64::MAX) }))
        };
        let progress = self.run_locked(locked, start).await?;
        let mut progress = self.scan(locked, &source, progress).await?;
        if let Some(upload) = &mut progress.1.upload {
            upload.is_deferring = true;
        }
        let ((capture, mut sink), captured_at_ms) =
            self.scan_paused(locked, &source, index, progress).await?;
        self.check_source(&source, index)?;
        let uploaded_pod = (to_bucket && memory).then(|| source.uid.to_string());
        let uploaded_claim = (to_bucket && source.export.is_none()).then(|| source.uid.to_string());
        drop(source);
        self.run_locked(locked, move |store, dir| {
            let summary = capture.finish(&mut |id, blob| sink.put(store, dir, id, blob))?;
            sink.finish(store, dir, &summary)?;
            let Summary { digest, bytes, new_bytes, .. } = summary;
            let digest = digest.to_string();
            let captured = CapturedStorage { digest, captured_at_ms, bytes, new_bytes, memory };
            store.update(dir, |state| {
                state.captured = Some(captured.clone());
                state.uploaded_pod = uploaded_pod.unwrap_or_default();
                state.uploaded_claim = uploaded_claim.unwrap_or_default();
            })?;
            Ok(captured)
        })
        .await
    }

    /// Scans the source while nothing writes to it, and also returns the time of that.
    async fn scan_paused(
        &self,
        locked: &Locked,
        source: &OpenSource,
        index: &SandboxIndex,
        mut progress: Progress,
    ) -> Result<(Progress, u64), Error> {
        if let Some(export) = &source.export {
            let _paused = export.pause().await?;
            let now_ms = self.clock.unix_millis();
            return Ok((self.scan(locked, source, progress).await?, now_ms));
        }
        for _ in 0..PAUSES_MAX {
            let writers = self.writers(source, index)?;
            let mut paused = Vec::new();
            for (pod, _) in &writers {
                paused.push(index.pause(pod).await?);
            }
            let now_ms = self.clock.unix_millis();
            progress = self.scan(locked, source, progress).await?;
            if self.writers(source, index)?.iter().all(|writer| writers.contains(writer)) {
                return Ok((progress, now_ms));
            }
        }
        Err(Error::unavailable("pods that use the claim keep starting: try again when they run"))
    }

    /// The pods that hold a claim, each with its latest execution. They are sorted, so that two
    /// captures pause them in the same order.
    fn writers(
        &self,
        source: &OpenSource,
        index: &SandboxIndex,
    ) -> io::Result<Vec<(Uid, Option<u32>)>> {
        let with_attempt = |pod: Uid| {
            let entry = index.follow(&pod);
            let last = entry.and_then(|entry| Some(entry.borrow().attempts.last()?.id.attempt));
            (pod, last)
        };
        Ok(self.volumes.claims().holders(&source.uid)?.into_iter().map(with_attempt).collect())
    }

    async fn scan(
        &self,
        locked: &Locked,
        source: &OpenSource,
        progress: Progress,
    ) -> Result<Progress, Error> {
        let files = Arc::clone(&source.files);
        let (mut capture, mut sink) = progress;
        self.run_locked(locked, move |store, dir| {
            capture.scan(&files, &mut |id, blob| sink.put(store, dir, id, blob))?;
            Ok((capture, sink))
        })
        .await
    }

    pub(super) async fn open_source(
        &self,
        source: &StorageSource,
        index: &SandboxIndex,
    ) -> Result<OpenSource, Error> {
        let uid = Uid::from(&*source.uid);
        let export = if source.is_claim { None } else { Some(index.export(&uid).await?) };
        let roots = match &export {
            Some(export) => export.roots.clone(),
            None => vec![(CLAIM_ROOT.to_owned(), self.volumes.claims().directory(&uid))],
        };
        let source = OpenSource { files: Arc::new(Source::new(roots)), export, uid };
        self.check_source(&source, index)?;
        Ok(source)
    }

    /// Fails if the source's files are gone. A scan that overlaps their removal is incomplete.
    pub(super) fn check_source(
        &self,
        source: &OpenSource,
        index: &SandboxIndex,
    ) -> Result<(), Error> {
        match source.export {
            Some(_) if index.is_deleted(&source.uid) => {
                Err(Error::unavailable("the pod was deleted"))
            }
            None if !self.volumes.claims().directory(&source.uid).is_dir() => {
                Err(Error::unavailable(
                    "the claim's directory is missing on its node: see `bossctl volume ls`",
                ))
            }
            Some(_) | None => Ok(()),
        }
    }
}
