//! The section `[providers.wasm]`.

use std::path::{Path, PathBuf};

use boss_base::config::{Problems, Section};

/// The settings of the provider `wasm`.
#[derive(Debug, Clone, Default)]
pub struct Wasm {
    /// The path of `boss-wasm`, unless it is beside `boss-node`.
    pub program: Option<PathBuf>,
}

pub(super) fn read(mut section: Section, base_dir: &Path, problems: &mut Problems) -> Wasm {
    let program = section.text("program", problems);
    section.finish(problems);
    Wasm { program: program.and_then(|path| std::path::absolute(base_dir.join(path)).ok()) }
}
