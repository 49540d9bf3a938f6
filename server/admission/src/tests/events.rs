//! Tests of the restrictions on the source and subject of events.

use super::*;

const STORED_EVENTS: &str = r#"
---
kind: Event
metadata: {name: said, namespace: default}
involvedObject: {kind: Pod, namespace: default, name: mine}
type: Normal
reason: Bound
source: scheduler
count: 1
---
kind: Event
metadata: {name: told, namespace: default}
involvedObject: {kind: Pod, namespace: default, name: mine}
type: Normal
reason: Told
source: backup
count: 1
"#;

fn event(name: &str, involved: &str, source: &str) -> String {
    format!(
        "kind: Event\nmetadata: {{name: {name}, labels: {{seen: 'yes'}}}}\ninvolvedObject: {{{involved}}}\n\
         type: Normal\nreason: Bound\nsource: {source}"
    )
}

const POD: &str = "kind: Pod, namespace: default, name: mine";

#[test]
fn a_user_cannot_use_a_reserved_source_or_refer_to_another_namespace() {
    for source in ["scheduler", "garbage-collector", "agent/n1", "agent"] {
        check_invalid(&event("e", POD, source), "source");
    }
    check_invalid(
        &event("e", "kind: Pod, namespace: other, name: p", "me"),
        "involvedObject.namespace",
    );
    try_create(&admin(), &event("n1.186a", "kind: Node, name: n1", "me")).unwrap();
    try_create(&admin(), &event("e", POD, "me")).unwrap();
    let created = try_create(&admin(), &event("e", "kind: Pod, name: mine", "agents")).unwrap();
    let Some(v1::object::Body::Event(event)) = created.body else { panic!("expected an event") };
    assert_eq!(
        event.involved_object.unwrap().namespace,
        "default",
        "defaults to the event's namespace"
    );
}

#[test]
fn a_user_cannot_change_an_event_of_a_boss_component() {
    let view = registry(&format!("{}{STORED_EVENTS}", CLUSTER.trim_end()));
    let update = |yaml: &str| {
        let request = v1::UpdateRequest { object: Some(object(yaml)), ..Default::default() };
        admit(&view, &admin(), Write::Update(request), leader_inputs())
    };
    update(&event("said", POD, "scheduler")).expect("only a label is new");
    for source in ["scheduler", "me"] {
        let changed = event("said", POD, source).replace("reason: Bound", "reason: Broken");
        let refused = update(&changed).unwrap_err().to_string();
        assert!(refused.contains("source: is reserved for a Boss component"), "{refused}");
    }
    update(&event("told", POD, "backup")).expect("the source is not reserved");
    assert!(
        update(&event("told", POD, "scheduler")).is_err(),
        "the source cannot become a reserved one"
    );
}

#[test]
fn in_a_flood_of_events_agents_add_only_warnings() {
    use crate::node_restriction::{self, ROUTINE_EVENTS_MAX};

    let event_of_type = |kind: &str| {
        let text = event("e, namespace: default", POD, "agent/n1");
        object(&text.replace("Normal", kind))
    };
    let normal = event_of_type("Normal");
    let flood = (0..ROUTINE_EVENTS_MAX).map(|number| {
        let mut event = normal.clone();
        event.metadata_mut().unwrap().name = format!("e{number}");
        event
    });
    let namespace = object("kind: Namespace\nmetadata: {name: default}");
    let flooded = [namespace].into_iter().chain(flood).collect();
    let flooded = boss_server_fixtures::registry_of(flooded);
    let create = |view: &View, event: &Object| {
        node_restriction::check_create(&agent(), view, &event.key().unwrap(), event)
    };
    create(&registry(CLUSTER), &normal).unwrap();
    assert!(matches!(create(&flooded, &normal), Err(Refusal::TooManyEvents { .. })));
    create(&flooded, &event_of_type("Warning")).unwrap();
}
