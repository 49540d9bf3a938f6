//! Checks that declared features are covered by the suite and that undeclared ones are rejected.

use boss_node_runtime::{
    Runtime,
    guest::{Open, Outcome, Spec, TerminalSize},
    registry,
};
use boss_proto::{
    features::Feature,
    intent::{Isolation, SandboxClass},
};
use tokio::sync::mpsc;

use super::{
    Fixture, GRACE,
    caller::{Caller, shell},
};

/// The groups of cases that the provider's declarations require.
async fn required_groups(name: &str) -> Vec<&'static str> {
    let provider =
        registry::declarations().into_iter().find(|provider| provider.name() == name).unwrap();
    let declared = provider.capabilities().await;
    // The cases are shell scripts. Only the lifecycle cases can be translated by a fixture that has
    // no shell.
    let has_shell = provider.class() != SandboxClass::Wasm;
    let offers = |feature: Feature| has_shell && feature.is_offered_by(&declared);
    let offers_with_exec = |feature: Feature| offers(feature) && offers(Feature::Exec);
    // The task limit is a setting of the node that runs the sandbox, so a remote provider ignores
    // it. With a user-space kernel it limits that kernel's threads instead.
    let counts_tasks = provider.class() != SandboxClass::Remote
        && declared.isolation_levels != [Isolation::RuntimeSandboxed.as_str()];
    let groups = [
        ("lifecycle", true),
        ("ownership", true),
        ("output", has_shell),
        ("exits", has_shell),
        ("limits", has_shell && counts_tasks),
        ("pod_limits", has_shell && !counts_tasks),
        ("adoption", has_shell),
        ("stop", offers(Feature::Stop)),
        ("exec", offers(Feature::Exec)),
        ("init", offers(Feature::Exec) && provider.class() != SandboxClass::Process),
        ("attach", offers(Feature::Attach)),
        ("terminals", offers_with_exec(Feature::Terminal)),
        ("sessions", offers_with_exec(Feature::Sessions)),
        ("files", offers_with_exec(Feature::Files)),
        ("stopped_files", offers_with_exec(Feature::StoppedFiles)),
        ("ports", offers_with_exec(Feature::PortForward)),
        ("usage", offers_with_exec(Feature::Usage)),
        ("host_processes", registry::is_built_in(name)),
    ];
    groups.into_iter().filter(|(_, is_required)| *is_required).map(|(group, _)| group).collect()
}

pub(super) async fn assert_covered(provider: &str, groups: &[&str]) {
    let mut missing = required_groups(provider).await;
    missing.retain(|group| !groups.contains(group));
    assert!(missing.is_empty(), "the declarations of {provider} require the groups {missing:?}");
}

pub(super) async fn an_operation_that_is_declared_unsupported_is_refused(node: &Fixture) {
    let declared = node.probe().await;
    let spec = node.spec("unsupported", "sleep", &["1000"]);
    node.run(&spec).await;
    let guest = node.guest(&spec.id);
    let lacks = |feature: Feature| !feature.is_offered_by(&declared);
    let with_terminal = Spec { terminal: Some(TerminalSize::default().into()), ..shell("true") };
    for (feature, command) in [(Feature::Exec, shell("true")), (Feature::Terminal, with_terminal)] {
        if lacks(feature) {
            let (_, io) = Caller::new();
            let outcome = guest.open(Open::exec(command), io).await;
            assert!(matches!(outcome, Err(_) | Ok(Outcome::NotStarted(..))), "{outcome:?}");
        }
    }
    let can_pack = async || guest.pack("/dev/null", mpsc::channel(16).0).await.is_ok();
    assert!(!lacks(Feature::Files) || !can_pack().await);
    assert_eq!(guest.usage().await.is_err(), lacks(Feature::Usage));
    node.stop(&spec.id, GRACE).await.unwrap();
    assert!(!lacks(Feature::StoppedFiles) || !can_pack().await);
}
