//! Tests of the limit on input, and of the choice of a container.

use boss_proto::limits::EXEC_MESSAGE_BYTES_MAX;

use super::*;

#[test]
fn input_above_the_size_limit_is_not_relayed() {
    let input =
        |bytes: usize| ExecRequest { body: Some(exec_request::Body::Input(vec![0; bytes].into())) };
    assert!(is_input(&input(EXEC_MESSAGE_BYTES_MAX)));
    assert!(!is_input(&input(EXEC_MESSAGE_BYTES_MAX + 1)));
}

#[test]
fn the_default_container_is_the_annotated_one_or_the_first() {
    let container_named =
        |name: &str| v1::Container { name: name.to_owned(), ..v1::Container::default() };
    let spec = v1::PodSpec {
        containers: vec![container_named("web"), container_named("proxy")],
        init_containers: vec![container_named("setup")],
        ..v1::PodSpec::default()
    };
    let mut pod = v1::Pod { spec: Some(spec), ..v1::Pod::default() };
    assert_eq!(choose_container(&pod, ""), Ok("web"));
    assert_eq!(choose_container(&pod, "setup"), Ok("setup"));
    let message = choose_container(&pod, "db").unwrap_err().to_string();
    assert!(message.ends_with("it has: web, proxy, setup"), "{message}");
    let annotations = &mut pod.metadata.get_or_insert_default().annotations;
    annotations.insert(annotations::DEFAULT_CONTAINER.to_owned(), "proxy".to_owned());
    assert_eq!(choose_container(&pod, ""), Ok("proxy"));
}
