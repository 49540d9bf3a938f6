//! Tests of immutable ConfigMaps.

use boss_proto::v1;

use crate::{Limits, Outcome, testing::*, version::ApplyVersion};

fn map(value: &str, immutable: bool) -> v1::ConfigMap {
    let data = [("a".to_owned(), value.to_owned())].into();
    v1::ConfigMap { metadata: meta("default", "m"), data, immutable, ..Default::default() }
}

#[test]
fn only_the_metadata_of_an_immutable_config_map_changes() {
    let mut cluster = Cluster::new();
    cluster.must_write(admin(), create(map("1", false).into()));
    let mut admitted_before = cluster.admit(admin(), update(map("3", false).into()));
    admitted_before.any_revision = true;
    cluster.must_write(admin(), update(map("2", true).into()));
    assert!(matches!(cluster.apply(admitted_before), Outcome::Rejected(_)));

    let binary_data = [("b".to_owned(), "x".into())].into();
    for (changed, field) in [
        (map("3", true), "data"),
        (map("2", false), "immutable"),
        (v1::ConfigMap { binary_data, ..map("2", true) }, "binaryData"),
    ] {
        let outcome = cluster.submit(admin(), update(changed.into()));
        assert!(
            matches!(&outcome, Outcome::Rejected(reason) if reason.to_string().contains(field)),
            "{outcome:?}"
        );
    }
    let mut labelled = map("2", true);
    labelled.metadata.as_mut().unwrap().labels.insert("a".into(), "b".into());
    cluster.must_write(admin(), update(labelled.into()));
}

#[test]
fn before_apply_version_8_no_config_map_is_immutable() {
    let mut cluster = Cluster::with_version(ApplyVersion::WITH_SERVICES, Limits::default());
    cluster.must_write(admin(), create(map("1", true).into()));
    cluster.must_write(admin(), update(map("2", true).into()));
}
