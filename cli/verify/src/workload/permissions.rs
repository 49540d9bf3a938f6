//! The permissions workload: tenants read and write while an administrator changes their roles and
//! bindings, and finally revokes their credentials.

mod generator;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use boss_proto::{
    object::Resource,
    v1::{self, revoke_request::Target},
};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use self::generator::{CONFIG_MAPS, TenantPolicy};
use super::{
    Stop,
    retry::{self, REQUEST_TIMEOUT, RequestFailure, classify, is_clock_rejection, with_retries},
};
use crate::{
    api::Api,
    checkers::generate::Random,
    history::{AccessRequest, Call, ObjectRef, PolicyChange, Recorder, Reply, Role, Rule, Verb},
    records::namespace,
};

/// The label by which cluster roles are aggregated.
const AGGREGATION_LABEL: &str = "gathered-by";
/// The number of policy changes for a tenant before its credentials are revoked.
const CHANGES_PER_TENANT: usize = 10;
/// The number of requests that a tenant sends during each change, and again after it.
const REQUESTS_PER_CHANGE: usize = 4;
/// The delay between a tenant's requests. Without it, all would be ordered before the change.
const REQUEST_INTERVAL: Duration = Duration::from_millis(5);

/// The clients of the permissions workload, which use two namespaces.
pub struct Tenants {
    recorder: Arc<Recorder>,
    namespaces: [String; 2],
    stop: Stop,
}

/// Creates the objects that tenants access. The first namespace must exist, and the second is
/// created.
pub async fn prepare(api: &Api, first: &str) -> Result<(), Status> {
    let [_, second] = namespaces(first);
    api.create(namespace(&second)).await?;
    for namespace in namespaces(first) {
        for name in CONFIG_MAPS {
            api.create(config_map(
                &ObjectRef { namespace: namespace.clone(), name: name.to_owned() },
                0,
            ))
            .await?;
        }
    }
    Ok(())
}

fn namespaces(first: &str) -> [String; 2] {
    [first.to_owned(), format!("{first}-too")]
}

fn metadata(object_ref: &ObjectRef, labels: BTreeMap<String, String>) -> Option<v1::ObjectMeta> {
    let ObjectRef { namespace, name } = object_ref.clone();
    Some(v1::ObjectMeta { name, namespace, labels, ..v1::ObjectMeta::default() })
}

/// Builds a config map. Each write needs a distinct value, because a write that changes nothing
/// gets no revision.
fn config_map(object_ref: &ObjectRef, value: u64) -> v1::ConfigMap {
    let labels = BTreeMap::from([("value".to_owned(), value.to_string())]);
    v1::ConfigMap { metadata: metadata(object_ref, labels), ..v1::ConfigMap::default() }
}

fn user(tenant: u64) -> String {
    format!("tenant-{tenant}")
}

impl Tenants {
    /// Creates the workload for a prepared namespace.
    #[must_use]
    pub fn new(recorder: Arc<Recorder>, namespace: &str, stop: Stop) -> Self {
        Self { recorder, namespaces: namespaces(namespace), stop }
    }

    /// Runs one tenant after another until the workload is stopped. The seed determines all
    /// choices.
    pub async fn run(&self, seed: u64, servers: &[Api]) {
        let mut random = Random(seed);
        while self.stop.acquire().await {
            let tenant = self.recorder.new_value();
            let send = async |api: &Api| api.create_token(&user(tenant), &[]).await;
            let created = match with_retries(&mut random, servers, send).await {
                Ok(created) => created,
                Err(failure) => {
                    self.record_missing_token(tenant, &failure);
                    sleep(retry::BACKOFF).await;
                    continue;
                }
            };
            let tenant_clients: Vec<Api> =
                servers.iter().map(|api| api.with_token(&*created.token)).collect();
            self.run_tenant(tenant, &mut random, (servers, &tenant_clients)).await;
        }
    }

    /// Records a failed request for a tenant that got no token, so that a run in which none got one
    /// does not look like a run without this workload.
    fn record_missing_token(&self, tenant: u64, failure: &RequestFailure) {
        let target =
            ObjectRef { namespace: self.namespaces[0].clone(), name: CONFIG_MAPS[0].to_owned() };
        let call = Call::Access { tenant, access: AccessRequest { verb: Verb::Get, target } };
        let invocation = self.recorder.call(self.recorder.new_process(), call, None);
        invocation.fail(format!("failed to get a token for the tenant: {failure:?}"));
    }

