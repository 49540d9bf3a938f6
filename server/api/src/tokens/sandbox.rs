//! Issues sandbox tokens. Such a token never allows more than its creator may do, now or later.

use boss_proto::{
    key::Key,
    kind::Kind,
    limits::TOKEN_LIFETIME_MAX,
    v1::{CreateSandboxTokenRequest, CreateSandboxTokenResponse},
};
use boss_raft_state::credentials::Target;
use boss_server_access::{
    auth::{Identity, Method, Role, Scope},
    error::Error,
};
use boss_server_admission::check_port_access;
use boss_server_membership::token_issuer::{self as issue, Audience};
use boss_server_registry::reads::Consistency;

use super::{TokensService, lifetime};

pub(super) fn key_of(request: &CreateSandboxTokenRequest) -> Key {
    let kind = if request.is_service { Kind::Service } else { Kind::Pod };
    Key::new(kind, &*request.namespace, &*request.name)
}

impl TokensService {
    pub(super) async fn sandbox_token(
        &self,
        identity: &Identity,
        request: &CreateSandboxTokenRequest,
    ) -> Result<CreateSandboxTokenResponse, Error> {
        if identity.role != Role::User || identity.scope.is_some() {
            let reason = "only users and service accounts may create sandbox tokens";
            return Err(Error::Forbidden(reason.to_owned()));
        }
        let lifetime = lifetime(request.lifetime_seconds, TOKEN_LIFETIME_MAX)?;
        let port = match u16::try_from(request.port) {
            Ok(0) if !request.is_service => None,
            Ok(port @ 1..) => Some(port),
            _ => {
                let problem = format!("{} is not a port", request.port);
                return Err(Error::invalid("port", problem, "use 1 to 65535"));
            }
        };
        let view = self.reads.at(Consistency::Linearizable).await?;
        let key = key_of(request);
        check_port_access(&view, identity, &key)?;
        let record =
            view.get(&key).filter(|record| request.uid.is_empty() || record.has_uid(&request.uid));
        let record = record.ok_or_else(|| Error::NotFound(format!("{key} does not exist")))?;
        if port.is_some() && self.proxy_url.is_none() {
            let reason = "this server has no sandbox proxy: add [proxy] to server.toml, or use bossctl port-forward";
            return Err(Error::Precondition(reason.to_owned()));
        }
        let parent = match identity.method {
            Method::Token => Target::Token(&identity.token_id),
            Method::Certificate => Target::Certificate(&identity.certificate_serial),
        };
        let scope = Scope {
            namespace: key.namespace,
            name: key.name,
            uid: record.stable_uid().to_owned(),
            service: request.is_service,
            port,
            parent: parent.revocation_name(),
        };
        let subject = issue::sandbox_subject(&view, identity, scope);
        let now = self.clock.unix_seconds();
        let token = self.issuer.sign(&view, subject, lifetime, now, Audience::Servers)?;
        let proxy_url = self.proxy_url.clone().unwrap_or_default();
        Ok(CreateSandboxTokenResponse { token: Some(token), proxy_url })
    }
}
