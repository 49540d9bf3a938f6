//! Finds what the memory of a pod or a snapshot requires of a node. Pure.

use boss_dockerfile::StoredConfig;
use boss_proto::{
    annotations::PROVIDER,
    hibernation,
    intent::RunState,
    snapshots::requirements,
    v1::{Container, Node, Pod, PodSnapshot},
};
use boss_server_objects::moves::has_inherited_checkpoint;

/// The memory in a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SnapshotMemory {
    /// The provider that has saved it. It is empty until the capture.
    pub(super) provider: String,
    pub(super) requirements: Vec<String>,
    /// The command of the saved container.
    command: Vec<String>,
}

impl SnapshotMemory {
    /// Returns `None` for a snapshot that has only files.
    pub(super) fn of(snapshot: &PodSnapshot) -> Option<Self> {
        let content = snapshot.status.as_ref().and_then(|status| status.content.as_ref());
        let Some(content) = content.filter(|content| !content.files.is_empty()) else {
            return snapshot.spec.as_ref().filter(|spec| spec.memory).map(|_| Self::default());
        };
        let config = serde_json::from_str::<StoredConfig>(&content.config).unwrap_or_default();
        Some(Self {
            provider: content.provider.clone(),
            requirements: requirements::of_snapshot(content),
            command: config.command,
        })
    }

    /// Whether the container may continue the saved processes. One with another command gets only
    /// the files, on any node. Only a node can expand references to variables.
    pub(super) fn may_be_continued_by(&self, container: &Container) -> bool {
        let words: Vec<&String> = container.command.iter().chain(&container.args).collect();
        let is_same = |(word, saved): (&&String, &String)| {
            word.replace("$$", "$") == *saved || word.contains("$(")
        };
        words.is_empty()
            || (words.len() == self.command.len() && words.iter().zip(&self.command).all(is_same))
    }
}

/// Returns the requirements of the checkpoint that the pod has, or would write on `node`, its own.
pub fn of_pod(pod: &Pod, node: Option<&Node>) -> Vec<String> {
    if hibernation::run_state(pod) == Some(RunState::Stopped) {
        return Vec::new();
    }
    if has_inherited_checkpoint(pod) {
        return hibernation::progress(pod).restore_requirements.clone();
    }
    // The node's hardware or software may have changed since it wrote the checkpoint.
    if hibernation::restore_failure(pod).is_some() {
        return Vec::new();
    }
    let name = hibernation::annotation(pod, PROVIDER);
    let capabilities = node.and_then(|node| node.status.as_ref()?.runtime_capabilities.as_ref());
    let providers = capabilities.into_iter().flat_map(|capabilities| &capabilities.providers);
    let own = providers.filter(|provider| Some(provider.name.as_str()) == name);
    own.flat_map(requirements::of_provider).cloned().collect()
}
