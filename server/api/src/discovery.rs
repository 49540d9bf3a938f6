//! Serves the definitions of custom resources to clients and to the Kubernetes API.

use std::sync::Arc;

use boss_gateway::kubernetes::Catalog;
use boss_kubernetes::custom::ConversionRequest;
use boss_proto::{
    custom::Definition,
    v1::{ListCustomResourcesRequest, ListCustomResourcesResponse, discovery_server::Discovery},
};
use boss_server_access::error::Error;
use boss_server_registry::{
    reads::{Consistency, Reads},
    webhooks::Webhooks,
};
use futures_util::{FutureExt, future::BoxFuture};
use serde_json::{Value, json};
use tonic::{Request, Response, Status};

/// Serves the catalog of custom resources.
#[derive(Clone)]
pub struct DiscoveryService {
    /// The read path.
    pub reads: Reads,
    /// Calls conversion webhooks.
    pub webhooks: Webhooks,
}

#[boss_service::grpc_service]
impl Discovery for DiscoveryService {
    async fn list_custom_resources(
        &self,
        _request: Request<ListCustomResourcesRequest>,
    ) -> Result<Response<ListCustomResourcesResponse>, Status> {
        let view = self.reads.at(Consistency::Linearizable).await.map_err(Error::from)?;
        let specs =
            view.catalog().iter().map(|definition| json!(**definition).to_string()).collect();
        Ok(Response::new(ListCustomResourcesResponse { specs }))
    }
}

impl Catalog for DiscoveryService {
    fn get(&self, name: &str) -> Option<Arc<Definition>> {
        self.reads.view().catalog().get(name).cloned()
    }

    fn list(&self) -> Vec<Arc<Definition>> {
        self.reads.view().catalog().iter().cloned().collect()
    }

    fn refresh(&self) -> BoxFuture<'_, bool> {
        async move { self.reads.at(Consistency::Linearizable).await.is_ok() }.boxed()
    }

    fn convert(&self, request: ConversionRequest) -> BoxFuture<'_, Result<Value, String>> {
        self.webhooks.send(request.into()).boxed()
    }
}
