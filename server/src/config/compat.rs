//! The `[compat]` section: sandbox settings for the E2B, BoxRun and fast-sandbox APIs.

use boss_base::config::{Problems, Section};
use boss_compat::Settings;

pub(super) fn read(root: &mut Section, problems: &mut Problems) -> Settings {
    let mut section = root.section("compat", problems);
    let mut settings = Settings::default();
    match section.text("class", problems).as_deref().map(Settings::parse_class) {
        Some(Ok(class)) => settings.class = class,
        Some(Err(problem)) => problems.add("compat.class", problem),
        None => {}
    }
    if let Some(image) = section.text("e2b_image", problems) {
        settings.e2b_image = image;
    }
    settings.e2b_image_key = section.text("e2b_image_key", problems);
    match section.text("cpu_request", problems).as_deref().map(Settings::parse_cpu_request) {
        Some(Ok(request)) => settings.cpu_request = request,
        Some(Err(problem)) => problems.add("compat.cpu_request", problem),
        None => {}
    }
    match section.text("memory_request", problems).as_deref().map(Settings::parse_memory_request) {
        Some(Ok(request)) => settings.memory_request = request,
        Some(Err(problem)) => problems.add("compat.memory_request", problem),
        None => {}
    }
    section.finish(problems);
    settings
}
