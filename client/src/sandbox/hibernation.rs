//! Hibernates and wakes a pod, and moves it to another node.

use boss_proto::{
    hibernation::{Availability, Location},
    key::Key,
    v1::{self, sandboxes_client::SandboxesClient},
};
use futures_util::future::BoxFuture;

use super::{Error, Sandbox, commands};
use crate::{Client, client::malformed_response};

impl Client {
    /// Whether the pod is paused for a move or to make room. False if the server cannot tell.
    pub(crate) fn is_paused_temporarily<'a>(&'a self, pod: &'a Key) -> BoxFuture<'a, bool> {
        let request =
            v1::GetPauseRequest { namespace: pod.namespace.clone(), name: pod.name.clone() };
        let send = |connection, request| async move {
            commands::client(connection).get_pause(request).await
        };
        Box::pin(
            async move { self.unary(request, send).await.is_ok_and(|pause| pause.is_temporary) },
        )
    }
}

impl Sandbox {
    /// Saves the pod's memory to disk, ends its processes, and frees its CPU and memory requests. A
    /// command, a file operation, a connection through a server or [`Sandbox::resume`] wakes it. A
    /// `location` replaces the one in the pod's spec.
    ///
    /// # Errors
    /// If the memory cannot be saved, the error says why, and the pod keeps running.
    pub async fn hibernate(&self, location: Option<Location>) -> Result<v1::Pod, Error> {
        Box::pin(async move {
            let build_request = |id| v1::HibernateRequest {
                sandbox: Some(self.reference()),
                request_id: Some(id),
                location: location.map(|location| location.to_string()).unwrap_or_default(),
                field_manager: self.field_manager.clone(),
            };
            let send = |channel, request| async move {
                SandboxesClient::new(channel).hibernate(request).await
            };
            self.pod_of(self.operation_client().await?.write(build_request, send).await?)
        })
        .await
    }

    /// Moves the pod to this node, or to the one that the scheduler chooses, with its processes, files,
    /// claims and commands. Handles, tokens and URLs stay valid, and calls wait during the pause.
    /// Returns the new pod once it runs; a stopped pod stays stopped. A warning names the open files
    /// whose inode numbers its processes rely on.
    ///
    /// # Errors
    /// If the move fails, the error says why, and the pod continues on its node.
    pub async fn move_to(&self, node: Option<&str>) -> Result<v1::Pod, Error> {
        Box::pin(async move {
            let build_request = |id| v1::MoveRequest {
                sandbox: Some(self.reference()),
                request_id: Some(id),
                node_name: node.unwrap_or_default().to_owned(),
                field_manager: self.field_manager.clone(),
            };
            let send = |channel, request| async move {
                SandboxesClient::new(channel).r#move(request).await
            };
            self.pod_of(self.operation_client().await?.write(build_request, send).await?)
        })
        .await
    }

    /// Wakes a hibernated pod, and waits until it runs.
    pub(super) async fn wake(&self) -> Result<v1::Pod, Error> {
        let build_request = |id| v1::WakeRequest {
            sandbox: Some(self.reference()),
            request_id: Some(id),
            field_manager: self.field_manager.clone(),
        };
        let send =
            |channel, request| async move { SandboxesClient::new(channel).wake(request).await };
        self.pod_of(self.operation_client().await?.write(build_request, send).await?)
    }

    /// Waits until the sandbox is neither hibernated nor moving, and does not wake it.
    pub(super) async fn wait_until_available(&self, known: &v1::Pod) -> Result<v1::Pod, Error> {
        let if_available =
            |pod: &v1::Pod| (Availability::of(pod) == Availability::Available).then(|| pod.clone());
        Box::pin(self.watch_until(known, if_available)).await
    }

    pub(super) fn pod_of(&self, response: v1::SandboxResponse) -> Result<v1::Pod, Error> {
        self.client.observe_revision(response.revision);
        Ok(response.pod.ok_or_else(|| malformed_response("a response without a pod"))?)
    }
}
