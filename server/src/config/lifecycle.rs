//! Reads the `[lifecycle]` section of server.toml.

use boss_base::config::{Problems, Section};
use boss_server_registry::lifecycle::Settings;

pub(super) fn read(root: &mut Section, problems: &mut Problems) -> Settings {
    let mut section = root.section("lifecycle", problems);
    let mut settings = Settings::default();
    match section.number("total_mib", problems) {
        Some(mib @ 16..=65_536) => settings.total_bytes = mib << 20,
        Some(_) => problems.add(section.path("total_mib"), "must be between 16 and 65536"),
        None => {}
    }
    if section.has("webhook_egress") {
        settings.webhook_egress.clear();
    }
    for text in section.texts("webhook_egress", problems) {
        match text.parse() {
            Ok(entry) => settings.webhook_egress.push(entry),
            Err(error) => problems.add(section.path("webhook_egress"), format!("{text:?} {error}")),
        }
    }
    section.finish(problems);
    settings
}
