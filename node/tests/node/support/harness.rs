//! A test harness that drives a provider as the engine does, with a real launcher, real monitors,
//! and pod images and networks.

use std::{net::IpAddr, ops::Deref, path::Path, sync::Arc, time::Duration};

use boss_base::{clock::SystemClock, tasks::Tasks};
use boss_node_engine::PodResources;
use boss_node_images::Images;
use boss_node_runtime::{
    Error, Record, Runtime,
    monitored::{Monitored, Settings},
    registry::{self, Options},
};
use boss_proto::ids::Uid;
use boss_sandbox::{SandboxId, Spec, files::Exit, logs::reader::LogReader};

/// A provider and its pod resources. Dropping it stops the launcher, as an agent's exit does.
pub(crate) struct Harness<R = Monitored> {
    pub(crate) runtime: R,
    pub(crate) resources: PodResources,
}

pub(crate) fn options() -> Options {
    Options::new(super::sandboxes::boss_node())
}

/// Opens the registered provider called `name`.
pub(crate) fn runtime(name: &str, options: &Options, settings: Settings) -> Monitored {
    let provider =
        registry::providers(options).into_iter().find(|provider| provider.name() == name);
    Monitored::open(provider.expect("the provider is registered"), settings).unwrap()
}

/// The image store below `root`.
pub(crate) fn images(root: &Path) -> Images {
    let settings = boss_node_images::Settings {
        ledger: Default::default(),
        dir: root.join("images"),
        options: boss_node_images::Options::default(),
        tasks: Tasks::new(),
        clock: Arc::new(SystemClock),
    };
    Images::open(settings).unwrap()
}

/// Every line of the log in `dir` so far.
pub(crate) fn lines(dir: &Path) -> Vec<String> {
    let mut reader = LogReader::from_start(dir);
    let batches =
        std::iter::from_fn(|| Some(reader.read().unwrap()).filter(|batch| !batch.is_empty()));
    batches.flatten().map(|record| String::from_utf8_lossy(&record.content).into_owned()).collect()
}

impl<R: Runtime> Harness<R> {
    pub(crate) async fn prepare(&self, spec: &Spec) -> Result<(), Error> {
        self.resources.prepare(&self.runtime, spec).await
    }

    pub(crate) async fn stop(&self, id: &SandboxId, grace: Duration) -> Result<(), Error> {
        self.resources.stop(&self.runtime, id, grace).await
    }

    /// Removes the sandbox, and releases the pod's resources if it was the last one.
    pub(crate) async fn remove(&self, id: &SandboxId) -> Result<(), Error> {
        self.runtime.remove(id).await?;
        if self.runtime.list(Some(&id.pod_uid()))?.is_empty() {
            self.resources.release(&id.pod_uid());
        }
        Ok(())
    }

    pub(crate) fn address(&self, pod: &Uid) -> Option<IpAddr> {
        self.resources.address(pod)
    }

    pub(crate) fn record(&self, id: &SandboxId) -> Record {
        self.runtime.inspect(id).unwrap()
    }

    pub(crate) fn exit(&self, id: &SandboxId) -> Option<Exit> {
        self.record(id).exit
    }

    pub(crate) fn lines(&self, id: &SandboxId) -> Vec<String> {
        lines(&self.runtime.description().dir(id).unwrap())
    }
}

impl<R> Deref for Harness<R> {
    type Target = R;

    fn deref(&self) -> &R {
        &self.runtime
    }
}
