//! Copies all records of a node that is drained to the nodes where readers will search for them.

use std::{
    collections::{BTreeMap, HashMap, btree_map::Entry},
    sync::Arc,
};

use boss_client::tunnel::quota::StreamHolder;
use boss_proto::{
    history::{ExportRecords, ImportRecords},
    ids::NodeName,
    streams::Purpose,
    v1::{PodRecord, ReplicateRecordsRequest},
};
use boss_raft_state::View;
use boss_server_access::error::Error;
use boss_server_objects::nodes::{find_node, is_ready};
use futures_util::{StreamExt, stream};
use tokio::sync::mpsc;
use tonic::Status;

use super::replica_nodes;
use crate::{Sessions, calls::Responses};

/// The stream to a node that takes records.
struct Import {
    batches: mpsc::Sender<ReplicateRecordsRequest>,
    acknowledgements: Responses<ImportRecords>,
}

impl Import {
    async fn send(&mut self, records: Vec<PodRecord>) -> Result<(), Status> {
        let batch = ReplicateRecordsRequest { records, namespace_uids: Vec::new() };
        // If the stream has failed, its response has the reason.
        let _ = self.batches.send(batch).await;
        let ended = || Error::Unavailable("a node has not stored the records".to_owned());
        self.acknowledgements.next().await.ok_or_else(ended)?
    }
}

impl Sessions {
    /// Copies the records on `source` that `admit` accepts. Returns whether no node can take them.
    pub async fn evacuate_records(
        self: &Arc<Self>,
        view: &View,
        source: &str,
        is_dry_run: bool,
        admit: &(dyn Fn(&mut PodRecord) -> bool + Sync),
    ) -> Result<bool, Status> {
        let (node, holder) = (NodeName::from(source), StreamHolder::default());
        // An agent of release 0.5.0 cannot export its records.
        let Some(admitted) = self.request_stream(&node, &holder, ExportRecords::NAME).await? else {
            return Ok(false);
        };
        let mut export =
            admitted.start::<ExportRecords>(self.tasks(), &(), stream::empty().boxed());
        let mut targets: HashMap<String, Option<String>> = HashMap::new();
        let mut imports: BTreeMap<String, Import> = BTreeMap::new();
        while let Some(batch) = export.next().await {
            let mut batches: BTreeMap<String, Vec<PodRecord>> = BTreeMap::new();
            for mut record in batch?.records {
                if !admit(&mut record) {
                    continue;
                }
                let target = targets.entry(record.node_name.clone());
                match target.or_insert_with_key(|origin| target_for(view, origin, source)) {
                    None => return Ok(true),
                    Some(_) if is_dry_run => return Ok(false),
                    Some(target) => batches.entry(target.clone()).or_default().push(record),
                }
            }
            for (target, records) in batches {
                let import = match imports.entry(target) {
                    Entry::Occupied(open) => open.into_mut(),
                    Entry::Vacant(entry) => {
                        let import = self.start_import(entry.key()).await?;
                        entry.insert(import)
                    }
                };
                import.send(records).await?;
            }
        }
        Ok(false)
    }

    async fn start_import(self: &Arc<Self>, node: &str) -> Result<Import, Status> {
        let (batches, mut receiver) = mpsc::channel(1);
        let input = stream::poll_fn(move |context| receiver.poll_recv(context)).boxed();
        let (node, holder) = (NodeName::from(node), StreamHolder::default());
        let acknowledgements = self.stream::<ImportRecords>(&node, holder, &(), input).await?;
        Ok(Import { batches, acknowledgements })
    }
}

/// Returns the first node that stays among those that a reader asks for the records of `origin`.
fn target_for(view: &View, origin: &str, leaving: &str) -> Option<String> {
    replica_nodes(view, origin).into_iter().chain([origin.to_owned()]).find(|name| {
        let node = find_node(view, name).filter(|node| name != leaving && is_ready(node));
        node.is_some_and(|node| node.spec.iter().all(|spec| !spec.unschedulable))
    })
}
