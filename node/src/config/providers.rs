//! The section `[providers]`: which providers a node has beside `process` and `container`, and their settings.

use std::path::Path;

use boss_base::config::{Problems, Section};

/// The settings of each optional provider; none for one that is off.
#[derive(Debug, Clone, Default)]
pub struct Providers {
    /// Whether those that need no settings are on without a section.
    pub detect: bool,
}

impl Providers {
    /// Every provider of this build, with default settings: for the manual and the conformance suite.
    #[must_use]
    pub fn all() -> Self {
        Self { detect: true }
    }
}

/// `section` is `[providers]` without `process`. The flag `detect` wins over the file.
pub(super) fn read(
    mut section: Section,
    detect: Option<bool>,
    _folder: &Path,
    problems: &mut Problems,
) -> Providers {
    let from_file = section.flag("detect", problems);
    let detect = detect.or(from_file).unwrap_or(true);
    let providers = Providers { detect };
    section.finish(problems);
    providers
}

/// The section of a provider that is on. A provider that is detected has an empty one.
#[allow(dead_code, reason = "no optional provider is registered")]
fn enabled(
    providers: &mut Section,
    name: &str,
    detect: bool,
    problems: &mut Problems,
) -> Option<Section> {
    (detect || providers.has(name)).then(|| providers.section(name, problems))
}
