//! The output of build steps, with secrets masked. It is read from the pod's log while the step runs,
//! and from a copy afterwards, because the pod is deleted at once.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write},
    path::Path,
    time::Duration,
};

use boss_client::tunnel::{FRAME_BYTES_MAX, Frames, frame_message};
use boss_dockerfile::{Mount, Operation};
use boss_node_images::build::Area;
use boss_proto::{ids::Uid, v1};
use boss_sandbox::logs::{reader::LogReader, record::Record};
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::{Builds, Masker};
use crate::sandbox::Sandbox;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// A request may arrive before its pod does. It waits for 5 seconds.
const POLLS_WITHOUT_POD_MAX: u32 = 250;
const SAVED_BYTES_MAX: usize = 64 << 20;

impl Builds {
    /// Sends the output of a step, until the step ends.
    pub(super) async fn send_output(
        &self,
        namespace: &str,
        pod_uid: &str,
        writer: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<()> {
        let saved = self.images.build_dir(Area::Output, namespace).join(pod_uid);
        let mut reader = None;
        let mut last_sent = None;
        let mut polls_without_pod = 0;
        while !saved.exists() {
            let dir = self.sandbox(pod_uid).and_then(|sandbox| sandbox.dir());
            // A step starts after its sidecars.
            let pod = self.index.follow(&Uid::from(pod_uid));
            let is_active = pod.is_some_and(|pod| !pod.borrow().is_finished);
            polls_without_pod += u32::from(dir.is_none() && !is_active);
            if polls_without_pod > POLLS_WITHOUT_POD_MAX {
                return Ok(());
            }
            let mut records = Vec::new();
            if let (Some(dir), Some(secrets)) = (dir, self.secrets(pod_uid)) {
                // The log may not exist yet, or no longer.
                let read = reader.get_or_insert_with(|| LogReader::from_start(&dir)).read();
                records = masked(read.unwrap_or_default(), &secrets);
            }
            if records.is_empty() {
                self.wait_for_output(pod_uid).await;
            }
            for record in records {
                writer.write_all(&record.content).await?;
                last_sent = Some(record.sequence);
            }
        }
        let mut records = Frames::new(tokio::fs::File::open(saved).await?, FRAME_BYTES_MAX);
        while let Ok(record) = records.next::<v1::LogRecord>().await {
            if Some(record.sequence) > last_sent {
                writer.write_all(&record.content).await?;
            }
        }
        Ok(())
    }

    /// Copies the log of a step that has ended. A failure does not fail the step.
    pub(super) async fn save_output(
        &self,
        namespace: &str,
        sandbox: &Sandbox,
        operation: &Operation,
    ) {
        let dir = self.images.build_dir(Area::Output, namespace);
        let saved = dir.join(&sandbox.id.uid);
        let log = sandbox.dir().unwrap_or_default();
        let has_secrets = matches!(operation, Operation::Run(run)
            if run.mounts.iter().any(|mount| matches!(mount, Mount::Secret { .. })));
        // A restarted agent does not know the secrets, and so withholds the output.
        let secrets =
            if has_secrets { self.secrets(&sandbox.id.uid) } else { Some(Masker::default()) };
        let saving = self.images.run_build_task(move |_| {
            fs::create_dir_all(dir)?;
            let partial = saved.with_extension("partial");
            let file = File::create(&partial)?;
            let copied = secrets.map_or(Ok(()), |secrets| copy_log(&log, &secrets, file));
            fs::rename(partial, saved).and(copied)
        });
        if let Err(error) = saving.await {
            tracing::warn!(sandbox = %sandbox.id, %error, "cannot save the output of a build step");
        }
    }

    /// Waits until the log is due to be read again. The end of a step is noticed at once.
    async fn wait_for_output(&self, pod_uid: &str) {
        match self.index.follow(&Uid::from(pod_uid)).filter(|entry| !entry.borrow().is_finished) {
            Some(mut entry) => _ = tokio::time::timeout(POLL_INTERVAL_MAX, entry.changed()).await,
            None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }

    fn secrets(&self, pod_uid: &str) -> Option<Masker> {
        self.index.follow(&Uid::from(pod_uid))?.borrow().build_secrets.clone()
    }
}

fn copy_log(log: &Path, secrets: &Masker, file: File) -> io::Result<()> {
    let mut reader = LogReader::from_start(log);
    let mut file = BufWriter::new(file);
    // A step that has timed out may still be writing.
    let mut remaining = SAVED_BYTES_MAX;
    loop {
        let records = masked(reader.read()?, secrets);
        if records.is_empty() || remaining == 0 {
            return file.flush();
        }
        for frame in records.iter().map(frame_message) {
            remaining = remaining.saturating_sub(frame.len());
            file.write_all(&frame)?;
        }
    }
}

/// Converts records to ones whose content includes the line break.
fn masked(records: Vec<Record>, secrets: &Masker) -> Vec<v1::LogRecord> {
    let convert = |record: Record| {
        let mut content = record.content;
        secrets.apply(&mut content);
        content.extend((!record.header.partial).then_some(b'\n'));
        let sequence = record.header.sequence;
        v1::LogRecord { content: content.into(), sequence, ..Default::default() }
    };
    records.into_iter().map(convert).collect()
}
