//! `bossctl run --edit`: opens the pod's manifest in the user's editor before the pod is created.

use std::io::Write;

use boss_proto::{manifest, object::Resource, v1};
use bossctl_runtime::{Exit, Failure, manifests};

use crate::commands::edit::open_editor;

/// Returns the pod as edited. An invalid file is kept so that the edits are not lost.
pub(super) fn edit(pod: v1::Pod) -> Result<v1::Pod, Failure> {
    const ACTION: &str = "cannot use --edit";
    let failed = |reason: String| Failure::new(Exit::Failed, ACTION, reason);
    let mut object = pod.into_object();
    object.fill_type_meta();
    let file = tempfile::Builder::new().prefix("bossctl-run-").suffix(".yaml").tempfile();
    let mut file = file.map_err(|error| failed(error.to_string()))?;
    file.write_all(manifest::to_yaml(&object).as_bytes())
        .map_err(|error| failed(error.to_string()))?;
    let path = file.into_temp_path();
    open_editor(&path).map_err(failed)?;
    let text = manifests::read_text(&path).map_err(|error| failed(error.to_string()))?;
    let reason = match manifest::from_yaml(&text).as_deref() {
        Ok([]) => return Err(failed("the file is empty: nothing was created".to_owned())),
        Ok([first, others @ ..]) => match v1::Pod::from_object(first) {
            Some(pod) if others.is_empty() => return Ok(pod.clone()),
            _ => "the file must contain exactly one Pod".to_owned(),
        },
        Err(error) => error.to_string(),
    };
    let saved_path = path.keep().map_err(|error| failed(error.to_string()))?;
    let hint = format!("correct {0}, then: bossctl apply -f {0}", saved_path.display());
    Err(Failure::bad_input(ACTION, reason).with_hint(hint))
}
