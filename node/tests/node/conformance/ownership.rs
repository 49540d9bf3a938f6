//! Providers share one state directory, and each touches only its own sandboxes.

use std::fs;

use boss_node_runtime::{Runtime, SandboxStore, Status};
use boss_sandbox::{Spec, Values, files};
use serde_json::{Map, Value, json};

use super::{Fixture, GRACE, Setup, SpecFn};
use crate::support::{container_node, harness::Harness, process_node};

async fn assert_not_managed(provider: &Harness, spec: &Spec) {
    assert_eq!(provider.list(None).unwrap(), []);
    assert!(provider.prepare(spec).await.is_err());
    assert!(provider.start(&spec.id, &Values::default()).await.is_err());
    assert!(
        provider.stop(&spec.id, GRACE).await.is_err(),
        "the provider cannot prove that the sandbox is stopped"
    );
    assert!(provider.remove(&spec.id).await.is_err());
    assert!(provider.dir(&spec.id).join(files::PLAN).exists());
}

pub(super) async fn a_sandbox_records_its_provider_and_no_other_touches_it(node: &Fixture) {
    let spec = node.spec("owned", "sleep", &["1000"]);
    let running = node.run(&spec).await;
    let plan: Value = files::read(&node.dir(&spec.id), files::PLAN).unwrap().unwrap();
    assert_eq!(plan["provider"], node.description().name());
    for other in
        ["process", "container"].into_iter().filter(|other| *other != node.description().name())
    {
        assert_not_managed(&node.reopen(other), &spec).await;
    }
    assert_eq!(node.status(&spec.id).await.unwrap(), Status::Running(running));
    node.stop(&spec.id, GRACE).await.unwrap();
}

pub(super) async fn a_sandbox_of_an_unknown_provider_is_neither_listed_nor_run_nor_removed(
    node: &Fixture,
) {
    let spec = node.script("unknown", "echo ran");
    node.prepare(&spec).await.unwrap();
    let dir = node.dir(&spec.id);
    let mut plan: Value = files::read(&dir, files::PLAN).unwrap().unwrap();
    plan["provider"] = json!("of-a-later-release");
    fs::write(dir.join(files::PLAN), plan.to_string()).unwrap();
    assert_not_managed(&node.reopen(node.description().name()), &spec).await;
    assert!(!dir.join(files::SOCKET).exists(), "no monitor was started");
}

#[tokio::test]
async fn sandboxes_of_agents_that_recorded_no_provider_are_adopted_with_their_images() {
    let specs: [(_, SpecFn); 2] =
        [("process", process_node::spec), ("container", container_node::spec)];
    for (provider, spec) in specs {
        let node = Setup::new().open(provider, spec, module_path!()).await;
        let spec = node.spec("unrecorded", "sleep", &["1000"]);
        let running = node.run(&spec).await;
        let dir = node.dir(&spec.id);
        let record = node.record(&spec.id);
        let mut plan: Map<String, Value> = files::read(&dir, files::PLAN).unwrap().unwrap();
        plan.retain(|key, _| key != "provider" && key != "image");
        files::write(&dir, files::PLAN, &plan).unwrap();
        fs::remove_file(dir.join("provider")).unwrap();

        let restarted = node.reopen(provider);
        assert_eq!(restarted.list(None).unwrap(), std::slice::from_ref(&spec.id));
        assert_eq!(restarted.record(&spec.id), record);
        assert_eq!(record.image.is_some(), provider == "container");
        assert_eq!(restarted.status(&spec.id).await.unwrap(), Status::Running(running));
        restarted.stop(&spec.id, GRACE).await.unwrap();
    }
}
