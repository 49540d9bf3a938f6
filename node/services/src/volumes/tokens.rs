//! Caches the service account tokens of projected volumes: requested when a pod starts, and renewed
//! well before they expire.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_base::clock::Clock;
use boss_client::{Client, Error as ClientError};
use boss_proto::{
    ids::Uid,
    v1::{
        self, CreateTokenRequest, ServiceAccountTokenProjection, TokenServiceAccount,
        create_token_request::Subject,
    },
};

use crate::{config_error::ConfigError, objects::Start};

const EXPIRATION_SECONDS_DEFAULT: u32 = 3_600;

/// The tokens of this node's pods.
pub(super) struct Tokens {
    client: Client,
    clock: Arc<dyn Clock>,
    cache: Mutex<BTreeMap<Uid, Vec<CachedToken>>>,
}

struct CachedToken {
    projection: ServiceAccountTokenProjection,
    text: String,
    /// The renewal time, on the monotonic clock.
    renew_at: Duration,
}

impl Tokens {
    pub(super) fn new(client: Client, clock: Arc<dyn Clock>) -> Self {
        Self { client, clock, cache: Mutex::default() }
    }

    /// Like [`Self::get`]. A pod that starts no program gets an empty token if its service account
    /// was deleted, which has also invalidated the token that it had.
    pub(super) async fn get_for(
        &self,
        start: Start,
        pod: &v1::Pod,
        projection: &ServiceAccountTokenProjection,
    ) -> Result<String, ConfigError> {
        match self.get(pod, projection).await {
            Err(ConfigError::NoToken { source, .. })
                if start != Start::New
                    && matches!(
                        source.downcast_ref::<ClientError>(),
                        Some(ClientError::NotFound(_))
                    ) =>
            {
                Ok(String::new())
            }
            result => result,
        }
    }

    /// Returns the token, renewing it once half of its lifetime has passed.
    pub(super) async fn get(
        &self,
        pod: &v1::Pod,
        projection: &ServiceAccountTokenProjection,
    ) -> Result<String, ConfigError> {
        let metadata = pod.metadata.clone().unwrap_or_default();
        let uid = Uid::from(&*metadata.uid);
        let now = self.clock.monotonic();
        let is_fresh =
            |cached: &&CachedToken| cached.projection == *projection && cached.renew_at > now;
        if let Some(cached) = self.lock().get(&uid).and_then(|tokens| tokens.iter().find(is_fresh))
        {
            return Ok(cached.text.clone());
        }
        let account = pod.spec.as_ref().map(|spec| spec.service_account_name.clone());
        let name = account.filter(|name| !name.is_empty()).ok_or(ConfigError::NoServiceAccount)?;
        let seconds = match projection.expiration_seconds {
            0 => EXPIRATION_SECONDS_DEFAULT,
            seconds => seconds,
        };
        let subject = TokenServiceAccount {
            namespace: metadata.namespace,
            name: name.clone(),
            pod_name: metadata.name,
            pod_uid: metadata.uid,
        };
        let request = CreateTokenRequest {
            subject: Some(Subject::ServiceAccount(subject)),
            lifetime_seconds: seconds,
            audience: projection.audience.clone(),
        };
        let response = self.client.create_token(request).await;
        let text =
            response.map_err(|error| ConfigError::NoToken { name, source: error.into() })?.token;
        let renew_at = now + Duration::from_secs(seconds.into()) / 2;
        let mut cache = self.lock();
        let tokens = cache.entry(uid).or_default();
        tokens.retain(|cached| cached.projection != *projection);
        tokens.push(CachedToken { projection: projection.clone(), text: text.clone(), renew_at });
        Ok(text)
    }

    pub(super) fn remove(&self, uid: &Uid) {
        self.lock().remove(uid);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Uid, Vec<CachedToken>>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
