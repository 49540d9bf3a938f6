//! Sends all records of a node that is drained, and receives those of another one.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    io,
};

use boss_proto::{
    history::{ExportRecords, ImportRecords},
    v1::{PodRecord, ReplicateRecordsRequest},
};
use prost::Message;

use super::{Records, SPOOL, segments};
use crate::streams::channels::{Input, Output};

/// A pod's UID and the time of the capture.
type RecordId = (String, u64);

fn id_of(record: &PodRecord) -> RecordId {
    (record.pod_uid.clone(), record.captured_at_ms)
}

impl Records {
    /// Sends every segment.
    pub(crate) async fn export(&self, output: &Output<ExportRecords>) -> io::Result<()> {
        // In this order, a record that leaves the spool meanwhile is sent at least once.
        self.export_directory(SPOOL.to_owned(), output).await?;
        for directory in self.blocking(|this| Ok(this.segments.directories())).await? {
            if directory != SPOOL {
                self.export_directory(directory, output).await?;
            }
        }
        Ok(())
    }

    async fn export_directory(
        &self,
        directory: String,
        output: &Output<ExportRecords>,
    ) -> io::Result<()> {
        for segment in self.blocking(move |this| Ok(this.segments.list(&directory))).await? {
            let records = self.blocking(move |_| Ok(segments::read(&segment.path, ""))).await?;
            let batch = ReplicateRecordsRequest { records, namespace_uids: Vec::new() };
            output.send(&batch).await.map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Stores the records that this node lacks. It often has the second copy already, and duplicates
    /// would double with each drain.
    pub(crate) async fn import(
        &self,
        mut input: Input<ImportRecords>,
        output: &Output<ImportRecords>,
    ) -> io::Result<()> {
        let mut known: HashMap<String, HashSet<RecordId>> = HashMap::new();
        while let Some(batch) = input.next().await {
            let mut namespaces: BTreeMap<String, Vec<PodRecord>> = BTreeMap::new();
            for record in batch.records {
                namespaces.entry(record.namespace_uid.clone()).or_default().push(record);
            }
            for (uid, mut records) in namespaces {
                let mut ids = match known.remove(&uid) {
                    Some(ids) => ids,
                    None => self.stored_ids(uid.clone()).await?,
                };
                records.retain(|record| ids.insert(id_of(record)));
                known.insert(uid.clone(), ids);
                self.add_segment(uid, &records).await?;
            }
            output.send(&()).await.map_err(io::Error::other)?;
        }
        Ok(())
    }

    async fn stored_ids(&self, directory: String) -> io::Result<HashSet<RecordId>> {
        self.blocking(move |this| {
            let files = this.segments.list(&directory).into_iter();
            let records = files.flat_map(|segment| segments::read(&segment.path, ""));
            Ok(records.map(|record| id_of(&record)).collect())
        })
        .await
    }

    async fn add_segment(&self, directory: String, records: &[PodRecord]) -> io::Result<()> {
        let Some(newest_ms) = records.iter().map(|record| record.captured_at_ms).max() else {
            return Ok(());
        };
        let bytes: Vec<u8> =
            records.iter().flat_map(Message::encode_length_delimited_to_vec).collect();
        self.ledger.ensure(&self.segments.root, bytes.len() as u64).await?;
        self.blocking(move |this| this.segments.insert(&directory, &bytes, newest_ms)).await
    }
}
