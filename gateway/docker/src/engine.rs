//! The state that all requests share.

use std::{fmt::Display, path::PathBuf, sync::Arc};

use boss_base::{
    clock::Clock,
    tasks::{OnExit, Tasks},
};
use boss_client::{Client, reverse::LabelledForwards};
use boss_proto::intent::SandboxClass;

use crate::{binds, container::Container, containers, events, ports};

/// The field manager of all writes.
pub(crate) const FIELD_MANAGER: &str = "docker";

/// The configuration of the Docker Engine API.
pub struct Config {
    /// The client whose credential all requests use.
    pub client: Client,
    /// The namespace of all containers, networks and volumes.
    pub namespace: String,
    /// The sandbox class of new containers.
    pub class: SandboxClass,
    /// The ports of `host.docker.internal`.
    pub reverse: LabelledForwards,
    /// The directory for the records of bind mounts. It is created when it is needed.
    pub state_dir: PathBuf,
    /// Shows the user a problem that no request can report.
    pub warn: fn(&str),
    /// The source of time and of random ids.
    pub clock: Arc<dyn Clock>,
    /// The API is served until these tasks stop.
    pub tasks: Tasks,
}

/// The state of the router.
pub(crate) type Engine = Arc<Shared>;

pub(crate) struct Shared {
    pub(crate) client: Client,
    pub(crate) namespace: String,
    pub(crate) class: SandboxClass,
    pub(crate) reverse: LabelledForwards,
    pub(crate) state_dir: PathBuf,
    pub(crate) warn: fn(&str),
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) tasks: Tasks,
    pub(crate) binds: binds::Shared,
    pub(crate) containers: containers::Shared,
    pub(crate) events: events::Shared,
    pub(crate) ports: ports::Shared,
}

impl Shared {
    pub(crate) fn new(
        Config { client, namespace, class, reverse, state_dir, warn, clock, tasks }: Config,
    ) -> Self {
        Self {
            client,
            namespace,
            class,
            reverse,
            state_dir,
            warn,
            clock,
            tasks,
            binds: Default::default(),
            containers: Default::default(),
            events: Default::default(),
            ports: Default::default(),
        }
    }

    /// Tells the user about a problem of a container.
    pub(crate) fn warn_about(&self, container: &Container, problem: impl Display) {
        (self.warn)(&format!("container {}: {problem}", container.name));
    }

    /// Runs work in the background, until it finishes or the API shuts down.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let work = self.tasks.token().run_until_cancelled_owned(Box::pin(work));
        self.tasks.spawn(name, OnExit::Log, async move {
            work.await;
        });
    }
}
