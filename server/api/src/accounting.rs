//! The service that reports the usage of namespaces, and what they store on the disks of nodes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use boss_base::{clock::Clock, tasks::hand_off_if};
use boss_proto::{
    ids::NodeName,
    kind::Kind,
    labels,
    v1::{self, GetUsageRequest, UsageReport, accounting_server::Accounting},
};
use boss_server_access::{
    auth::Identity,
    error::{Error, Refusal},
};
use boss_server_registry::{
    accounting::{disks, report::report},
    reads::{Consistency, Reads},
};
use boss_server_sessions::Sessions;
use futures_util::{StreamExt, stream};
use tonic::{Request, Response, Status};

use super::permissions::authorize;

/// The number of nodes that one request queries concurrently.
const NODE_CONCURRENCY: usize = 32;
/// After this time, the size of the bucket's images is estimated from their indexes.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(3);

/// Serves usage reports.
#[derive(Clone)]
pub(crate) struct AccountingService {
    reads: Reads,
    sessions: Arc<Sessions>,
    clock: Arc<dyn Clock>,
}

impl AccountingService {
    /// Creates the service.
    #[must_use]
    pub(crate) fn new(reads: Reads, sessions: Arc<Sessions>, clock: Arc<dyn Clock>) -> Self {
        Self { reads, sessions, clock }
    }

    async fn read_disks(
        &self,
        identity: &Identity,
        request: v1::GetDiskUsageRequest,
    ) -> Result<v1::DiskUsageReport, Error> {
        let v1::GetDiskUsageRequest { namespace, node_name } = request;
        let view = self.reads.at(Consistency::Linearizable).await?;
        authorize(&view, identity, "list", "pods", &namespace, "")?;
        let may_list_nodes = match authorize(&view, identity, "list", "nodes", "", "") {
            Err(refusal) if !node_name.is_empty() => return Err(refusal),
            result => result.is_ok(),
        };
        let names = view.list(Kind::Node, None).map(|record| record.key.name.clone());
        let names: Vec<_> =
            names.filter(|name| node_name.is_empty() || *name == node_name).collect();
        if names.is_empty() && !node_name.is_empty() {
            return Err(Error::NotFound(format!(
                "node {node_name:.253} does not exist: see `bossctl get nodes`"
            )));
        }
        let mut report = v1::DiskUsageReport::default();
        let mut items = Vec::new();
        if node_name.is_empty() {
            items = disks::in_bucket(&view);
            items.extend(disks::images_in_bucket(&view, self.image_objects().await));
        }
        let queries = stream::iter(names).map(|name: String| {
            let sessions = Arc::clone(&self.sessions);
            let caller_uid = identity.uid.clone();
            async move { (sessions.disk_usage(&NodeName::new(&*name), caller_uid).await, name) }
        });
        let mut responses = queries.buffered(NODE_CONCURRENCY).boxed();
        while let Some((response, name)) = responses.next().await {
            let Some(response) = response else {
                report.unavailable_node_count += 1;
                report.unavailable_nodes.extend(may_list_nodes.then_some(name));
                continue;
            };
            items.extend(response.items);
            let disk = response.nodes.into_iter().next().filter(|_| may_list_nodes);
            report.nodes.extend(disk.map(|disk| v1::NodeDisk { node_name: name, ..disk }));
        }
        Ok(v1::DiskUsageReport { items: disks::sum(&view, &namespace, items), ..report })
    }

    /// Returns the size of each object with image content, unless the bucket cannot be listed.
    async fn image_objects(&self) -> Option<BTreeMap<String, u64>> {
        let images = self.sessions.storage().bucket().ok()?.images();
        tokio::time::timeout(BUCKET_TIMEOUT, images.sizes()).await.ok()?.ok()
    }

    async fn read(
        &self,
        identity: &Identity,
        request: &GetUsageRequest,
    ) -> Result<UsageReport, Error> {
        let namespace = request.namespace.as_str();
        let view = self.reads.at(Consistency::Linearizable).await?;
        authorize(&view, identity, "list", "pods", namespace, "")?;
        if !namespace.is_empty() && labels::check_name(namespace).is_err() {
            let hint = "see `bossctl get namespaces`";
            return Err(Refusal::invalid("namespace", "is not a valid name", hint).into());
        }
        let mut usage = hand_off_if(true, || report(&view, request, self.clock.unix_seconds()))?;
        // A deleted namespace with the same name may have belonged to another tenant.
        if authorize(&view, identity, "list", "pods", "", "").is_err() {
            usage.items.retain(|item| !item.deleted);
        }
        Ok(usage)
    }
}

#[boss_service::grpc_service]
impl Accounting for AccountingService {
    async fn get_usage(
        &self,
        request: Request<GetUsageRequest>,
    ) -> Result<Response<UsageReport>, Status> {
        let identity = Identity::from_request(&request)?;
        Ok(Response::new(self.read(&identity, &request.into_inner()).await?))
    }

    async fn get_disk_usage(
        &self,
        request: Request<v1::GetDiskUsageRequest>,
    ) -> Result<Response<v1::DiskUsageReport>, Status> {
        let identity = Identity::from_request(&request)?;
        Ok(Response::new(self.read_disks(&identity, request.into_inner()).await?))
    }

    async fn get_node_quota(
        &self,
        request: Request<v1::GetNodeQuotaRequest>,
    ) -> Result<Response<v1::NodeQuota>, Status> {
        let identity = Identity::from_request(&request)?;
        let forbidden = || Error::Forbidden("only node agents enforce these quotas".to_owned());
        let node = identity.node().ok_or_else(forbidden)?;
        let view = self.reads.at(Consistency::Linearizable).await.map_err(Error::from)?;
        let request = request.get_ref();
        let mut quota = disks::node_quota(&view, node, &request.namespace);
        if !request.pod_name.is_empty() {
            quota.set_reservation(disks::checkpoint_reservation(&view, request));
        }
        Ok(Response::new(quota))
    }
}
