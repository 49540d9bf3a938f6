//! The sections `[providers.docker]`, `[providers.runsc]` and `[providers.oci.NAME]`.

use std::path::{Path, PathBuf};

use boss_base::config::{Problems, Section};
use boss_proto::intent::{Isolation, SandboxClass};
use serde::{Deserialize, Serialize};

const DOCKER_SOCKET: &str = "/var/run/docker.sock";

/// The settings of the Docker or podman provider.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Docker {
    /// The socket of the Engine API.
    pub socket: PathBuf,
}

impl Default for Docker {
    fn default() -> Self {
        Self { socket: DOCKER_SOCKET.into() }
    }
}

/// A runtime with the command line of runc.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OciRuntime {
    /// The name of its provider, which is the handler of a RuntimeClass.
    pub name: String,
    /// A path, or a name in the agent's `PATH`.
    pub program: PathBuf,
    /// Flags that come before each of its commands.
    pub args: Vec<String>,
    /// Whether the runtime is gVisor's `runsc`.
    pub(crate) is_gvisor: bool,
}

impl OciRuntime {
    /// The default settings for the runtime of this name in the `PATH`.
    #[must_use]
    pub fn with_defaults(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            program: name.into(),
            args: Vec::new(),
            is_gvisor: name == "runsc",
        }
    }

    /// The isolation level of the runtime's sandboxes.
    #[must_use]
    pub(crate) fn isolation(&self) -> Isolation {
        if self.is_gvisor { Isolation::RuntimeSandboxed } else { Isolation::Namespaced }
    }
}

pub(super) fn read_docker(
    mut section: Section,
    base_dir: &Path,
    problems: &mut Problems,
) -> Docker {
    let socket = section.text("socket", problems).and_then(|text| {
        let path = text.strip_prefix("unix://").unwrap_or(&text);
        if path.contains("://") {
            let problem = format!("must be a local Unix socket, but is {text:?}");
            return problems.none(section.path("socket"), problem);
        }
        std::path::absolute(base_dir.join(path)).ok()
    });
    section.finish(problems);
    socket.map_or_else(Docker::default, |socket| Docker { socket })
}

/// Reads `runsc`, if it has a section, and the runtimes in `[providers.oci]`.
pub(super) fn read_runtimes(
    runsc: Option<Section>,
    providers: &mut Section,
    base_dir: &Path,
    problems: &mut Problems,
) -> Vec<OciRuntime> {
    let mut runtimes =
        Vec::from_iter(runsc.map(|section| read_runtime("runsc", section, base_dir, problems)));
    let mut oci = providers.section("oci", problems);
    for name in oci.keys() {
        let is_label = name.len() <= 63
            && name.starts_with(|first: char| first.is_ascii_lowercase())
            && name
                .bytes()
                .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
        if !is_label {
            problems.add(
                oci.path(&name),
                "is not a valid provider name: use lowercase letters, digits and -",
            );
        } else if name.parse::<SandboxClass>().is_ok() || ["docker", "runsc"].contains(&&*name) {
            problems.add(
                oci.path(&name),
                "is the name of a class or of another provider: choose another",
            );
        }
        runtimes.push(read_runtime(&name, oci.section(&name, problems), base_dir, problems));
    }
    runtimes
}

fn read_runtime(
    name: &str,
    mut section: Section,
    base_dir: &Path,
    problems: &mut Problems,
) -> OciRuntime {
    let default = OciRuntime::with_defaults(name);
    let program = section.text("program", problems).map(|text| {
        if text.contains('/') {
            std::path::absolute(base_dir.join(&text)).unwrap_or_else(|_| text.into())
        } else {
            text.into()
        }
    });
    let program = program.unwrap_or(default.program);
    let runtime = OciRuntime {
        name: default.name,
        is_gvisor: default.is_gvisor || program.ends_with("runsc"),
        program,
        args: section.texts("args", problems),
    };
    section.finish(problems);
    runtime
}
