//! Restores a snapshot of a cluster into a new single-server cluster on an unused host.

use std::{path::Path, time::Duration};

use boss_proto::v1;
use bossctl_bootstrap::provision::Server;

use super::{
    Cluster,
    isolation::{self, RESTORED_SERVER_ID},
};
use crate::{
    api::{Api, Credential},
    bossctl_run::Bossctl,
    http,
    machine::Machine,
    net::Host,
    wait,
};

/// A restored single-server cluster. The server is killed on drop.
pub struct RestoredServer {
    api: Api,
    _machine: Machine,
}

impl RestoredServer {
    /// An administrator client of the server.
    #[must_use]
    pub fn api(&self) -> &Api {
        &self.api
    }
}

impl Cluster {
    /// Restores a snapshot and waits until the server responds. Requires isolated machines, and can
    /// be called only once.
    pub async fn restore(
        &mut self,
        file: &Path,
        timeout: Duration,
    ) -> Result<RestoredServer, String> {
        let server = isolation::server(RESTORED_SERVER_ID);
        let host =
            self.network().and_then(|network| network.namespace(Host::server(RESTORED_SERVER_ID)));
        let host = host.ok_or("no host is available for the restored server")?;
        // The restored server is the only member; the original members are not carried over.
        self.layout.add_server(server.clone(), &[]).map_err(|error| error.to_string())?;
        let dir = self.layout.server_directory(&server);
        let file = file.display().to_string();
        let data = dir.join("data").display().to_string();
        let id = RESTORED_SERVER_ID.to_string();
        let args = ["cluster", "snapshot", "restore", &file, "--data-dir", &data, "--id", &id];
        let identity_args = ["--name", &server.name, "--peer", &server.peer, "--api", &server.api];
        let output = Bossctl::of(self).run(&[&args[..], &identity_args].concat()).await;
        if output.code != 0 {
            return Err(format!("failed to restore the snapshot: {output:?}"));
        }
        let mut machine = Machine::new(&server.name, "boss-server", dir.join("server.toml"));
        machine.move_to(Some(host));
        machine.start(&self.run_dir, &[]);
        let token = self.token("admin", &["system:admins"]);
        let api = Api::new(&server.api, &self.ca_pem(), Credential::Token(token))
            .map_err(|error| error.to_string())?;
        wait_until_ready(&server, &api, timeout).await?;
        Ok(RestoredServer { api, _machine: machine })
    }
}

async fn wait_until_ready(server: &Server, api: &Api, timeout: Duration) -> Result<(), String> {
    let ready = wait::until("the restored server responds", timeout, async || {
        let status = http::get_status(&server.http, "/readyz").await;
        wait::holds(
            status.as_ref().is_ok_and(|status| *status == 200),
            format!("/readyz: {status:?}"),
        )?;
        api.get::<v1::Namespace>("", "default").await.map(drop).map_err(|status| status.to_string())
    });
    ready.await.map_err(|timed_out| timed_out.to_string())
}
