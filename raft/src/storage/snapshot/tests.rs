//! Tests that a snapshot file with any byte changed or missing is either rejected or yields the
//! same state.

use boss_proto::ids::ClusterId;
use boss_raft_state::{ApplyVersion, Limits};
use proptest::prelude::*;
use tempfile::TempDir;

use super::{BadSnapshot, read, write};
use crate::{storage::meta::AppliedPosition, testing::*};

struct Fixture {
    directory: TempDir,
    cluster: Cluster,
    bytes: Vec<u8>,
}

fn fixture() -> Fixture {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new();
    cluster.must_write(admin(), create(pod("a")));
    let file = std::fs::File::create(directory.path().join("s")).unwrap();
    write(&file, &ClusterId::from("c1"), &AppliedPosition::default(), &cluster.state).unwrap();
    let bytes = std::fs::read(directory.path().join("s")).unwrap();
    Fixture { directory, cluster, bytes }
}

impl Fixture {
    fn read(&self, bytes: &[u8], cluster_id: &str) -> Result<String, BadSnapshot> {
        let path = self.directory.path().join("changed");
        std::fs::write(&path, bytes).unwrap();
        let (state, _) = read(&path, &ClusterId::from(cluster_id), Limits::default())?;
        Ok(state.hash().to_string())
    }

    fn hash(&self) -> String {
        self.cluster.state.hash().to_string()
    }
}

#[test]
fn an_intact_snapshot_yields_the_same_state() {
    let fixture = fixture();
    assert_eq!(fixture.read(&fixture.bytes, "c1").unwrap(), fixture.hash());
}

#[test]
fn a_snapshot_of_another_cluster_is_refused() {
    let fixture = fixture();
    assert!(matches!(fixture.read(&fixture.bytes, "c2"), Err(BadSnapshot::ForeignCluster { .. })));
}

#[test]
fn a_truncated_or_extended_snapshot_is_rejected() {
    let fixture = fixture();
    for length in 0..fixture.bytes.len() {
        assert!(
            matches!(fixture.read(&fixture.bytes[..length], "c1"), Err(BadSnapshot::Damaged(_))),
            "{length}"
        );
    }
    let longer = [&fixture.bytes[..], b"x"].concat();
    assert!(matches!(fixture.read(&longer, "c1"), Err(BadSnapshot::Damaged(_))));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]
    #[test]
    fn a_changed_byte_is_refused_or_changes_nothing(position in any::<prop::sample::Index>(), flip in 1..=255u8) {
        let written = fixture();
        let mut bytes = written.bytes.clone();
        let position = position.index(bytes.len());
        bytes[position] ^= flip;
        if let Ok(hash) = written.read(&bytes, "c1") {
            prop_assert_eq!(hash, written.hash());
        }
    }
}

/// Such a state may be sent to a server whose build knows no newer format.
#[test]
fn a_state_of_the_first_apply_version_uses_the_old_format_and_is_verified_by_its_hash() {
    use boss_raft_state::rows;

    use crate::storage::meta::Meta;
    let cluster = Cluster::with_version(ApplyVersion::FIRST, Limits::default());
    let mut meta = Meta::new(&ClusterId::from("c1"), &AppliedPosition::default(), &cluster.state);
    assert_eq!(meta.format, 2);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("older");
    let write_and_read = |meta: &Meta| {
        let file = std::fs::File::create(&path).unwrap();
        super::format::write_rows(&file, meta, rows::rows(&cluster.state)).unwrap();
        read(&path, &ClusterId::from("c1"), Limits::default())
    };
    let (state, _) = write_and_read(&meta).unwrap();
    assert_eq!((state.hash(), state.apply_version()), (cluster.state.hash(), ApplyVersion::FIRST));
    meta.corrupt_hash();
    assert!(
        matches!(write_and_read(&meta), Err(BadSnapshot::Damaged(_))),
        "the hash is verified in the old format too"
    );
}

#[test]
fn a_snapshot_uses_the_format_that_every_server_of_its_apply_version_can_read() {
    let dir = tempfile::tempdir().unwrap();
    for (version, format) in [(2, 3), (4, 3), (5, 4)] {
        let mut cluster =
            Cluster::with_version(ApplyVersion::from_number(version), Limits::default());
        cluster.must_write(admin(), create(pod("kept")));
        cluster.must_write(admin(), create(pod("gone")));
        cluster.must_write(admin(), delete(&key("gone")));
        let path = dir.path().join(version.to_string());
        let cluster_id = ClusterId::from("c1");
        write(
            &std::fs::File::create(&path).unwrap(),
            &cluster_id,
            &AppliedPosition::default(),
            &cluster.state,
        )
        .unwrap();
        assert_eq!(super::format::read_meta(&path, &cluster_id).unwrap().format, format);
        let (state, _) = read(&path, &cluster_id, Limits::default()).unwrap();
        assert_eq!(state.hash(), cluster.state.hash());
        assert!(state.history().iter().eq(cluster.state.history().iter()));
    }
}

#[test]
fn a_snapshot_with_a_newer_apply_version_is_rejected_but_not_as_corrupt() {
    let mut fixture = fixture();
    let newer = ApplyVersion::from_number(ApplyVersion::NEWEST.number() + 1);
    fixture.cluster.version = newer;
    fixture.cluster.apply_all(Vec::new());
    let path = fixture.directory.path().join("newer");
    write(
        &std::fs::File::create(&path).unwrap(),
        &ClusterId::from("c1"),
        &AppliedPosition::default(),
        &fixture.cluster.state,
    )
    .unwrap();
    let error = read(&path, &ClusterId::from("c1"), Limits::default()).err().unwrap();
    assert!(matches!(error, BadSnapshot::NewerApplyVersion { found } if found == newer), "{error}");
}

#[test]
fn a_snapshot_with_an_unknown_format_is_rejected() {
    use boss_raft_state::rows;

    use crate::storage::meta::{FORMAT, Meta};
    let fixture = fixture();
    let path = fixture.directory.path().join("other");
    let check = |format: u32| {
        let mut meta =
            Meta::new(&ClusterId::from("c1"), &AppliedPosition::default(), &fixture.cluster.state);
        meta.format = format;
        let file = std::fs::File::create(&path).unwrap();
        super::format::write_rows(&file, &meta, rows::rows(&fixture.cluster.state)).unwrap();
        read(&path, &ClusterId::from("c1"), Limits::default()).err().unwrap()
    };
    assert!(matches!(check(FORMAT + 1), BadSnapshot::NewerFormat { found } if found == FORMAT + 1));
    assert!(matches!(check(0), BadSnapshot::Damaged(_)));
    assert!(matches!(check(1), BadSnapshot::Damaged(_)), "format 1 predates the first release");
}
