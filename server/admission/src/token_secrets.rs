//! Decides which Secrets get a service account's token. The decision is made at creation and stored, so that a Secret
//! from before an upgrade, whose author was never checked, gets none.

use boss_proto::{key::Key, kind::Kind, v1::Secret};
use boss_raft_state::{ApplyVersion, rbac::Attributes};

use super::AdmissionContext;

const TYPE: &str = "kubernetes.io/service-account-token";
/// Pins the account once a token is issued.
pub const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";

impl AdmissionContext<'_> {
    /// Sets `serviceAccountName`, whatever the caller has sent in it.
    pub(super) fn fill_token_account(&self, key: &Key, old: Option<&Secret>, secret: &mut Secret) {
        secret.service_account_name =
            old.map(|old| old.service_account_name.clone()).unwrap_or_default();
        let pinned = old.and_then(|old| old.metadata.as_ref()?.annotations.get(ACCOUNT_UID));
        if let Some(uid) = pinned.filter(|_| !secret.service_account_name.is_empty()) {
            secret
                .metadata
                .get_or_insert_default()
                .annotations
                .insert(ACCOUNT_UID.to_owned(), uid.clone());
        }
        if old.is_some() || secret.r#type != TYPE {
            return;
        }
        let warning = match self.token_account(key, secret) {
            Ok(name) => {
                secret.service_account_name = name;
                "the token in this Secret is renewed daily, and a copy of it expires after 30 days"
                    .to_owned()
            }
            Err(reason) => format!("this Secret gets no token: {reason}"),
        };
        self.warn("system:fields", warning);
    }

    fn token_account(&self, key: &Key, secret: &Secret) -> Result<String, String> {
        let name =
            secret.metadata.as_ref().and_then(|metadata| metadata.annotations.get(ACCOUNT_NAME));
        let name = name.filter(|name| Kind::ServiceAccount.check_name(name).is_ok());
        let name =
            name.ok_or_else(|| format!("name a service account in the annotation {ACCOUNT_NAME}"))?;
        if self.view.apply_version() < ApplyVersion::WITH_EXTENSIONS {
            return Err("create it again when all servers are upgraded".to_owned());
        }
        if secret.immutable {
            return Err("it is immutable".to_owned());
        }
        let account = Key::new(Kind::ServiceAccount, &*key.namespace, name.as_str());
        let decision = self.view.authorize(self.caller, &Attributes::to_reference(&account));
        if decision.allowed { Ok(name.clone()) } else { Err(decision.reason.to_string()) }
    }
}
