//! Authorizes a forwarded request.

use std::sync::Arc;

use boss_gateway::kubernetes::proxy::{Aggregated, Target};
use boss_proto::v1::WhoAmIResponse;
use boss_raft_state::{
    View,
    rbac::{Attributes, service_account_of},
};
use boss_server_access::{
    auth::{Identity, Role},
    error::Refusal,
};
use boss_server_admission::{
    authorize, check_credential, check_port_access, role_confirmation, webhooks::Connect,
};
use boss_server_registry::webhooks::Webhooks;
use serde_json::json;

pub(super) struct Access {
    /// The owner of the credential.
    pub(super) caller: Arc<Identity>,
    /// The caller, or the user whom it impersonates.
    pub(super) user: Identity,
    pub(super) target: Target,
}

impl Access {
    pub(super) fn new(
        caller: Arc<Identity>,
        impersonated: Option<WhoAmIResponse>,
        target: Target,
    ) -> Self {
        let mut user = Identity::clone(&caller);
        if let Some(impersonated) = impersonated {
            user.username = impersonated.username;
            user.groups = impersonated.groups;
        }
        Self { caller, user, target }
    }

    /// Checks the permissions, and then the webhooks. Returns the reason for a denial.
    pub(super) async fn admit(&self, view: &View, webhooks: &Webhooks) -> Result<(), String> {
        self.check(view).map_err(|refusal| refusal.to_string())?;
        let Target::Port(port) = &self.target else { return Ok(()) };
        let kind = format!("{}ProxyOptions", port.key.kind);
        let options = json!({"apiVersion": "v1", "kind": kind, "path": port.path});
        let connect =
            Connect { identity: &self.user, key: &port.key, subresource: "proxy", options };
        webhooks.admit_connect(view.clone(), connect).await.map_err(|refusal| refusal.to_string())
    }

    /// Checks that the caller may still act as the user.
    fn check_impersonation(&self, view: &View) -> Result<(), Refusal> {
        let name = self.user.username.as_str();
        if name == self.caller.username {
            return Ok(());
        }
        let attributes = match service_account_of(name) {
            Some((namespace, name)) => Attributes {
                verb: "create",
                resource: "serviceaccounts",
                subresource: "token",
                namespace,
                name,
                path: "",
            },
            None => {
                Attributes { verb: "impersonate", resource: "users", name, ..Attributes::default() }
            }
        };
        authorize(view, &self.caller, &attributes)
    }

    pub(super) fn check(&self, view: &View) -> Result<(), Refusal> {
        check_credential(view, &self.caller)?;
        if self.caller.scope.is_some() || self.caller.role != Role::User {
            let reason = "sandbox tokens, nodes and servers may not use the API's proxy".to_owned();
            return Err(Refusal::Forbidden { reason });
        }
        self.check_impersonation(view)?;
        match &self.target {
            Target::Port(port) => {
                let object = Attributes::for_object(port.verb, &port.key).with_subresource("proxy");
                let attributes = Attributes { name: &port.address, ..object };
                // A caller with port-forward permission could send the same request.
                authorize(view, &self.user, &attributes)
                    .and_then(|()| role_confirmation::check(view, &self.user, &attributes))
                    .or_else(|refusal| {
                        check_port_access(view, &self.user, &port.key).map_err(|_| refusal)
                    })
            }
            // Discovery needs only a credential.
            Target::Aggregated(request) if request.resource.is_empty() => Ok(()),
            Target::Aggregated(Aggregated {
                verb, namespace, resource, name, subresource, ..
            }) => {
                let attributes = Attributes {
                    verb,
                    namespace,
                    resource,
                    name,
                    subresource,
                    ..Attributes::default()
                };
                authorize(view, &self.user, &attributes)
            }
        }
    }
}