    /// Runs one tenant until its credentials are revoked or a change has an unknown outcome.
    async fn run_tenant(
        &self,
        tenant: u64,
        random: &mut Random,
        (admins, tenant_clients): (&[Api], &[Api]),
    ) {
        let mut policy = TenantPolicy::new(user(tenant), self.namespaces.clone());
        for number in 0..=CHANGES_PER_TENANT {
            if !self.stop.acquire().await {
                return;
            }
            let change = if number < CHANGES_PER_TENANT {
                policy.next(random)
            } else {
                PolicyChange::Revoked
            };
            let change_seed = random.next_u64();
            let request_seed = random.next_u64();
            let changing =
                self.change_policy(tenant, (&change, policy.exists(&change)), change_seed, admins);
            let (succeeded, ()) =
                tokio::join!(changing, self.send_requests(tenant, request_seed, tenant_clients));
            if !succeeded {
                return;
            }
            policy.record(&change);
            self.send_requests(tenant, random.next_u64(), tenant_clients).await;
        }
    }

    /// Applies a policy change, and returns whether it definitely succeeded.
    async fn change_policy(
        &self,
        tenant: u64,
        (change, exists): (&PolicyChange, bool),
        seed: u64,
        admins: &[Api],
    ) -> bool {
        let mut random = Random(seed);
        let id = admins[0].observed_revision().request_id();
        let call = Call::ChangePolicy { tenant, change: change.clone() };
        let request = call.has_request_id().then_some(&id);
        let invocation = self.recorder.call(self.recorder.new_process(), call, request);
        let send = async |api: &Api| write_change(api, (tenant, change), exists, &id).await;
        match with_retries(&mut random, admins, send).await {
            Ok(revision) => {
                invocation.reply(Reply::Done { revision });
                return true;
            }
            Err(RequestFailure::NoEffect(reason)) => invocation.fail(reason),
            Err(RequestFailure::Unknown(reason)) => invocation.info(reason),
            Err(RequestFailure::Absent) => invocation.reply(Reply::Absent),
            Err(RequestFailure::Exists { .. } | RequestFailure::Conflict { .. }) => {
                invocation.reply(Reply::Exists)
            }
            Err(RequestFailure::Refused(reason)) => invocation.refused(reason),
        }
        false
    }

    async fn send_requests(&self, tenant: u64, seed: u64, tenant_clients: &[Api]) {
        let mut random = Random(seed);
        let mut process = self.recorder.new_process();
        for _ in 0..REQUESTS_PER_CHANGE {
            let api = &tenant_clients[random.below(tenant_clients.len())];
            let access =
                generator::next_request(&self.namespaces, self.recorder.new_value(), &mut random);
            if !self.send_request(process, tenant, access, api).await {
                process = self.recorder.new_process();
            }
            sleep(REQUEST_INTERVAL).await;
        }
    }

    /// Sends one request as the tenant, and returns whether its outcome is known.
    async fn send_request(
        &self,
        process: u64,
        tenant: u64,
        access: AccessRequest,
        api: &Api,
    ) -> bool {
        let id = api.observed_revision().request_id();
        let writes = !access.verb.is_read();
        let call = Call::Access { tenant, access: access.clone() };
        let invocation = self.recorder.call(process, call, writes.then_some(&id));
        let is_denied = |status: &Status| {
            matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated)
        };
        match timeout(REQUEST_TIMEOUT, perform(api, &access, self.recorder.new_value(), id)).await {
            Ok(Ok(reply)) => invocation.reply(reply),
            Ok(Err(status)) if is_clock_rejection(&status) => invocation.fail(status.to_string()),
            Ok(Err(status)) if is_denied(&status) => invocation.reply(Reply::Denied),
            // A failed read has no effect, so its outcome is never unknown.
            Err(_) if !writes => invocation.fail("no response"),
            Err(_) => {
                invocation.info("no response");
                return false;
            }
            Ok(Err(status)) => match classify(&status) {
                RequestFailure::NoEffect(reason) => invocation.fail(reason),
                RequestFailure::Unknown(reason) if !writes => invocation.fail(reason),
                RequestFailure::Unknown(reason) => {
                    invocation.info(reason);
                    return false;
                }
                other => invocation.refused(format!("{other:?}")),
            },
        }
        true
    }
}

async fn perform(
    api: &Api,
    access: &AccessRequest,
    value: u64,
    id: v1::RequestId,
) -> Result<Reply, Status> {
    let ObjectRef { namespace, name } = &access.target;
    let (revision, writes) = match access.verb {
        Verb::Get => (api.get_with_revision::<v1::ConfigMap>(namespace, name).await?.1, false),
        Verb::List => (
            api.list_page::<v1::ConfigMap>(namespace, 1, prost::bytes::Bytes::new()).await?.2,
            false,
        ),
        Verb::Create => {
            (api.create_with_id(config_map(&access.target, value), id).await?.revision, true)
        }
        Verb::Update => {
            (api.update_with_id(config_map(&access.target, value), id).await?.revision, true)
        }
    };
    Ok(if writes {
        Reply::Done { revision: revision.0 }
    } else {
        Reply::Seen { revision: revision.0 }
    })
}

