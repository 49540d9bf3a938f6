//! Queries about scheduling: where sandbox classes can run, and why a pod was placed where it is.

use boss_proto::{
    intent::NetworkMode,
    kind::Kind,
    limits::MESSAGE_BYTES_MAX,
    object::Resource,
    v1::{
        self, ExplainPlacementRequest, ExplainPlacementResponse, ListSandboxClassesRequest,
        ListSandboxClassesResponse, placement_client::PlacementClient,
        sandbox_classes_client::SandboxClassesClient,
    },
};

use crate::{Client, Error, PageOptions, Query};

impl Client {
    /// Returns where each sandbox class can run now. Node names are shown only to callers that may
    /// list nodes.
    pub async fn sandbox_classes(&self) -> Result<ListSandboxClassesResponse, Error> {
        self.unary(ListSandboxClassesRequest {}, |channel, request| async move {
            SandboxClassesClient::new(channel).list(request).await
        })
        .await
    }

    /// Whether any node supports pod networking. Returns true if nodes cannot be listed, in which
    /// case the pod's status reports any problem.
    pub async fn has_pod_networks(&self) -> bool {
        let supports_nat = |node: &v1::Object| {
            let status = v1::Node::from_object(node).and_then(|node| node.status.as_ref());
            let capabilities = status.and_then(|status| status.runtime_capabilities.as_ref());
            let providers = capabilities.map_or(&[][..], |capabilities| &capabilities.providers);
            let nat = NetworkMode::Nat.as_str();
            providers.iter().flat_map(|provider| &provider.network_modes).any(|mode| mode == nat)
        };
        // In most clusters the first node decides, so a large cluster is not listed for each pod.
        let mut options = PageOptions { limit: 1, ..PageOptions::default() };
        while let Ok(page) = self.list_page(&Query::all(Kind::Node), &options).await
            && !page.objects.iter().any(supports_nat)
        {
            let Some(continue_token) = page.continue_token else { return false };
            options = PageOptions { continue_token, ..PageOptions::default() };
        }
        true
    }

    /// Lists the pods that wait for a quota or for nodes, and the shares of their namespaces.
    pub async fn list_queue(
        &self,
        request: v1::ListQueueRequest,
    ) -> Result<v1::ListQueueResponse, Error> {
        self.unary(request, |channel, request| async move {
            let client = PlacementClient::new(channel);
            client.max_decoding_message_size(MESSAGE_BYTES_MAX).list_queue(request).await
        })
        .await
    }

    /// Returns why pods of the node could not move while these nodes are cordoned, by their uid.
    pub(crate) async fn plan_moves(
        &self,
        request: v1::PlanMovesRequest,
    ) -> Result<v1::PlanMovesResponse, Error> {
        self.unary(request, |channel, request| async move {
            PlacementClient::new(channel).plan_moves(request).await
        })
        .await
    }

    /// Explains how each node scores for a pod now, and what would make the pod fit. Without the
    /// permission to list nodes, only a summary is returned.
    pub async fn explain_placement(
        &self,
        namespace: &str,
        pod: &str,
    ) -> Result<ExplainPlacementResponse, Error> {
        let request =
            ExplainPlacementRequest { namespace: namespace.to_owned(), name: pod.to_owned() };
        self.unary(request, |channel, request| async move {
            PlacementClient::new(channel).explain(request).await
        })
        .await
    }
}
