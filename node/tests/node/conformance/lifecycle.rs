//! Sandbox states and the calls that move between them.

use std::time::Duration;

use boss_node_runtime::{Error, Runtime, Status, registry};
use boss_proto::intent::Reason;
use boss_sandbox::{SandboxId, Values, files::ExitKind};

use super::{Fixture, GRACE};

pub(super) async fn a_healthy_provider_reports_its_capabilities(node: &Fixture<impl Runtime>) {
    let provider = node.probe().await;
    assert!(provider.healthy, "{provider:?}");
    assert_eq!(provider.name, node.description().name());
    assert_eq!(
        [&provider.classes[..], &provider.handler_classes].concat(),
        [node.description().class().as_str()]
    );
    assert!(!provider.artifact_types.is_empty() && !provider.isolation_levels.is_empty());
    assert!(node.list(None).unwrap().is_empty(), "the probe leaves nothing behind");
}

pub(super) async fn a_sandbox_is_prepared_started_stopped_and_removed(
    node: &Fixture<impl Runtime>,
) {
    let spec = node.spec("life", "sleep", &["1000"]);
    assert_eq!(node.status(&spec.id).await.unwrap(), Status::Absent);
    node.prepare(&spec).await.unwrap();
    assert_eq!(node.status(&spec.id).await.unwrap(), Status::Prepared);
    let running = node.start(&spec.id, &Values::default()).await.unwrap();
    assert_eq!(node.status(&spec.id).await.unwrap(), Status::Running(running));
    node.stop(&spec.id, GRACE).await.unwrap();
    let Status::Ended(exit) = node.status(&spec.id).await.unwrap() else {
        panic!("the sandbox must have exited")
    };
    assert_eq!(exit.kind, ExitKind::Signal { number: 15, out_of_memory: false });
    node.remove(&spec.id).await.unwrap();
    assert_eq!(node.status(&spec.id).await.unwrap(), Status::Absent);
    assert!(node.list(None).unwrap().is_empty());
}

pub(super) async fn the_exit_code_is_kept(node: &Fixture<impl Runtime>) {
    let spec = node.script("code", "exit 3");
    node.run(&spec).await;
    let exit = node.wait(&spec.id).await.unwrap();
    assert_eq!(exit.kind, ExitKind::Code(3));
    assert!(exit.started_at_us > 0 && exit.finished_at_us >= exit.started_at_us);
    assert_eq!(node.status(&spec.id).await.unwrap(), Status::Ended(exit));
}

pub(super) async fn every_call_may_be_repeated(node: &Fixture<impl Runtime>) {
    let spec = node.spec("twice", "sleep", &["1000"]);
    node.prepare(&spec).await.unwrap();
    node.prepare(&spec).await.unwrap();
    let first = node.start(&spec.id, &Values::default()).await.unwrap();
    assert_eq!(node.start(&spec.id, &Values::default()).await.unwrap(), first);
    node.stop(&spec.id, GRACE).await.unwrap();
    node.stop(&spec.id, GRACE).await.unwrap();
    assert!(
        node.start(&spec.id, &Values::default()).await.is_err(),
        "an exited sandbox must not start again"
    );
    node.remove(&spec.id).await.unwrap();
    node.remove(&spec.id).await.unwrap();
}

pub(super) async fn a_program_that_ignores_the_signal_is_killed_after_the_grace_period(
    node: &Fixture<impl Runtime>,
) {
    let spec = node.script("stubborn", "trap '' TERM; while :; do sleep 0.01; done");
    node.run(&spec).await;
    node.stop(&spec.id, Duration::from_millis(300)).await.unwrap();
    let Status::Ended(exit) = node.status(&spec.id).await.unwrap() else {
        panic!("the sandbox must have exited")
    };
    assert!(matches!(exit.kind, ExitKind::Signal { number: 9 | 15, .. }), "{exit:?}");
}

pub(super) async fn a_failed_start_reports_why_and_leaves_nothing_running(
    node: &Fixture<impl Runtime>,
) {
    let spec = node.spec("missing", "/no/such/program", &[]);
    node.prepare(&spec).await.unwrap();
    let mut started = node.start(&spec.id, &Values::default()).await;
    // A shim that is slow to start counts as running until it reports the failure.
    if started.is_ok() && !registry::is_built_in(node.description().name()) {
        node.wait(&spec.id).await.unwrap();
        started = node.start(&spec.id, &Values::default()).await;
    }
    let error = started.unwrap_err();
    let Error::Sandbox { reason, message } = &error else { panic!("{error}") };
    assert_eq!(*reason, Reason::StartFailed);
    assert!(message.contains("/no/such/program"), "{message}");
    let Status::Ended(exit) = node.status(&spec.id).await.unwrap() else {
        panic!("the sandbox must have exited")
    };
    assert!(matches!(exit.kind, ExitKind::NotStarted { .. }));
    assert_eq!(
        node.start(&spec.id, &Values::default()).await.unwrap_err(),
        error,
        "a repeated start must return the same error"
    );
}

pub(super) async fn wait_returns_when_the_sandbox_is_stopped(node: &Fixture<impl Runtime>) {
    let spec = node.spec("wait", "sleep", &["1000"]);
    node.run(&spec).await;
    let (exit, stopped) = tokio::join!(node.wait(&spec.id), node.stop(&spec.id, GRACE));
    stopped.unwrap();
    assert!(matches!(exit.unwrap().kind, ExitKind::Signal { .. }));
}

pub(super) async fn calls_for_a_missing_sandbox_are_harmless(node: &Fixture<impl Runtime>) {
    let id = SandboxId { uid: "none".to_owned(), attempt: 1 };
    node.stop(&id, GRACE).await.unwrap();
    node.remove(&id).await.unwrap();
    assert!(node.start(&id, &Values::default()).await.is_err());
    assert!(node.wait(&id).await.is_err());
    assert_eq!(node.record(&id).spec, None);
}

pub(super) async fn a_running_sandbox_is_not_removed(node: &Fixture<impl Runtime>) {
    let spec = node.spec("keep", "sleep", &["1000"]);
    node.run(&spec).await;
    assert!(node.remove(&spec.id).await.is_err());
    assert!(matches!(node.status(&spec.id).await.unwrap(), Status::Running(_)));
    node.stop(&spec.id, GRACE).await.unwrap();
}

pub(super) async fn sandboxes_are_listed_with_their_specs(node: &Fixture<impl Runtime>) {
    let mut second = node.script("b", "exit 3");
    second.id.attempt = 2;
    let specs = [node.script("a", "exit 3"), node.script("b", "exit 3"), second];
    for spec in &specs {
        node.prepare(spec).await.unwrap();
    }
    let ids: Vec<SandboxId> = specs.iter().map(|spec| spec.id.clone()).collect();
    assert_eq!(node.list(None).unwrap(), ids);
    assert_eq!(node.list(Some(&ids[1].pod_uid())).unwrap(), ids[1..]);
    for spec in &specs {
        let recorded = node.record(&spec.id).spec.unwrap();
        assert_eq!((&recorded.program, &recorded.args), (&spec.program, &spec.args));
    }
}
