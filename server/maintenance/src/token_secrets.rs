//! Keeps a valid token in each Secret of type `kubernetes.io/service-account-token` that admission has authorized.

use std::{sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::{key::Key, kind::Kind, limits::TOKEN_LIFETIME_MAX, object::Resource, v1::Secret};
use boss_raft_state::{Event, EventKind, Record, View};
use boss_server_access::{
    auth::{Authenticator, service_account_uid},
    sealing::Sealer,
};
use boss_server_admission::token_secrets::ACCOUNT_UID;
use boss_server_controller::{Changes, Controller, Error, Leader, NextRun, Write, was_written};
use boss_server_membership::token_issuer::Issuer as TokenIssuer;
use boss_server_objects::scan::scan;

/// Tokens are renewed early, because users copy them out of the cluster.
const RENEWAL_AGE: Duration = Duration::from_secs(24 * 3_600);
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// No event reports the end of a failure: a new cluster's signing key becomes active with time.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Issues and renews the tokens.
pub(crate) struct TokenSecrets {
    leader: Leader,
    changes: Changes,
    clock: Arc<dyn Clock>,
    sealer: Sealer,
    authenticator: Authenticator,
    issuer: TokenIssuer,
    /// Whether a Secret waits for its service account to be created.
    awaits_account: bool,
    /// Whether a token could not be issued.
    has_failed: bool,
}

impl TokenSecrets {
    /// Creates the controller for one term.
    pub(crate) fn new(
        leader: Leader,
        clock: Arc<dyn Clock>,
        sealer: Sealer,
        authenticator: Authenticator,
    ) -> Self {
        let changes = leader.changes(&[Kind::Secret, Kind::ServiceAccount, Kind::SigningKey]);
        let issuer = TokenIssuer::new(authenticator.cluster_id().clone(), sealer.clone());
        Self {
            leader,
            changes,
            clock,
            sealer,
            authenticator,
            issuer,
            awaits_account: false,
            has_failed: false,
        }
    }

    fn plan(&mut self, view: &View, record: &Record) -> Option<Write> {
        let secret = token_secret(record)?;
        let account = view.get(&Key::new(
            Kind::ServiceAccount,
            &*record.key.namespace,
            &*secret.service_account_name,
        ));
        // A later account of the same name is another identity.
        let issued_for = record.metadata().annotations.get(ACCOUNT_UID);
        self.awaits_account |= account.is_none() && issued_for.is_none();
        let account = account
            .filter(|account| issued_for.is_none_or(|uid| *uid == account.metadata().uid))?;
        self.fill(view, record, secret, account).unwrap_or_else(|error| {
            self.leader.report(record, "TokenNotIssued", format!("cannot issue a token: {error}"));
            self.has_failed = true;
            None
        })
    }

    fn fill(
        &self,
        view: &View,
        record: &Record,
        sealed: &Secret,
        account: &Record,
    ) -> Result<Option<Write>, Box<dyn std::error::Error>> {
        let stored = self.sealer.open(sealed)?;
        let mut secret = stored.clone();
        let token = secret.data.get("token").and_then(|token| str::from_utf8(token).ok());
        if !token.is_some_and(|token| self.is_fresh(token, account)) {
            let token =
                self.issuer.sign_for_secret(view, account, record, self.clock.unix_seconds())?;
            // Storing it would trigger the next renewal at once.
            if !self.is_fresh(&token, account) {
                return Err("the new token is not valid".into());
            }
            secret.data.insert("token".to_owned(), token.into());
        }
        secret.data.insert("ca.crt".to_owned(), self.authenticator.tls().ca_pem().into());
        secret.data.insert("namespace".to_owned(), record.key.namespace.clone().into());
        secret
            .metadata
            .get_or_insert_default()
            .annotations
            .insert(ACCOUNT_UID.to_owned(), account.metadata().uid.clone());
        if secret == stored {
            return Ok(None);
        }
        self.sealer.seal(view, &mut secret)?;
        Ok(Some(Write::update(record, secret)))
    }

    fn is_fresh(&self, token: &str, account: &Record) -> bool {
        self.authenticator.identify_token(token).is_ok_and(|identity| {
            identity.uid == service_account_uid(&account.metadata().uid)
                && self.authenticator.check_not_revoked(&identity).is_ok()
                && self.authenticator.time_left(&identity) + RENEWAL_AGE > TOKEN_LIFETIME_MAX
        })
    }
}

impl Controller for TokenSecrets {
    const NAME: &'static str = "token-secrets";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        self.awaits_account = false;
        self.has_failed = false;
        let (keys, writes): (Vec<_>, Vec<_>) = scan(&view, || {
            view.list(Kind::Secret, None)
                .filter_map(|record| Some((record.key.clone(), self.plan(&view, record)?)))
                .unzip()
        });
        for (outcome, key) in self.leader.write(writes).await?.iter().zip(&keys) {
            if let Err(error) = was_written(outcome, key) {
                tracing::warn!(%error, "failed to store a token");
            }
        }
        Ok(NextRun::Within(if self.has_failed { RETRY_INTERVAL } else { RESYNC_INTERVAL }))
    }

    async fn changed(&mut self) {
        if self.awaits_account {
            self.changes.next_matching(|event| is_new_account(event) || is_relevant(event)).await;
        } else {
            self.changes.next_matching(is_relevant).await;
        }
    }
}

fn is_new_account(event: &Event) -> bool {
    event.kind == EventKind::Added && event.record.kind() == Kind::ServiceAccount
}

fn is_relevant(event: &Event) -> bool {
    event.record.kind() == Kind::SigningKey || token_secret(&event.record).is_some()
}

fn token_secret(record: &Record) -> Option<&Secret> {
    let needs_token =
        |secret: &Secret| !secret.service_account_name.is_empty() && !secret.immutable;
    // Other Secrets can be large, and stay encoded.
    if !record.visit(|object| Secret::from_object(object).is_some_and(needs_token))
        || record.is_terminating()
    {
        return None;
    }
    Secret::from_object(&record.object)
}
