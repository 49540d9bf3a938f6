//! Tests of the status writes of the scheduling loop.

use boss_server_fixtures::{pod, spec};

use super::*;

#[test]
fn the_unschedulable_status_is_written_only_once() {
    let record = pod("p", spec("cpu=4"), "", "");
    assert!(needs_status_update(&record, "0/1 nodes fit"));
    let updated = with_unschedulable_status(record.pod().expect("a pod"), "0/1 nodes fit", 5);
    let updated = Record::new(updated.into()).expect("has metadata");
    assert!(!needs_status_update(&updated, "0/1 nodes fit"));
    assert!(needs_status_update(&updated, "0/2 nodes fit"));
}
