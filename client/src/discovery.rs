//! Discovery of custom resources.

use std::sync::Arc;

use boss_proto::{
    custom::Definition,
    v1::{ListCustomResourcesRequest, discovery_client::DiscoveryClient},
};

use crate::{Client, Error};

impl Client {
    /// Returns the definitions of the cluster's custom resources, without their schemas. It needs no
    /// permission. [`Definition::kind`] gives the kind for keys and queries.
    pub async fn custom_resources(&self) -> Result<Vec<Arc<Definition>>, Error> {
        let send = |channel, request| async move {
            DiscoveryClient::new(channel).list_custom_resources(request).await
        };
        let specs = self.unary(ListCustomResourcesRequest {}, send).await?.specs;
        Ok(specs.iter().filter_map(|spec| serde_json::from_str(spec).ok()).map(Arc::new).collect())
    }
}
