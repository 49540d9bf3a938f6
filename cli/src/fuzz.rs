//! Fuzz target for the responses of an OpenID Connect provider: parsing never panics, and wait
//! times stay bounded. The test here runs it briefly. Compiled only for tests and fuzzers.

use std::time::Duration;

use boss_gateway::login::{
    WAIT_MAX,
    device::{Discovery, Grant, PollBackoff, PollResult},
    web::{HttpResponse, check_url},
};

/// Parses the input as a discovery document, a device grant, a polling response and URLs.
pub fn login(input: &[u8]) {
    for status in [200, 400, 503] {
        let response = HttpResponse { status, body: input.to_vec() };
        if let Ok(discovery) = Discovery::read("https://id.example", &response) {
            for endpoint in [
                discovery.device_authorization_endpoint(),
                discovery.token_endpoint(),
                discovery.jwks_uri(),
            ] {
                drop(endpoint.map(check_url));
            }
        }
        if let Ok(grant) = Grant::read(&response) {
            assert!(grant.expires_in() <= WAIT_MAX && grant.interval() >= Duration::from_secs(1));
        }
        if let Ok(polled) = PollResult::read(&response) {
            let mut backoff = PollBackoff::new(Duration::from_secs(5));
            backoff.grow(&polled);
            assert!(backoff.delay() <= Duration::from_secs(60));
        }
    }
    for address in String::from_utf8_lossy(input).lines() {
        drop(check_url(address));
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    #[test]
    fn no_provider_response_causes_a_panic() {
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz-corpus/login");
        boss_base::fuzz::run("login", &corpus, super::login);
    }
}
