//! All that a sandbox is given beside its spec: variables from secrets and config maps, a token to speak with, and its pod's volumes.

use std::sync::Arc;

use boss_client::Client;
use boss_proto::v1;
use boss_sandbox::{Spec, Values, Workload};
use futures_util::future::join;
use tokio::sync::Mutex;

use super::{
    env,
    pull_secrets::{self, PullSecrets},
};
use crate::agent::{
    identity::service_accounts::Accounts,
    intent::containers,
    objects,
    volumes::{Contents, PodVolumes},
};
use crate::state_dir::Format;

/// Where it comes from.
#[derive(Clone)]
pub(crate) struct Sources {
    pub(crate) client: Client,
    pub(crate) accounts: Accounts,
    pub(crate) volumes: PodVolumes,
    pub(crate) format: Format,
}

/// What was found for one execution.
pub(crate) struct Given {
    values: Values,
    contents: Contents,
    secrets: PullSecrets,
}

impl Sources {
    /// Finds all of it, or says what is missing.
    pub(crate) async fn read(&self, pod: &v1::Pod, spec: &Spec) -> Result<Given, String> {
        let reading = join(objects::read(&self.client, pod), pull_secrets::read(&self.client, pod));
        let (found, secrets) = reading.await;
        let found = found?;
        let mut values = env::of_container(pod, &spec.container, &found)?;
        let contents = match &spec.workload {
            Workload::Process => {
                values.extend(self.accounts.give(pod).await?);
                Contents::new()
            }
            // It sees no folder of the host but its volumes.
            Workload::Container(_) => self.volumes.read(pod, &found).await?,
        };
        Ok(Given { values, contents, secrets })
    }

    /// Makes the volumes and says so in the spec. Only in the pod's turn. Gives what only the start needs, and with what images
    /// are pulled.
    pub(crate) async fn place(
        &self,
        (pod, turn): (&Arc<v1::Pod>, &Arc<Mutex<()>>),
        given: Given,
        spec: &mut Spec,
    ) -> Result<(Values, PullSecrets), String> {
        if pod.spec.as_ref().is_some_and(|spec| containers(spec).count() > 1) {
            let said = self.format.allow_several();
            said.map_err(|error| format!("cannot write to the node's state folder: {error}"))?;
        }
        let Given { mut values, contents, secrets } = given;
        let mounts = self.volumes.place((pod, turn), contents, spec, &mut values).await?;
        if let Workload::Container(container) = &mut spec.workload {
            container.mounts = mounts;
            container.image_logins.clone_from(&secrets.logins);
        }
        spec.given = values.names().cloned().collect();
        Ok((values, secrets))
    }
}
