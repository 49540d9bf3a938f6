//! Tests that a list above its length limit is rejected as a whole, before its items are compared
//! with each other.

use super::*;

#[test]
fn the_items_of_a_list_above_its_limit_are_not_examined() {
    let list = |item: &str| vec![item; 200].join(", ");
    for (yaml, field) in [
        (pod(&format!("containers: [{}]", list("{name: a, image: a}"))), "spec.containers"),
        (
            pod(&format!(
                "containers: [{{image: a}}], volumes: [{}]",
                list("{name: a, emptyDir: {}}")
            )),
            "spec.volumes",
        ),
        (
            format!(
                "kind: Service\nmetadata: {{name: a}}\nspec: {{type: NodePort, ports: [{}]}}",
                list("{port: 1}")
            ),
            "spec.ports",
        ),
        (
            format!("kind: ConfigMap\nmetadata: {{name: a, finalizers: [{}]}}", list("a/b")),
            "metadata.finalizers",
        ),
    ] {
        for write in [create_request(&yaml), apply_request(&yaml)] {
            assert_eq!(
                invalid_fields(admit(&registry(CLUSTER), &admin(), write, leader_inputs())),
                [field]
            );
        }
    }
}
