//! Reads the records of existing and deleted sandboxes.

use std::time::Duration;

use boss_proto::{
    history::PAGE_RECORDS_MAX,
    v1::{self, SandboxRecord, history_client::HistoryClient},
};

use crate::{Client, Deadlines, Error};

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);

impl Client {
    /// Returns the latest `limit` records that match a label selector, newest first. They have no
    /// events, containers or commands; see [`Self::sandbox_record`].
    pub async fn history(
        &self,
        namespace: &str,
        labels: &str,
        limit: usize,
    ) -> Result<Vec<SandboxRecord>, Error> {
        let mut request = v1::ListHistoryRequest {
            namespace: namespace.to_owned(),
            label_selector: labels.to_owned(),
            limit: limit.saturating_mul(2).min(PAGE_RECORDS_MAX as usize) as u32,
            from_revision: 0,
        };
        let client = self.for_records();
        let mut records = Vec::new();
        loop {
            let call = client.unary(request.clone(), |channel, request| async move {
                HistoryClient::new(channel).list(request).await
            });
            let page = call.await?;
            records.extend(page.records);
            if page.next_revision == 0 || records.len() >= limit {
                records.truncate(limit);
                return Ok(records);
            }
            request.from_revision = page.next_revision;
        }
    }

    /// Returns the record of the sandbox with this id, or of the latest one with this name.
    pub async fn sandbox_record(
        &self,
        namespace: &str,
        sandbox: &str,
    ) -> Result<SandboxRecord, Error> {
        let request =
            v1::GetHistoryRequest { namespace: namespace.to_owned(), sandbox: sandbox.to_owned() };
        self.for_records()
            .unary(request, |channel, request| async move {
                HistoryClient::new(channel).get(request).await
            })
            .await
    }

    /// Copies the records on a node to other nodes, within `time`. Returns whether it has records
    /// that no node can take.
    pub async fn evacuate_records(
        &self,
        request: v1::EvacuateRecordsRequest,
        time: Duration,
    ) -> Result<bool, Error> {
        let client =
            self.with_deadlines(Deadlines { attempt: time, overall: time, ..self.deadlines() });
        let call = client.unary(request, |channel, request| async move {
            match HistoryClient::new(channel).evacuate(request).await {
                // The servers of release 0.5.0 lack the call.
                Err(status) if status.code() == tonic::Code::Unimplemented => {
                    Ok(tonic::Response::new(v1::EvacuateRecordsResponse::default()))
                }
                response => response,
            }
        });
        Ok(call.await?.remaining)
    }

    /// Returns a client that gives a server the time to try several nodes.
    fn for_records(&self) -> Self {
        self.with_deadlines(Deadlines { attempt: ATTEMPT_TIMEOUT, ..self.deadlines() })
    }

    /// Sends this node's new records to a server. For agents.
    #[doc(hidden)]
    pub async fn replicate_records(
        &self,
        request: v1::ReplicateRecordsRequest,
    ) -> Result<v1::ReplicateRecordsResponse, Error> {
        self.for_records()
            .unary(request, |channel, request| async move {
                HistoryClient::new(channel).replicate(request).await
            })
            .await
    }
}
