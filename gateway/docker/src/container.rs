//! A pod as a Docker container: how it is recognized and found, and its state.

use boss_client::{Query, Sandbox};
use boss_proto::{
    containers::{default_container, default_status},
    intent::{PodPhase, RestartPolicy, RunState},
    kind::Kind,
    lifetime, v1,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    engine::{Engine, FIELD_MANAGER},
    error::{Error, Result},
    filters::Labels,
    ids,
};

/// The label that names the API which created an object, and its value for this API.
pub(crate) const API_LABEL: (&str, &str) = ("boss.dev/api", "docker");
/// The label with the container's short id.
pub(crate) const ID_LABEL: &str = "boss.dev/docker-id";
/// The label with the [object name](ids::object_name) of the container's current name.
pub(crate) const NAME_LABEL: &str = "boss.dev/docker-name";
/// The annotation with the [`Record`].
pub(crate) const RECORD_ANNOTATION: &str = boss_proto::annotations::DOCKER_CONTAINER;

/// What Docker clients read back, and a pod has no fields for.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    pub(crate) id: String,
    pub(crate) name: String,
    /// A fork inherits the annotation, but is not the same container.
    pub(crate) pod_name: String,
    pub(crate) image_id: String,
    pub(crate) config: Value,
}

#[derive(Debug, Clone)]
pub(crate) struct Container {
    pub(crate) id: String,
    /// The name, without Docker's leading slash.
    pub(crate) name: String,
    pub(crate) image_id: String,
    /// The body of the create request, merged with the image's configuration.
    pub(crate) config: Value,
    pub(crate) pod: Box<v1::Pod>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    Created,
    Running,
    Paused,
    Restarting,
    Exited,
}

impl Status {
    pub(crate) fn of(pod: &v1::Pod) -> Self {
        let Some(status) = &pod.status else { return Self::Created };
        let main = default_status(pod);
        let is_running = main.is_some_and(|main| main.state.iter().any(|s| s.running.is_some()));
        let run_state = pod.spec.as_ref().map_or("", |spec| &spec.run_state);
        if PodPhase::of(pod).is_terminal() {
            Self::Exited
        } else if boss_proto::hibernation::is_paused(pod) {
            Self::Paused
        } else if is_running || boss_proto::hibernation::summary(pod).is_some() {
            Self::Running
        } else if last_exit(pod).is_none() {
            Self::Created
        } else if run_state == RunState::Stopped.as_str()
            || status.reason == "Stopped"
            || is_outlived_by_sidecar(pod)
        {
            Self::Exited
        } else {
            Self::Restarting
        }
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Restarting => "restarting",
            Self::Exited => "exited",
        }
    }

    /// Docker also counts paused and restarting containers as running.
    pub(crate) fn is_running(self) -> bool {
        !matches!(self, Self::Created | Self::Exited)
    }
}

/// Whether the container has exited for good, while one that a webhook has added keeps the pod running.
pub(crate) fn is_outlived_by_sidecar(pod: &v1::Pod) -> bool {
    let Some(spec) = pod.spec.as_ref().filter(|spec| spec.containers.len() > 1) else {
        return false;
    };
    let exit = default_status(pod).and_then(|main| main.state.as_ref()?.terminated.as_ref());
    let is_final = |exit: &v1::ContainerTerminated| {
        spec.restart_policy == RestartPolicy::Never.as_str()
            || (spec.restart_policy == RestartPolicy::OnFailure.as_str() && exit.exit_code == 0)
    };
    PodPhase::of(pod) == PodPhase::Running && exit.is_some_and(is_final)
}

/// Returns how the latest finished run of the pod's container ended.
pub(crate) fn last_exit(pod: &v1::Pod) -> Option<&v1::ContainerTerminated> {
    let main = default_status(pod)?;
    main.state.iter().chain(&main.last_state).find_map(|state| state.terminated.as_ref())
}

/// Returns the exit code of the latest finished run. A pod that failed without one reports 255, as
/// Docker does for a container that it has lost.
pub(crate) fn exit_code(pod: &v1::Pod) -> i32 {
    let fallback = if PodPhase::of(pod) == PodPhase::Failed { 255 } else { 0 };
    last_exit(pod).map_or(fallback, |exit| u8::try_from(exit.exit_code).unwrap_or(255).into())
}

impl Container {
    /// Returns `None` for a pod that this API has not created.
    pub(crate) fn of(pod: v1::Pod) -> Option<Self> {
        let metadata = pod.metadata.as_ref()?;
        let Record { id, name, pod_name, image_id, config } =
            serde_json::from_str(metadata.annotations.get(RECORD_ANNOTATION)?).ok()?;
        let is_valid = pod_name == metadata.name && config["HostConfig"].is_object();
        is_valid.then(|| Self { id, name, image_id, config, pod: Box::new(pod) })
    }

