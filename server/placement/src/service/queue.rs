//! Lists the scheduler's queue. Thousands of clients poll their position, so they share a report.

use std::{sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::{
    key::Key,
    kind::Kind,
    v1::{ListQueueRequest, ListQueueResponse},
};
use boss_raft_state::rbac::Attributes;
use boss_server_access::{auth::Identity, error::Error};
use boss_server_admission::authorize;
use boss_server_objects::scan::scan;
use boss_server_registry::reads::Consistency;
use boss_server_scheduler::waiting::QueueReport;
use tokio::sync::Mutex;

use crate::service::PlacementService;

/// A report is reused for this multiple of the time that it took, which bounds their share of a core.
const REUSE_FACTOR: u32 = 10;

/// The last report, with the monotonic time at which it is outdated.
pub(crate) struct QueueCache {
    clock: Arc<dyn Clock>,
    last: Mutex<Option<(QueueReport, Duration)>>,
}

impl QueueCache {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, last: Mutex::default() }
    }
}

impl PlacementService {
    /// Returns the waiting pods that the request selects.
    pub(crate) async fn waiting_pods(
        &self,
        identity: &Identity,
        request: &ListQueueRequest,
    ) -> Result<ListQueueResponse, Error> {
        let view = self.reads.at(Consistency::Linearizable).await?;
        let key = Key::new(Kind::Pod, &*request.namespace, &*request.name);
        let attributes = if request.name.is_empty() {
            Attributes::for_collection("list", Kind::Pod, &request.namespace)
        } else {
            Attributes::for_object("get", &key)
        };
        authorize(&view, identity, &attributes)?;
        let QueueCache { clock, last } = &*self.queue;
        let mut last = last.lock().await;
        let now = clock.monotonic();
        last.take_if(|(_, outdated_at)| *outdated_at <= now);
        let namespaces = scan(&view, || {
            let (report, _) = last.get_or_insert_with(|| {
                let report = QueueReport::new(&view);
                (report, now + clock.monotonic().saturating_sub(now) * REUSE_FACTOR)
            });
            report.list(&view, request, clock.unix_millis())
        });
        Ok(ListQueueResponse { namespaces })
    }
}
