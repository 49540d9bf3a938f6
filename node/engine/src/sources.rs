//! Gathers a container's inputs from the cluster: variables from Secrets and ConfigMaps, a service account token, and volumes.

use std::sync::Arc;

use boss_client::Client;
use boss_node_host::state_dir::Format;
use boss_node_runtime::monitored::owner;
use boss_node_services::{
    ConfigError,
    intent::containers,
    objects::{self, Start},
    pull_secrets::{self, PullSecrets},
    service_accounts::Accounts,
    volumes::{Contents, PodVolumes},
};
use boss_proto::v1;
use boss_sandbox::{Spec, Values, Workload};
use futures_util::future::join;
use tokio::sync::Mutex;

use super::env;
use crate::credentials::Credentials;

/// The sources of a container's inputs.
#[derive(Clone)]
pub(crate) struct Sources {
    pub(crate) client: Client,
    pub(crate) accounts: Accounts,
    pub(crate) volumes: PodVolumes,
    pub(crate) credentials: Credentials,
    pub(crate) format: Format,
}

/// The inputs that were read for one execution.
pub(crate) struct Inputs {
    values: Values,
    contents: Contents,
    secrets: PullSecrets,
    start: Start,
}

impl Sources {
    /// Reads all inputs. The error names a missing one.
    pub(crate) async fn read(
        &self,
        pod: &v1::Pod,
        spec: &Spec,
        start: Start,
    ) -> Result<Inputs, ConfigError> {
        let reading = join(objects::read(&self.client, pod), pull_secrets::read(&self.client, pod));
        let ((fetched, secrets), credentials) = join(reading, self.credentials.read(pod)).await;
        credentials?;
        let fetched = fetched?;
        let mut values = match start {
            Start::New => env::resolve(pod, &spec.container, &fetched)?,
            Start::Wake | Start::Files => env::resolve_remaining(pod, &spec.container, &fetched),
        };
        let contents = match &spec.workload {
            Workload::Process => {
                values.extend(self.accounts.issue(pod).await?);
                Contents::new()
            }
            // A container sees no host directories other than its volumes.
            Workload::Container(_) => self.volumes.read(pod, &fetched, start).await?,
        };
        Ok(Inputs { values, contents, secrets, start })
    }

    /// Raises the format version of the state directory if older agents would misread this pod.
    pub(crate) fn raise_format(&self, pod: &v1::Pod, provider: &str) -> Result<(), ConfigError> {
        if pod.spec.as_ref().is_some_and(|spec| containers(spec).count() > 1) {
            self.format.allow_multi_container().map_err(ConfigError::StateDirectory)?;
        }
        if !owner::is_known_to_old_agents(provider) {
            self.format.allow_other_providers().map_err(ConfigError::StateDirectory)?;
        }
        Ok(())
    }

    /// Writes the volumes and adds their mounts to the spec. The caller must hold `lock`. Returns
    /// the environment values for the start and the credentials for the pull.
    pub(crate) async fn materialize(
        &self,
        pod: &Arc<v1::Pod>,
        lock: &Arc<Mutex<()>>,
        inputs: Inputs,
        spec: &mut Spec,
    ) -> Result<(Values, PullSecrets), ConfigError> {
        let Inputs { mut values, contents, secrets, start } = inputs;
        self.credentials.add_to_spec(pod, spec, start)?;
        if !contents.is_empty() {
            self.volumes.adopt(pod, lock);
        }
        let mounts = self.volumes.materialize(pod, contents, spec, &mut values, start).await?;
        if let Workload::Container(container) = &mut spec.workload {
            container.mounts = mounts;
            container.pull_credentials.clone_from(&secrets.credentials);
        }
        spec.start_time_variables = values.names().cloned().collect();
        Ok((values, secrets))
    }
}
