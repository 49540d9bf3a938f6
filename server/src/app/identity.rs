//! Loads this server's certificate, its CA key and the keys that verify tokens.

use boss_base::{
    clock::Clock,
    jwt::{VerifyingKey, VerifyingKeys},
    tls,
};
use boss_server_access::auth::{Principal, Role};
use boss_server_membership::{JoinSettings, Signer};

use super::BuildError;
use crate::config::Config;

/// Loads this server's certificate, and checks that it names this server and has not expired.
pub(super) fn load(config: &Config, clock: &dyn Clock) -> Result<tls::Identity, BuildError> {
    let path = &config.tls.certificate;
    tls::renewal::recover(&config.tls).map_err(|error| {
        BuildError::certificate(path, format!("its renewal was interrupted: {error}"))
    })?;
    // Read errors are reported by the load below.
    if matches!(tls::renewal::switch_to_valid_pair(&config.tls, clock.unix_seconds()), Ok(true)) {
        tracing::warn!("the certificate is not currently valid; reverted to the previous one");
    }
    let identity = tls::Identity::load(&config.tls)?;
    let certificate =
        identity.certificate().ok_or_else(|| BuildError::certificate(path, "it is missing"))?;
    let principal = Principal::from_certificate(&certificate, &config.cluster_id)
        .map_err(|problem| BuildError::certificate(path, problem))?;
    if principal.role != Role::Server(config.id) {
        let problem = format!(
            "it is for {}, but the configured server id is {}",
            certificate.uris.join(", "),
            config.id
        );
        return Err(BuildError::certificate(path, problem));
    }
    if u64::try_from(certificate.not_after).unwrap_or(0) <= clock.unix_seconds() {
        return Err(BuildError::certificate(path, "it has expired"));
    }
    Ok(identity)
}

/// Loads the CA key, if this server has it.
pub(super) fn load_signer(config: &Config) -> Result<Option<Signer>, BuildError> {
    let Some(key) = &config.ca_key else { return Ok(None) };
    Signer::load(&config.tls.ca, key, config.lifetimes)
        .map(Some)
        .map_err(|problem| BuildError::certificate(key, problem))
}

/// Collects the settings that a joining server receives.
pub(super) fn join_settings(config: &Config) -> Result<JoinSettings, BuildError> {
    let read = |path: &std::path::Path| {
        std::fs::read_to_string(path)
            .map_err(|error| BuildError::certificate(path, error.to_string()))
    };
    let token_keys = config.token_keys.iter().map(|path| read(path)).collect::<Result<_, _>>()?;
    Ok(JoinSettings { token_keys, profile: config.profile.as_str().to_owned() })
}

pub(super) fn load_token_keys(config: &Config) -> Result<VerifyingKeys, BuildError> {
    let keys: Result<VerifyingKeys, _> =
        config.token_keys.iter().map(|path| VerifyingKey::load(path)).collect();
    Ok(keys?)
}
