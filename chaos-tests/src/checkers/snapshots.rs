//! Checks that an acknowledged snapshot can be restored with its pod's files after its node is
//! lost.

use super::{Verdict, violation};

/// The guarantee that [`check`] verifies.
pub const GUARANTEE: &str = "an acknowledged snapshot survives its node";

/// The record of one requested snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotRecord {
    /// The snapshot's name.
    pub name: String,
    /// The data that the pod had written.
    pub written: String,
    /// Whether the snapshot was reported as ready.
    pub is_acknowledged: bool,
    /// Whether the pod's node was lost afterwards.
    pub is_of_lost_node: bool,
    /// The data that a pod restored from it read, or the reason why the restore failed.
    pub restored: Result<String, String>,
}

/// Checks all snapshots. An unacknowledged one may be lost, but must never have different files.
/// The verdict is unknown unless the lost node had an acknowledged snapshot.
#[must_use]
pub fn check(snapshots: &[SnapshotRecord]) -> Verdict {
    for SnapshotRecord { name, written, is_acknowledged, restored, .. } in snapshots {
        match restored {
            Ok(read) if read != written => {
                return violation(format!("snapshot {name} has {read:?} instead of {written:?}"));
            }
            Err(reason) if *is_acknowledged => {
                return violation(format!(
                    "snapshot {name} was acknowledged, but is lost: {reason}"
                ));
            }
            Ok(_) | Err(_) => {}
        }
    }
    if snapshots.iter().any(|snapshot| snapshot.is_acknowledged && snapshot.is_of_lost_node) {
        Verdict::Valid
    } else {
        Verdict::Unknown("no snapshot of the lost node was acknowledged".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(is_acknowledged: bool, restored: Option<&str>) -> SnapshotRecord {
        let name = "s".to_owned();
        let written = "1".to_owned();
        let restored = restored.map(str::to_owned).ok_or_else(|| "no copy".to_owned());
        SnapshotRecord { name, written, is_acknowledged, is_of_lost_node: true, restored }
    }

    #[test]
    fn only_unacknowledged_snapshots_may_be_lost_and_none_may_differ() {
        assert!(check(&[record(true, Some("1")), record(false, None)]).is_valid());
        for wrong in [record(true, None), record(true, Some("0")), record(false, Some("0"))] {
            assert!(matches!(check(&[wrong]), Verdict::Invalid(_)));
        }
        assert!(matches!(check(&[record(false, Some("1"))]), Verdict::Unknown(_)));
    }
}
