//! A cache of the certificates in TLS Secrets. Each is parsed once per revision of its Secret.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use boss_proto::{ids::Revision, key::Key, object::Resource, v1::Secret};
use boss_proxy::{BadCertificate, Certificate};
use boss_raft_state::{Record, View};
use boss_server_access::sealing::Sealer;

type CacheEntries = HashMap<Key, (Revision, Result<Certificate, BadCertificate>)>;

/// The parsed certificates, by the key of their Secret.
#[derive(Default)]
pub struct Certificates(Mutex<CacheEntries>);

impl Certificates {
    /// Returns the certificate in a Secret, if it is usable.
    pub fn get(&self, secret: &Arc<Record>, sealer: &Sealer) -> Option<Certificate> {
        self.parse(secret, sealer)?.ok()
    }

    /// Returns the certificate or its problem, or `None` if the Secret cannot be decrypted now.
    pub fn parse(
        &self,
        secret: &Arc<Record>,
        sealer: &Sealer,
    ) -> Option<Result<Certificate, BadCertificate>> {
        if let Some((revision, cached)) = self.lock().get(&secret.key)
            && *revision == secret.revision
        {
            return Some(cached.clone());
        }
        // Do not cache this failure: the missing sealing key may be added at any time.
        let opened = sealer.decrypt_record(secret).ok()?;
        let data = &Secret::from_object(&opened.object)?.data;
        let value = |key: &str| data.get(key).map_or(&[][..], |value| &value[..]);
        let parsed = Certificate::from_pem(value("tls.crt"), value("tls.key"));
        if let Err(error) = &parsed {
            tracing::warn!(secret = %secret.key, %error, "cannot use tls.crt and tls.key of a Secret for HTTPS");
        }
        self.lock().insert(secret.key.clone(), (secret.revision, parsed.clone()));
        Some(parsed)
    }

    /// Drops the entries, including private keys, of Secrets that have changed or been deleted.
    pub fn forget_stale(&self, view: &View) {
        self.lock().retain(|key, (revision, _)| {
            view.get(key).is_some_and(|record| record.revision == *revision)
        });
    }

    fn lock(&self) -> MutexGuard<'_, CacheEntries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