    /// Returns the query for the pods of all containers.
    pub(crate) fn query(engine: &Engine) -> Query {
        Query::all(Kind::Pod).in_namespace(&engine.namespace).labels(ID_LABEL)
    }

    pub(crate) async fn list(engine: &Engine) -> Result<Vec<Self>> {
        Self::select(engine, ID_LABEL).await
    }

    /// Lists the containers whose pods match a label selector.
    pub(crate) async fn select(engine: &Engine, selector: &str) -> Result<Vec<Self>> {
        let pods = engine.client.api::<v1::Pod>(&engine.namespace);
        let list = pods.list_by(&pods.query().labels(selector)).await?;
        Ok(list.items.into_iter().filter_map(Self::of).collect())
    }

    pub(crate) async fn named(engine: &Engine, name: &str) -> Result<Option<Self>> {
        let selector = format!("{NAME_LABEL}={}", ids::object_name(name));
        Ok(Self::select(engine, &selector).await?.into_iter().find(|found| found.name == name))
    }

    /// Finds a container by its id, its name, or a unique prefix of its id, in this order.
    pub(crate) async fn find(engine: &Engine, reference: &str) -> Result<Self> {
        let name = reference.trim_start_matches('/');
        let found = if reference.len() == 64
            && let Some(found) = Self::with_id_prefix(engine, reference).await?
        {
            Some(found)
        } else if let Some(found) = Self::named(engine, name).await? {
            Some(found)
        } else {
            Self::with_id_prefix(engine, reference).await?
        };
        found.ok_or_else(|| Error::not_found(format!("No such container: {reference}")))
    }

    async fn with_id_prefix(engine: &Engine, prefix: &str) -> Result<Option<Self>> {
        if prefix.is_empty() || !prefix.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Ok(None);
        }
        let selector = match prefix.get(..ids::SHORT_LENGTH) {
            Some(short) => format!("{ID_LABEL}={short}"),
            None => ID_LABEL.to_owned(),
        };
        let mut found = Self::select(engine, &selector).await?;
        found.retain(|container| container.id.starts_with(prefix));
        if found.len() > 1 {
            return Err(Error::invalid(format!(
                "multiple IDs found with provided prefix: {prefix}"
            )));
        }
        Ok(found.pop())
    }

    pub(crate) fn sandbox(&self, engine: &Engine) -> Sandbox {
        Sandbox::of(&engine.client, (*self.pod).clone()).field_manager(FIELD_MANAGER)
    }

    pub(crate) fn pod_name(&self) -> &str {
        self.pod.metadata.as_ref().map_or("", |metadata| &metadata.name)
    }

    /// Returns the value of [`RECORD_ANNOTATION`].
    pub(crate) fn record(&self) -> String {
        let record = Record {
            id: self.id.clone(),
            name: self.name.clone(),
            pod_name: self.pod_name().to_owned(),
            image_id: self.image_id.clone(),
            config: self.config.clone(),
        };
        serde_json::to_string(&record).expect("a record has only string keys")
    }

    /// Returns the image as the client named it.
    pub(crate) fn image(&self) -> &str {
        self.config["Image"].as_str().unwrap_or_default()
    }

    pub(crate) fn labels(&self) -> Labels {
        Labels::deserialize(&self.config["Labels"]).unwrap_or_default()
    }

    pub(crate) fn has_tty(&self) -> bool {
        self.config["Tty"] == true
    }

    pub(crate) fn created_ms(&self) -> u64 {
        let created = self.pod.metadata.as_ref().and_then(|m| m.creation_timestamp.as_ref());
        created.map_or(0, lifetime::unix_ms)
    }

    pub(crate) fn status(&self) -> Status {
        Status::of(&self.pod)
    }

    pub(crate) fn exit_code(&self) -> i32 {
        exit_code(&self.pod)
    }

    pub(crate) fn container_status(&self) -> Option<&v1::ContainerStatus> {
        default_status(&self.pod)
    }

    /// Returns `starting`, `healthy` or `unhealthy`, once a container with a health check has run.
    pub(crate) fn health(&self) -> Option<&'static str> {
        default_container(&self.pod)?.readiness_probe.as_ref()?;
        let main = self.container_status()?;
        match self.status() {
            Status::Created => None,
            Status::Running if main.ready => Some("healthy"),
            Status::Running if main.readiness_failure.is_empty() => Some("starting"),
            _ => Some("unhealthy"),
        }
    }
}
