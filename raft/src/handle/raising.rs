//! Raises the apply version once every member has said that it can follow: the leader asks them all, and one entry changes
//! the rules everywhere. Knows no rule.

use std::time::Duration;

use futures_util::future::join_all;

use super::{DESCRIBE_TIMEOUT, Handle};
use crate::{state::ApplyVersion, types::Member};

/// The first interval between two questions to the members: those of a new cluster start within moments of each other.
const INTERVAL_MIN: Duration = Duration::from_millis(50);
/// It doubles up to this while one of them holds the version back.
const INTERVAL_MAX: Duration = Duration::from_secs(2);

/// The newest version that all of them agree to; `None` while anybody has not said.
fn agreed(said: impl IntoIterator<Item = Option<ApplyVersion>>) -> Option<ApplyVersion> {
    said.into_iter().reduce(|one, other| Some(one?.min(other?))).flatten()
}

impl Handle {
    /// The newest apply version that this server agrees to.
    #[must_use]
    pub fn apply_version_max(&self) -> ApplyVersion {
        self.0.apply_version_max
    }

    /// Raises the version as leader, as soon as it can be.
    pub(super) async fn keep_raising(self) {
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

    /// Raises the version now, if this server leads and every member can follow.
    pub async fn raise_apply_version(&self) {
        let now = self.view().apply_version();
        // Without its own consent there is nothing to ask for.
        if self.apply_version_max() <= now {
            return;
        }
        let members = self.members();
        let said = join_all(members.iter().map(|member| self.version_of(member))).await;
        let Some(next) = agreed(said).filter(|next| *next > now) else { return };
        // Who has come meanwhile was not asked.
        if self.members() != members {
            return;
        }
        match self.0.proposals.propose(next, Vec::new()).await {
            Ok(_) => {
                tracing::info!(from = %now, to = %next, "every member can follow: the apply version is raised")
            }
            Err(error) => tracing::debug!(%error, "the apply version is not raised yet"),
        }
    }

    /// What the member agrees to; `None` when it does not answer.
    async fn version_of(&self, member: &Member) -> Option<ApplyVersion> {
        if member.id == self.server_id() {
            return Some(self.apply_version_max());
        }
        let answer = self.0.peers.describe(member, DESCRIBE_TIMEOUT).await.ok()?;
        Some(ApplyVersion::from_number(answer.apply_version_max))
    }

    /// Why this server cannot become a member, if it says that it is too old. One that does not run yet says nothing, and is
    /// refused what it cannot apply.
    pub(super) async fn why_too_old(&self, joining: &Member) -> Option<String> {
        let now = self.view().apply_version();
        let known = self.version_of(joining).await?;
        let id = joining.id;
        (known < now).then(|| {
            format!(
                "server {id} can apply up to version {known}, and the cluster is at {now}: start a newer build there"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(said: &[u32], expected: Option<u32>) {
        let said =
            said.iter().map(|number| (*number > 0).then(|| ApplyVersion::from_number(*number)));
        assert_eq!(agreed(said).map(ApplyVersion::number), expected);
    }

    #[test]
    fn the_oldest_member_decides() {
        check(&[3, 2, 3], Some(2));
        check(&[1], Some(1));
    }

    #[test]
    fn nothing_is_agreed_while_one_member_has_not_said() {
        check(&[3, 0, 3], None);
        check(&[0, 3], None);
        check(&[], None);
    }
}
