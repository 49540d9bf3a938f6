//! Converts between boxes and pods. Pure.

use std::collections::BTreeMap;

use boss_client::sandbox::Failure;
use boss_compat::{
    Settings,
    pods::{API_LABEL, PodParams, derived_name, new_pod, rfc3339, variables},
};
use boss_proto::{
    containers::default_status,
    intent::{NetworkMode, PodPhase},
    v1,
};
use pbjson_types::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::API;
use crate::compat::pods;

/// The label with the box's id, without its prefix.
pub(super) const ID_LABEL: &str = "boss.dev/box-id";
/// The annotation with the request that created the box.
const REQUEST_ANNOTATION: &str = "boss.dev/boxrun";
/// The prefix of the pods' names.
pub(super) const PREFIX: &str = "box-";
/// The same grace period as `docker stop`.
const GRACE_SECONDS: u32 = 10;
/// The short image names of BoxRun's API, and the images that they stand for.
pub const IMAGE_ALIASES: [(&str, &str); 7] = [
    ("default", "ubuntu:24.04"),
    ("ubuntu", "ubuntu:24.04"),
    ("python", "python:3.12-slim"),
    ("node", "node:22-slim"),
    ("golang", "golang:1.22"),
    ("rust", "rust:1.77-slim"),
    ("alpine", "alpine:3.20"),
];

/// The request that creates a box.
#[derive(Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct CreateRequest {
    pub(super) image: String,
    pub(super) name: Option<String>,
    pub(super) cpu: u32,
    pub(super) memory_mb: u32,
    pub(super) disk_size_gb: u32,
    pub(super) network: bool,
    pub(super) workdir: String,
    pub(super) env: Option<BTreeMap<String, String>>,
    pub(super) volumes: Option<Vec<Volume>>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Volume {
    host_path: String,
    guest_path: String,
    #[serde(default)]
    readonly: bool,
}

impl Default for CreateRequest {
    fn default() -> Self {
        Self {
            image: String::new(),
            name: None,
            cpu: 2,
            memory_mb: 1_024,
            disk_size_gb: 8,
            network: false,
            workdir: "/root".to_owned(),
            env: None,
            volumes: None,
        }
    }
}

impl CreateRequest {
    /// Builds the pod for the box whose id ends in `digits`. Errors name the invalid field.
    pub(super) fn pod(
        mut self,
        settings: &Settings,
        namespace: &str,
        digits: &str,
    ) -> Result<v1::Pod, String> {
        self.check()?;
        if let Some((_, image)) = IMAGE_ALIASES.iter().find(|(short, _)| *short == self.image) {
            (*image).clone_into(&mut self.image);
        }
        let name = match &self.name {
            Some(name) => derived_name(PREFIX, name),
            None => format!("{PREFIX}{digits}"),
        };
        let cpu_millis = u64::from(self.cpu) * 1_000;
        let memory_mib = self.memory_mb.into();
        let params = PodParams {
            namespace,
            name: &name,
            image: &self.image,
            cpu_millis,
            memory_mib,
            egress: Vec::new(),
        };
        let mut pod = new_pod(settings, &params);
        let metadata = pod.metadata.get_or_insert_default();
        metadata.labels.insert(API_LABEL.to_owned(), API.to_owned());
        metadata.labels.insert(ID_LABEL.to_owned(), digits.to_owned());
        metadata.annotations.insert(REQUEST_ANNOTATION.to_owned(), json!(self).to_string());
        let spec = pod.spec.get_or_insert_default();
        spec.termination_grace_period_seconds = Some(GRACE_SECONDS);
        if !self.network {
            spec.network.get_or_insert_default().mode = NetworkMode::None.to_string();
        }
        let (volumes, mounts): (Vec<_>, Vec<_>) =
            self.volumes.iter().flatten().enumerate().map(volume).unzip();
        spec.volumes = volumes;
        for container in &mut spec.containers {
            container.working_dir.clone_from(&self.workdir);
            container.env = self.env.as_ref().map(variables).unwrap_or_default();
            container.volume_mounts.clone_from(&mounts);
            let root = v1::SecurityContext {
                run_as_user: Some(0),
                run_as_group: Some(0),
                ..Default::default()
            };
            container.security_context = Some(root);
            let resources = container.resources.get_or_insert_default();
            resources.limits.get_or_insert_default().disk = format!("{}Gi", self.disk_size_gb);
            // Without a request the whole limit would be reserved.
            "64Mi".clone_into(&mut resources.requests.get_or_insert_default().disk);
        }
        Ok(pod)
    }

