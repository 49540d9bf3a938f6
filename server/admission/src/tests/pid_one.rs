//! Tests that containers from Kubernetes manifests run as PID 1, except those stored by an earlier
//! release.

use boss_proto::references;

use super::*;

const POD: &str = "apiVersion: v1\nkind: Pod\nmetadata: {name: web, namespace: default}
spec: {initContainers: [{name: first, image: a}], containers: [{name: web, image: 'a:1'}, {name: own, image: a, init: true}]}";
const DEPLOYMENT: &str =
    "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: web, namespace: default}
spec: {template: {metadata: {labels: {app: web}}, spec: {initContainers: [{name: first, image: a}],
  containers: [{name: web, image: 'a:1'}, {name: own, image: a, init: true}]}}}";

const WITH_INIT: [Option<bool>; 3] = [None, None, Some(true)];
const WITHOUT_INIT: [Option<bool>; 3] = [Some(false), Some(false), Some(true)];

fn parse_manifest(text: &str) -> Object {
    manifest::from_yaml(text).unwrap().remove(0)
}

fn apply_object(object: &Object) -> Write {
    let manifest = manifest::to_value(object).to_string().into();
    Write::Apply(v1::ApplyRequest { manifest, field_manager: "me".into(), ..Default::default() })
}

fn replace_object(object: &Object) -> Write {
    Write::Update(v1::UpdateRequest { object: Some(object.clone()), ..Default::default() })
}

/// Returns the object that admission proposes for a write.
fn admitted_object(stored: Option<&Object>, write: Write) -> Object {
    let stored =
        stored.map(|object| format!("---\n{}", manifest::to_yaml(object))).unwrap_or_default();
    let view =
        registry(&format!("{CLUSTER}{}", stored.replace("apiVersion: boss.dev/v1\nkind", "kind")));
    match admit(&view, &admin(), write, leader_inputs()).unwrap().action {
        Some(
            Proposed::Create(log::Create { object }) | Proposed::Update(log::Update { object }),
        ) => object.unwrap(),
        other => panic!("{other:?}"),
    }
}

/// Returns the object as the previous release stored it.
fn stored_by_previous_release(text: &str) -> Object {
    let mut object = parse_manifest(text);
    defaults::kubernetes::take_mark(&mut object);
    admitted_object(None, apply_object(&object))
}

fn init_flags(object: &Object) -> Vec<Option<bool>> {
    let spec = references::spec_of(object).unwrap();
    spec.init_containers.iter().chain(&spec.containers).map(|container| container.init).collect()
}

#[test]
fn the_containers_of_a_new_kubernetes_manifest_run_as_pid_1() {
    for text in [POD, DEPLOYMENT] {
        let create = v1::CreateRequest { object: Some(parse_manifest(text)), ..Default::default() };
        for write in [apply_object(&parse_manifest(text)), Write::Create(create)] {
            let created = admitted_object(None, write);
            assert_eq!(init_flags(&created), WITHOUT_INIT);
            assert!(created.metadata().unwrap().annotations.is_empty());
        }
    }
    let native = try_create(&admin(), &pod("containers: [{image: a}]")).unwrap();
    assert_eq!(init_flags(&native), [None]);
}

#[test]
fn an_unchanged_manifest_changes_nothing_whichever_release_has_stored_it() {
    for text in [POD, DEPLOYMENT] {
        let new = admitted_object(None, apply_object(&parse_manifest(text)));
        for (stored, expected) in
            [(stored_by_previous_release(text), WITH_INIT), (new, WITHOUT_INIT)]
        {
            let applied = admitted_object(Some(&stored), apply_object(&parse_manifest(text)));
            assert_eq!(
                applied.metadata().unwrap().managed_fields,
                stored.metadata().unwrap().managed_fields
            );
            for rewritten in
                [applied, admitted_object(Some(&stored), replace_object(&parse_manifest(text)))]
            {
                assert_eq!(init_flags(&rewritten), expected);
                assert_eq!(references::spec_of(&rewritten), references::spec_of(&stored));
            }
        }
    }
}

#[test]
fn a_template_for_another_runtime_keeps_its_init_when_it_is_applied_again() {
    let text = DEPLOYMENT.replace("initContainers", "runtimeClassName: gvisor, initContainers");
    let stored = admitted_object(None, apply_object(&parse_manifest(&text)));
    assert_eq!(init_flags(&stored), WITH_INIT);
    let applied = admitted_object(Some(&stored), apply_object(&parse_manifest(&text)));
    assert_eq!(applied.template(), stored.template());
}

#[test]
fn a_stored_template_gets_the_default_only_with_a_rollout() {
    let stored = stored_by_previous_release(DEPLOYMENT);
    let applied = |text: String| {
        init_flags(&admitted_object(Some(&stored), apply_object(&parse_manifest(&text))))
    };
    assert_eq!(applied(DEPLOYMENT.replace("{template:", "{replicas: 3, template:")), WITH_INIT);
    assert_eq!(applied(DEPLOYMENT.replace("a:1", "a:2")), WITHOUT_INIT);
}

#[test]
fn service_links_are_on_by_default_for_the_same_manifests() {
    let links = |object: &Object| references::spec_of(object).unwrap().enable_service_links;
    for text in [POD, DEPLOYMENT] {
        let without_links =
            text.replace("initContainers", "enableServiceLinks: false, initContainers");
        assert_eq!(links(&admitted_object(None, apply_object(&parse_manifest(text)))), Some(true));
        assert_eq!(
            links(&admitted_object(None, apply_object(&parse_manifest(&without_links)))),
            Some(false)
        );
        assert_eq!(
            links(&admitted_object(
                Some(&stored_by_previous_release(text)),
                apply_object(&parse_manifest(text))
            )),
            None
        );
    }
}
