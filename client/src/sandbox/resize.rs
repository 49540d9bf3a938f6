//! Changes the CPU and memory of a sandbox.

use boss_proto::v1::{self, sandboxes_client::SandboxesClient};

use super::{Error, Sandbox};

/// A new size, as quantities such as `500m` and `2Gi`. A field that is `None` keeps its value, but
/// a request is lowered to a new limit below it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResizeOptions {
    /// The CPU limit.
    pub cpu: Option<String>,
    /// The memory limit.
    pub memory: Option<String>,
    /// The CPU request.
    pub cpu_request: Option<String>,
    /// The memory request.
    pub memory_request: Option<String>,
}

impl Sandbox {
    /// Resizes the container without restarting it, and returns once it has the new size. If it
    /// uses more memory than the new limit, the call fails and the size stays as it was.
    pub async fn resize(&self, options: ResizeOptions) -> Result<v1::Pod, Error> {
        let list = |cpu: &Option<String>, memory: &Option<String>| v1::ResourceList {
            cpu: cpu.clone().unwrap_or_default(),
            memory: memory.clone().unwrap_or_default(),
            ..Default::default()
        };
        Box::pin(async {
            let build_request = |id| v1::ResizeRequest {
                request_id: Some(id),
                sandbox: Some(self.reference()),
                container: self.container.clone(),
                resources: Some(v1::Resources {
                    requests: Some(list(&options.cpu_request, &options.memory_request)),
                    limits: Some(list(&options.cpu, &options.memory)),
                }),
                field_manager: self.field_manager.clone(),
            };
            let send = |channel, request| async move {
                SandboxesClient::new(channel).resize(request).await
            };
            self.pod_of(self.operation_client().await?.write(build_request, send).await?)
        })
        .await
    }
}
