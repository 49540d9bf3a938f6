//! The section `[providers]`: which providers a node has beside `process` and `container`, and their settings.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use boss_base::config::{Problems, Section};

use super::external::{self, Docker, OciRuntime};

/// The settings of each optional provider; `None` for one that is disabled.
#[derive(Debug, Clone, Default)]
pub struct Providers {
    /// Whether providers that need no settings are enabled without a section.
    pub detect: bool,
    /// The CRIU program of the provider `container`, if the agent is not to search for one.
    pub criu: Option<PathBuf>,
    /// The cluster that runs pods of class `remote`.
    pub remote: Option<super::Remote>,
    /// The provider `microvm`.
    pub microvm: Option<super::Vm>,
    /// The provider `vm`.
    pub vm: Option<super::Vm>,
    /// The provider `wasm`.
    pub wasm: Option<super::Wasm>,
    /// Docker or podman.
    pub docker: Option<Docker>,
    /// gVisor and other OCI runtimes.
    pub oci: Vec<OciRuntime>,
    /// The maximum number of concurrent starts by provider name; 0 means no limit.
    pub concurrent_starts_max: BTreeMap<String, u16>,
}

impl Providers {
    /// Every provider of this build, with default settings: for the manual and the conformance suite.
    #[must_use]
    pub(crate) fn all() -> Self {
        Self {
            remote: Some(super::Remote::default()),
            detect: true,
            criu: None,
            wasm: Some(super::Wasm::default()),
            microvm: Some(super::Vm::default()),
            vm: Some(super::Vm::default()),
            docker: Some(Docker::default()),
            oci: ["runsc", "runc"].map(OciRuntime::with_defaults).into(),
            concurrent_starts_max: BTreeMap::new(),
        }
    }
}

/// Reads the optional providers. `section` is `[providers]` without `process`. The flag `detect`
/// overrides the file.
pub fn read_providers(
    mut section: Section,
    detect: Option<bool>,
    base_dir: &Path,
    problems: &mut Problems,
) -> Providers {
    let from_file = section.flag("detect", problems);
    let detect = detect.or(from_file).unwrap_or(true);
    let docker = section_if_enabled(&mut section, "docker", false, problems);
    let docker = docker.map(|settings| external::read_docker(settings, base_dir, problems));
    let runsc = section_if_enabled(&mut section, "runsc", detect, problems);
    let oci = external::read_runtimes(runsc, &mut section, base_dir, problems);
    let [microvm, vm] = ["microvm", "vm"].map(|name| {
        section_if_enabled(&mut section, name, detect, problems)
            .map(|settings| super::vm::read(settings, base_dir, problems))
    });
    let start_limits = section.section("concurrent_starts_max", problems);
    let mut container = section.section("container", problems);
    let criu = container.text("criu", problems);
    container.finish(problems);
    let providers = Providers {
        criu: criu.and_then(|path| std::path::absolute(base_dir.join(path)).ok()),
        concurrent_starts_max: super::start_limits::read(start_limits, &oci, problems),
        microvm,
        vm,
        remote: section_if_enabled(&mut section, "remote", false, problems)
            .map(|settings| super::remote::read(settings, base_dir, problems)),
        wasm: section_if_enabled(&mut section, "wasm", detect, problems)
            .map(|settings| super::wasm::read(settings, base_dir, problems)),
        detect,
        docker,
        oci,
    };
    section.finish(problems);
    providers
}

/// Returns the section of an enabled provider. A detected provider gets an empty one.
fn section_if_enabled(
    providers: &mut Section,
    name: &str,
    detect: bool,
    problems: &mut Problems,
) -> Option<Section> {
    (detect || providers.has(name)).then(|| providers.section(name, problems))
}