/// Creates, replaces or deletes the object of a policy change, and returns the revision.
async fn write_change(
    api: &Api,
    (tenant, change): (u64, &PolicyChange),
    exists: bool,
    id: &v1::RequestId,
) -> Result<u64, Status> {
    let is_cluster_scoped = |object_ref: &ObjectRef| object_ref.namespace.is_empty();
    match change {
        PolicyChange::Role { object_ref, definition: Some(definition) }
            if is_cluster_scoped(object_ref) =>
        {
            put(api, cluster_role(object_ref, definition), exists, id).await
        }
        PolicyChange::Role { object_ref, definition: Some(Role { rules, .. }) } => {
            let rules = rules.iter().map(rule).collect();
            put(
                api,
                v1::Role {
                    metadata: metadata(object_ref, BTreeMap::new()),
                    rules,
                    ..v1::Role::default()
                },
                exists,
                id,
            )
            .await
        }
        PolicyChange::Role { object_ref, definition: None } if is_cluster_scoped(object_ref) => {
            remove::<v1::ClusterRole>(api, object_ref, id).await
        }
        PolicyChange::Role { object_ref, definition: None } => {
            remove::<v1::Role>(api, object_ref, id).await
        }
        PolicyChange::Binding { object_ref, granted_role: Some(role) } => {
            let kind = if is_cluster_scoped(role) { "ClusterRole" } else { "Role" };
            let role_ref = Some(v1::RoleRef {
                kind: kind.to_owned(),
                name: role.name.clone(),
                ..Default::default()
            });
            let subjects = vec![v1::Subject {
                kind: "User".to_owned(),
                name: user(tenant),
                ..v1::Subject::default()
            }];
            let metadata = metadata(object_ref, BTreeMap::new());
            if is_cluster_scoped(object_ref) {
                let binding =
                    v1::ClusterRoleBinding { metadata, role_ref, subjects, ..Default::default() };
                return put(api, binding, exists, id).await;
            }
            put(
                api,
                v1::RoleBinding { metadata, role_ref, subjects, ..Default::default() },
                exists,
                id,
            )
            .await
        }
        PolicyChange::Binding { object_ref, granted_role: None }
            if is_cluster_scoped(object_ref) =>
        {
            remove::<v1::ClusterRoleBinding>(api, object_ref, id).await
        }
        PolicyChange::Binding { object_ref, granted_role: None } => {
            remove::<v1::RoleBinding>(api, object_ref, id).await
        }
        PolicyChange::Revoked => api.revoke(Target::User(user(tenant))).await,
    }
}

async fn put<T: Resource>(
    api: &Api,
    object: T,
    exists: bool,
    id: &v1::RequestId,
) -> Result<u64, Status> {
    let written = if exists {
        api.update_with_id(object, id.clone()).await
    } else {
        api.create_with_id(object, id.clone()).await
    };
    Ok(written?.revision.0)
}

async fn remove<T: Resource>(
    api: &Api,
    object_ref: &ObjectRef,
    id: &v1::RequestId,
) -> Result<u64, Status> {
    Ok(api.delete_with_id::<T>(&object_ref.namespace, &object_ref.name, id.clone()).await?.revision)
}

fn cluster_role(object_ref: &ObjectRef, role: &Role) -> v1::ClusterRole {
    let labels = role
        .aggregation_label
        .iter()
        .map(|label| (AGGREGATION_LABEL.to_owned(), label.clone()))
        .collect();
    let selector =
        role.aggregation_selector.as_ref().map(|label| format!("{AGGREGATION_LABEL}={label}"));
    v1::ClusterRole {
        metadata: metadata(object_ref, labels),
        rules: role.rules.iter().map(rule).collect(),
        aggregation_rule: selector
            .map(|selector| v1::AggregationRule { cluster_role_selectors: vec![selector] }),
        ..v1::ClusterRole::default()
    }
}

fn rule(rule: &Rule) -> v1::PolicyRule {
    v1::PolicyRule {
        verbs: rule.verbs.iter().map(|verb| verb.as_str().to_owned()).collect(),
        resources: vec!["configmaps".to_owned()],
        resource_names: rule.names.clone(),
        ..v1::PolicyRule::default()
    }
}
