//! The `boss.v1.Auth` service, which reports the identity and permissions of the caller, and of
//! users that it may impersonate.

use boss_proto::{
    key::Key,
    kind::Kind,
    raft::v1::Caller,
    v1::{
        CanIRequest, CanIResponse, ExplainRequest, ExplainResponse, Grant, ListRightsRequest,
        ListRightsResponse, ObjectKey, WhoAmIRequest, WhoAmIResponse, auth_server::Auth,
    },
};
use boss_raft_state::{
    View,
    rbac::{Attributes, GrantedRule},
};
use boss_server_access::{auth::Identity, error::Error};
use boss_server_admission::{check_credential, impersonation};
use boss_server_registry::reads::{Consistency, Reads};
use prost::Message;
use tonic::{Request, Response, Status};

/// The maximum total size of the grants in a response: a few thousand rules, well below the message
/// size limit.
const GRANTS_BYTES_MAX: usize = 1024 * 1024;
/// The maximum number of roles suggested for a denied request.
const ROLES_MAX: usize = 50;

/// Serves queries about identities and permissions.
#[derive(Clone)]
pub(crate) struct AuthService {
    reads: Reads,
}

impl AuthService {
    /// Creates the service.
    #[must_use]
    pub(crate) fn new(reads: Reads) -> Self {
        Self { reads }
    }

    async fn do_can_i(
        &self,
        identity: &Identity,
        request: CanIRequest,
    ) -> Result<CanIResponse, Error> {
        let attributes = attributes(&request)?;
        let view = self.reads.at(Consistency::Linearizable).await.map_err(Error::from)?;
        check_credential(&view, identity)?;
        let decision = view.authorize(&identity.caller(), &attributes);
        Ok(CanIResponse { allowed: decision.allowed, reason: decision.reason.to_string() })
    }

    async fn do_list_permissions(
        &self,
        identity: &Identity,
        namespace: &str,
    ) -> Result<ListRightsResponse, Error> {
        let view = self.reads.at(Consistency::Linearizable).await.map_err(Error::from)?;
        check_credential(&view, identity)?;
        let (grants, truncated) =
            limited_grants(view.rules().granted_rules(&identity.caller(), namespace));
        Ok(ListRightsResponse { grants, truncated })
    }

    async fn do_explain(
        &self,
        identity: &Identity,
        request: ExplainRequest,
    ) -> Result<ExplainResponse, Error> {
        let query = request.question.unwrap_or_default();
        let attributes = attributes(&query)?;
        let view = self.reads.at(Consistency::Linearizable).await.map_err(Error::from)?;
        check_credential(&view, identity)?;
        let caller = identity.caller();
        let subject = match request.user {
            user if !user.is_empty() => {
                Caller { username: user, groups: request.groups, ..Caller::default() }
            }
            _ if request.groups.is_empty() => caller.clone(),
            _ => {
                return Err(Error::invalid(
                    "groups",
                    "are set without a user",
                    "also specify the user",
                ));
            }
        };
        let decision = view.authorize(&subject, &attributes);
        if subject != caller
            && let Err(denied) =
                impersonation::check(&view, identity, &subject.username, &subject.groups)
        {
            // A reviewer learns the decision, but not the bindings behind it.
            let review = Attributes {
                verb: "create",
                resource: boss_proto::kind::ACCESS_REVIEWS,
                ..Attributes::default()
            };
            return view
                .authorize(&caller, &review)
                .allowed
                .then(|| ExplainResponse {
                    allowed: decision.allowed,
                    ..ExplainResponse::default()
                })
                .ok_or_else(|| denied.into());
        }
        let (grants, more_grants) =
            limited_grants(view.rules().granted_rules_for(&subject, &attributes));
        let (roles, more_roles) =
            if decision.allowed { (Vec::new(), false) } else { roles(&view, &caller, &attributes) };
        Ok(ExplainResponse {
            allowed: decision.allowed,
            reason: decision.reason.to_string(),
            grants,
            roles,
            truncated: more_grants || more_roles,
        })
    }
}

/// Returns the roles that would allow the request and that the caller may read, and whether the
/// list is truncated.
fn roles(view: &View, caller: &Caller, attributes: &Attributes<'_>) -> (Vec<ObjectKey>, bool) {
    let readable = view
        .rules()
        .roles_for(attributes)
        .filter(|key| view.authorize(caller, &Attributes::for_object("get", key)).allowed);
    let mut roles: Vec<_> = readable.take(ROLES_MAX + 1).map(Key::to_proto).collect();
    let is_truncated = roles.len() > ROLES_MAX;
    roles.truncate(ROLES_MAX);
    (roles, is_truncated)
}

/// Returns as many grants as fit into a response, and whether the list is truncated.
fn limited_grants(rules: impl Iterator<Item = GrantedRule>) -> (Vec<Grant>, bool) {
    let mut grants = Vec::new();
    let mut bytes = 0;
    for granted in rules {
        let grant = Grant {
            rule: Some((*granted.rule).clone()),
            binding: Some(granted.binding.to_proto()),
            role: Some(granted.role.to_proto()),
            source: Some(granted.source.to_proto()),
            subject: Some(granted.subject),
        };
        bytes += grant.encoded_len();
        if bytes > GRANTS_BYTES_MAX {
            return (grants, true);
        }
        grants.push(grant);
    }
    (grants, false)
}

/// Converts a query to attributes. The resource is as users type it: `pod`, `pods/log`, `cluster`
/// or `/metrics`.
fn attributes(query: &CanIRequest) -> Result<Attributes<'_>, Error> {
    let CanIRequest { verb, resource, namespace, name } = query;
    if verb.is_empty() {
        return Err(Error::invalid(
            "verb",
            "is empty",
            "use get, list, watch, create, update, delete, ...",
        ));
    }
    if resource.is_empty() {
        return Err(Error::invalid(
            "resource",
            "is empty",
            "use a plural resource name, or a path",
        ));
    }
    if resource.starts_with('/') {
        return Ok(Attributes::path(verb, resource));
    }
    let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
    let kind = Kind::from_user(resource);
    let resource = match kind {
        Some(kind) => kind.plural(),
        None => resource,
    };
    // Ignore the caller's default namespace for cluster-scoped kinds, users and groups.
    let is_global =
        kind.map_or(["users", "groups"].contains(&resource), |kind| !kind.is_namespaced());
    let namespace = if is_global { "" } else { namespace };
    Ok(Attributes { verb, resource, subresource, namespace, name, path: "" })
}

#[boss_service::grpc_service]
impl Auth for AuthService {
    async fn who_am_i(
        &self,
        request: Request<WhoAmIRequest>,
    ) -> Result<Response<WhoAmIResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        Ok(Response::new(WhoAmIResponse {
            username: identity.username.clone(),
            uid: identity.uid.clone(),
            groups: identity.groups.clone(),
            method: identity.method.to_string(),
            expires_at: identity.expires_at,
            revision: self.reads.revision().0,
        }))
    }

    async fn can_i(&self, request: Request<CanIRequest>) -> Result<Response<CanIResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        Ok(Response::new(self.do_can_i(&identity, request.into_inner()).await?))
    }

    async fn list_rights(
        &self,
        request: Request<ListRightsRequest>,
    ) -> Result<Response<ListRightsResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        Ok(Response::new(self.do_list_permissions(&identity, &request.get_ref().namespace).await?))
    }

    async fn explain(
        &self,
        request: Request<ExplainRequest>,
    ) -> Result<Response<ExplainResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        Ok(Response::new(self.do_explain(&identity, request.into_inner()).await?))
    }
}