    fn check(&self) -> Result<(), String> {
        let sizes =
            [("cpu", self.cpu), ("memory_mb", self.memory_mb), ("disk_size_gb", self.disk_size_gb)];
        match sizes.iter().find(|(_, size)| *size == 0) {
            Some((field, _)) => Err(format!("{field}: must be greater than 0")),
            None if self.image.is_empty() => Err("image: is missing".to_owned()),
            None if self.name.as_deref() == Some("") => {
                Err("name: must not be empty; omit it instead".to_owned())
            }
            None => check_workdir(&self.workdir),
        }
    }
}

pub(super) fn check_workdir(workdir: &str) -> Result<(), String> {
    if workdir.starts_with('/') {
        Ok(())
    } else {
        Err("workdir: must be an absolute path".to_owned())
    }
}

fn volume((index, volume): (usize, &Volume)) -> (v1::Volume, v1::VolumeMount) {
    let name = format!("volume-{index}");
    let host_path =
        Some(v1::HostPathVolume { path: volume.host_path.clone(), r#type: "Directory".to_owned() });
    let mount_path = volume.guest_path.clone();
    let read_only = volume.readonly;
    let mount = v1::VolumeMount { name: name.clone(), mount_path, read_only, ..Default::default() };
    (v1::Volume { name, host_path, ..Default::default() }, mount)
}

/// Whether the pod is a box that is not being deleted.
pub(super) fn is_box(pod: &v1::Pod) -> bool {
    let Some(metadata) = &pod.metadata else { return false };
    // A fork of a box inherits the API's label, but not the id.
    pods::is_created_by(pod, API)
        && metadata.labels.contains_key(ID_LABEL)
        && metadata.deletion_timestamp.is_none()
}

pub(super) fn id(pod: &v1::Pod) -> String {
    let digits = pod.metadata.as_ref().and_then(|metadata| metadata.labels.get(ID_LABEL));
    format!("box_{}", digits.map_or("", String::as_str))
}

pub(super) fn request(pod: &v1::Pod) -> CreateRequest {
    let text =
        pod.metadata.as_ref().and_then(|metadata| metadata.annotations.get(REQUEST_ANNOTATION));
    text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

pub(super) fn status(pod: &v1::Pod) -> &'static str {
    match PodPhase::of(pod) {
        PodPhase::Running => "running",
        PodPhase::Pending
            if pod.status.as_ref().is_some_and(|status| status.reason == "Stopped") =>
        {
            "stopped"
        }
        PodPhase::Pending => "creating",
        PodPhase::Succeeded | PodPhase::Failed | PodPhase::Unknown => "error",
    }
}

pub(super) fn created_at(pod: &v1::Pod) -> Option<Timestamp> {
    pod.metadata.as_ref()?.creation_timestamp
}

/// Returns when the box last started, and when it stopped if it has.
pub(super) fn times(pod: &v1::Pod) -> (Option<Timestamp>, Option<Timestamp>) {
    let container = default_status(pod);
    let mut states =
        container.into_iter().flat_map(|found| [&found.state, &found.last_state]).flatten();
    let found = states.find_map(|state| match (&state.running, &state.terminated) {
        (Some(running), _) => Some((running.started_at, None)),
        (None, end) => end.as_ref().map(|end| (end.started_at, end.finished_at)),
    });
    let (started_at, finished_at) = found.unwrap_or_default();
    // A node may report a stop before it reports the container's exit.
    let ready = pod
        .status
        .iter()
        .flat_map(|reported| &reported.conditions)
        .find(|condition| condition.r#type == "Ready");
    let stopped_at = ready
        .filter(|_| status(pod) == "stopped")
        .and_then(|condition| condition.last_transition_time);
    (started_at, stopped_at.or(finished_at))
}

pub(super) fn view(pod: &v1::Pod) -> Value {
    let status = status(pod);
    let (started_at, stopped_at) = times(pod);
    let error = (status == "error").then(|| match Failure::of(pod) {
        Some(failure) => failure.to_string(),
        None => format!(
            "its main process has exited: {}",
            pod.status.as_ref().map_or("", |reported| &reported.message)
        ),
    });
    let time = |at: Option<Timestamp>| at.as_ref().map(rfc3339);
    let mut view = json!(request(pod));
    for (field, value) in [
        ("id", Some(id(pod))),
        ("status", Some(status.to_owned())),
        ("boxlite_id", None),
        ("error_code", error.as_ref().map(|_| "RUNTIME_ERROR".to_owned())),
        ("error_message", error),
        ("created_at", time(created_at(pod))),
        ("started_at", time(started_at)),
        ("stopped_at", time(stopped_at)),
    ] {
        view[field] = json!(value);
    }
    view
}
