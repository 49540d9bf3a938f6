//! The section `[providers.remote]`: the remote cluster. Only a node's configuration can name it,
//! never a pod.

use std::path::{Path, PathBuf};

use boss_base::config::{Problems, Section};
use boss_client::Endpoint;
use serde::{Deserialize, Serialize};

/// The cluster that runs this node's pods of class `remote`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remote {
    /// Its API servers, as `host:port`.
    pub servers: Vec<String>,
    /// The file with its CA certificate.
    pub ca: PathBuf,
}

pub(super) fn read(mut section: Section, base_dir: &Path, problems: &mut Problems) -> Remote {
    let servers = section.texts("servers", problems);
    if servers.is_empty() {
        problems.add(section.path("servers"), "must name a server of the other cluster");
    }
    if let Some(error) = servers.iter().find_map(|server| server.parse::<Endpoint>().err()) {
        problems.add(section.path("servers"), error.to_string());
    }
    let ca = base_dir.join(section.required_text("ca", problems).unwrap_or_default());
    section.finish(problems);
    // Shim processes run in a different working directory, so the path must be absolute.
    Remote { servers, ca: std::path::absolute(&ca).unwrap_or(ca) }
}
