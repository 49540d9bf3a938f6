//! Asks why pods are where they are.

use boss_proto::v1::{
    ExplainPlacementRequest, ExplainPlacementResponse, ListSandboxClassesRequest,
    ListSandboxClassesResponse, placement_client::PlacementClient,
    sandbox_classes_client::SandboxClassesClient,
};

use crate::{Client, Error};

impl Client {
    /// Where each sandbox class can run now. Nodes are named only to callers who may list them.
    pub async fn sandbox_classes(&self) -> Result<ListSandboxClassesResponse, Error> {
        self.ask(ListSandboxClassesRequest {}, |channel, request| async move {
            SandboxClassesClient::new(channel).list(request).await
        })
        .await
    }

    /// How each node suits a pod now, and what would make it fit. Without the right to list nodes, in one line only.
    pub async fn explain_placement(
        &self,
        namespace: &str,
        pod: &str,
    ) -> Result<ExplainPlacementResponse, Error> {
        let request =
            ExplainPlacementRequest { namespace: namespace.to_owned(), name: pod.to_owned() };
        self.ask(request, |channel, request| async move {
            PlacementClient::new(channel).explain(request).await
        })
        .await
    }
}
