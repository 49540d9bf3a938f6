//! Raises the apply version once every member supports the new one. The leader polls all members,
//! and then a single entry switches the version on every server.

use std::time::Duration;

use boss_raft_state::ApplyVersion;
use futures_util::future::join_all;

use super::{DESCRIBE_TIMEOUT, Handle};
use crate::types::Member;

/// The initial polling interval. It is short because the members of a new cluster start at almost
/// the same time.
const INTERVAL_MIN: Duration = Duration::from_millis(50);
/// The interval doubles up to this limit while a member holds the version back.
const INTERVAL_MAX: Duration = Duration::from_secs(2);

/// The newest version that all members support, or `None` if any has not responded.
fn common_version(
    reported: impl IntoIterator<Item = Option<ApplyVersion>>,
) -> Option<ApplyVersion> {
    reported.into_iter().reduce(|left, right| Some(left?.min(right?))).flatten()
}

impl Handle {
    /// The newest apply version that this server accepts.
    #[must_use]
    pub fn apply_version_max(&self) -> ApplyVersion {
        self.0.apply_version_max
    }

    /// Raises the version as soon as possible whenever this server is the leader.
    pub(super) async fn run_version_upgrades(self) {
        let mut leadership = self.leadership();
        let mut interval = INTERVAL_MIN;
        loop {
            let ready = leadership.borrow_and_update().ready;
            if ready {
                self.raise_apply_version().await;
            }
            interval = tokio::select! {
                changed = leadership.changed() => if changed.is_ok() { INTERVAL_MIN } else { return },
                () = tokio::time::sleep(interval) => INTERVAL_MAX.min(2 * interval),
            };
        }
    }

    /// Raises the version now, if this server is the leader and every member supports a newer one.
    pub async fn raise_apply_version(&self) {
        let current = self.view().apply_version();
        // Skip the polling if this server itself supports nothing newer.
        if self.apply_version_max() <= current {
            return;
        }
        let members = self.members();
        let reported = join_all(members.iter().map(|member| self.version_of(member))).await;
        let Some(next) = common_version(reported).filter(|next| *next > current) else { return };
        // A member that joined in the meantime was not polled.
        if self.members() != members {
            return;
        }
        match self.0.proposals.propose(next, Vec::new()).await {
            Ok(_) => {
                tracing::info!(from = %current, to = %next, "raised the apply version, which every member now supports")
            }
            Err(error) => tracing::debug!(%error, "failed to raise the apply version; will retry"),
        }
    }

    /// The newest version that the member accepts, or `None` if it does not respond.
    async fn version_of(&self, member: &Member) -> Option<ApplyVersion> {
        if member.id == self.server_id() {
            return Some(self.apply_version_max());
        }
        let response = self.0.peers.describe(member, DESCRIBE_TIMEOUT).await.ok()?;
        Some(ApplyVersion::from_number(response.apply_version_max))
    }

    /// The reason a server cannot join, if it reports a version that is too old. A server that is
    /// not running yet passes this check, and is later denied the entries that it cannot apply.
    pub(super) async fn check_joining_version(&self, joining: &Member) -> Option<String> {
        let current = self.view().apply_version();
        let supported = self.version_of(joining).await?;
        let id = joining.id;
        (supported < current).then(|| {
            format!(
                "server {id} supports apply versions up to {supported}, but the cluster is at {current}: upgrade that server"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(reported: &[u32], expected: Option<u32>) {
        let reported =
            reported.iter().map(|number| (*number > 0).then(|| ApplyVersion::from_number(*number)));
        assert_eq!(common_version(reported).map(ApplyVersion::number), expected);
    }

    #[test]
    fn the_common_version_is_the_lowest_reported() {
        check(&[3, 2, 3], Some(2));
        check(&[1], Some(1));
    }

    #[test]
    fn there_is_no_common_version_until_every_member_has_responded() {
        check(&[3, 0, 3], None);
        check(&[0, 3], None);
        check(&[], None);
    }
}
