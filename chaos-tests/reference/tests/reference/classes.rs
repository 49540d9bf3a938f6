//! Generates the table of classes and features in docs/reference/providers.md from the providers'
//! declarations.

use boss_node_runtime::registry;
use boss_proto::{
    features::{Feature, NOT_YET},
    v1::Provider,
};

pub(super) fn table() -> String {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime can be built");
    let declared = registry::declarations().into_iter().map(|provider| Provider {
        name: provider.name().to_owned(),
        classes: vec![provider.class().to_string()],
        ..runtime.block_on(provider.capabilities())
    });
    let providers: Vec<Provider> = declared.collect();
    let row = |title: &str, cell: &dyn Fn(&Provider) -> String| {
        let cells: Vec<String> = providers.iter().map(cell).collect();
        format!("| {title} | {} |\n", cells.join(" | "))
    };
    let mut text = row("provider", &|provider| format!("`{}`", provider.name));
    text += &format!("|{}\n", "---|".repeat(providers.len() + 1));
    text += &row("class", &|provider| provider.classes.join(", "));
    text += &row("isolation", &|provider| provider.isolation_levels.join(", "));
    text += &row("artifacts", &|provider| provider.artifact_types.join(", "));
    text += &row("network modes", &|provider| provider.network_modes.join(", "));
    for feature in Feature::ALL.iter().filter(|feature| !NOT_YET.contains(feature)) {
        // Skip features that the servers or the engine implement for every provider.
        if providers.iter().any(|provider| support(feature, provider) != "no") {
            text +=
                &row(&format!("`{feature}`"), &|provider| support(feature, provider).to_owned());
        }
    }
    text
}

/// Returns a cell. Declarations omit hibernation, which nodes probe for, and temporary guests.
fn support(feature: &Feature, provider: &Provider) -> &'static str {
    match (feature, provider.name.as_str()) {
        (Feature::Hibernate, "container") => "with CRIU",
        (Feature::Hibernate, "microvm" | "vm") | (Feature::StoppedFiles, "microvm") => "yes",
        _ if feature.is_offered_by(provider) => "yes",
        _ => "no",
    }
}
