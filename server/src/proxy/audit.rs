//! Audit records of the sandbox proxy: rejected tokens, and one record per minute for each token
//! and port in use.

use std::{
    collections::HashSet,
    hash::BuildHasher,
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError},
};

use boss_base::clock::Clock;
use boss_proxy::{Failure, sandbox::Request};
use boss_server_access::{
    audit::{Audit, Call},
    auth::Identity,
};

use super::access::{Caller, Denied};

const METHOD: &str = "proxy";
/// The size limit of the deduplication set. Above it, some accesses are recorded twice in a minute.
const RECORDED_MAX: usize = 16_384;

pub(super) struct AccessAudit {
    audit: Audit,
    clock: Arc<dyn Clock>,
    /// The current minute, and the hashes of the accesses recorded in it.
    recorded: Mutex<(u64, HashSet<u64>)>,
}

impl AccessAudit {
    pub(super) fn new(audit: Audit, clock: Arc<dyn Clock>) -> Self {
        Self { audit, clock, recorded: Mutex::default() }
    }

    pub(super) fn record_allowed(&self, caller: &Caller, request: &Request, client: IpAddr) {
        if let Caller::User(identity) = caller
            && self.audit.is_enabled()
            && self.is_new(identity, request, client)
        {
            self.audit.record_call(self.new_call(Some(identity), request, client));
        }
    }

    pub(super) fn record_denied(&self, denied: &Denied, request: &Request, client: IpAddr) {
        if denied.reason.is_empty() {
            return;
        }
        let code = match denied.failure {
            Failure::Forbidden => "PERMISSION_DENIED",
            _ => "UNAUTHENTICATED",
        };
        let call = self.new_call(denied.identity.as_deref(), request, client);
        self.audit.record_call(Call { code, message: denied.reason.clone(), ..call });
    }

    fn is_new(&self, identity: &Identity, request: &Request, client: IpAddr) -> bool {
        let now = self.clock.unix_seconds() / 60;
        let mut guard = self.recorded.lock().unwrap_or_else(PoisonError::into_inner);
        let (minute, recorded) = &mut *guard;
        if *minute != now || recorded.len() >= RECORDED_MAX {
            *minute = now;
            recorded.clear();
        }
        let address = &request.address;
        let hash =
            recorded.hasher().hash_one((&identity.token_id, &address.key, address.port, client));
        recorded.insert(hash)
    }

    fn new_call(&self, identity: Option<&Identity>, request: &Request, client: IpAddr) -> Call {
        let subject = identity.map(|identity| {
            (identity.username.clone(), identity.uid.clone(), identity.groups.clone())
        });
        let (user, uid, groups) = subject.unwrap_or_default();
        let token = identity
            .map(|identity| format!(" with token {}", identity.token_id))
            .unwrap_or_default();
        Call {
            time_ms: self.clock.unix_millis(),
            user,
            uid,
            groups,
            from: client.to_canonical().to_string(),
            method: METHOD.to_owned(),
            object: format!("{} port {}{token}", request.address.key, request.address.port),
            code: "OK",
            message: String::new(),
        }
    }
}
