//! Submits connections to pods to the admission webhooks that have `CONNECT` rules.

use boss_server_access::error::Error;
use boss_server_admission::webhooks::{Connect, has_reviewers};
use serde_json::{Value, json};

use super::{AuthorizedPod, PodsService};

/// A connection as Kubernetes describes it.
#[derive(Clone, Copy)]
pub(super) enum Connection<'a> {
    /// Anything that needs `pods/exec`. Only the start of a program has a command.
    Exec {
        container: &'a str,
        command: &'a [String],
        tty: bool,
    },
    Attach {
        container: &'a str,
    },
    PortForward {
        port: u16,
    },
}

impl<'a> Connection<'a> {
    pub(super) fn without_command(container: &'a str) -> Self {
        Self::Exec { container, command: &[], tty: false }
    }

    /// Returns the subresource and its options.
    fn describe(self) -> (&'static str, Value) {
        match self {
            Self::Exec { container, command, tty } => (
                "exec",
                json!({"kind": "PodExecOptions", "container": container, "command": command, "tty": tty}),
            ),
            Self::Attach { container } => {
                ("attach", json!({"kind": "PodAttachOptions", "container": container}))
            }
            Self::PortForward { port } => {
                ("portforward", json!({"kind": "PodPortForwardOptions", "ports": [port]}))
            }
        }
    }
}

impl PodsService {
    pub(super) async fn check_webhooks(
        &self,
        authorized: &AuthorizedPod,
        connection: Connection<'_>,
    ) -> Result<(), Error> {
        let view = self.reads.view();
        if !has_reviewers(&view) {
            return Ok(());
        }
        let (subresource, mut options) = connection.describe();
        options["apiVersion"] = "v1".into();
        if !matches!(connection, Connection::PortForward { .. }) {
            // A client does not announce which streams it will use.
            for stream in ["stdin", "stdout", "stderr"] {
                options[stream] = true.into();
            }
        }
        let identity = authorized.access.identity();
        let connect = Connect { identity: &identity, key: &authorized.pod, subresource, options };
        Ok(self.webhooks.admit_connect(view, connect).await?)
    }
}
