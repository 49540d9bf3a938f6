//! Authorizes the choice of user for an exec: the caller must be allowed to create the pod with
//! that user. Pure. `runAsNonRoot` is left to the node, because only the node can resolve a user
//! name.

use std::cell::RefCell;

use boss_policy::Operation;
use boss_proto::{
    ids::Uid,
    object::Resource,
    v1::{Object, Pod},
};
use boss_raft_state::{View, rbac::Attributes};
use boss_server_access::{auth::Identity, error::Refusal, sealing::Sealer};

use super::{
    AdmissionContext, LeaderInputs, Policies, Report, policies::PolicyRequest, take_object,
};

/// The user requested for an exec.
pub struct ExecUser<'a> {
    /// The stored pod.
    pub pod: &'a Object,
    /// The container in which the command runs.
    pub container: &'a str,
    /// The user, as `USER` or `USER:GROUP`.
    pub user: &'a str,
}

impl ExecUser<'_> {
    /// Evaluates roles, security profiles and policies as if the pod were being created.
    pub fn check(&self, view: &View, identity: &Identity, sealer: &Sealer) -> Result<(), Refusal> {
        let (desired, key) = take_object(self.with_user(self.pod))?;
        // Nothing is written, so neither a uid nor a time is needed.
        let uid = || Uid::from("");
        let context = AdmissionContext {
            view,
            identity,
            caller: &identity.caller(),
            request_id: None,
            inputs: LeaderInputs {
                uid: &uid,
                now_ms: 0,
                attempt: 0,
                policies: &Policies::default(),
                sealer,
                ingress: None,
                webhooks: None,
                is_fork: false,
            },
            dry_run: true,
            notes: &RefCell::default(),
        };
        let forbidden = |cause: &str| Refusal::Forbidden {
            reason: format!("choosing the user requires permission to create such a pod: {cause}"),
        };
        context
            .authorize(&Attributes::for_object("create", &key))
            .map_err(|refusal| forbidden(&refusal.to_string()))?;
        let mut mutated = desired.clone();
        context.apply_mutating_policies(
            Operation::Create,
            &key,
            &mut mutated,
            None,
            &mut Report::default(),
        )?;
        if self.with_user(&mutated).as_ref() != Some(&mutated) {
            return Err(forbidden("a policy would change the pod's user"));
        }
        let object = Some(&desired);
        context.evaluate_policies(PolicyRequest {
            operation: Operation::Create,
            key: &key,
            object,
            old: None,
        })
    }

    /// Returns the pod with its container set to run as this user.
    fn with_user(&self, pod: &Object) -> Option<Object> {
        let mut pod = Pod { status: None, ..Pod::from_object(pod)?.clone() };
        let spec = pod.spec.as_mut()?;
        spec.node_name.clear();
        let mut containers = spec
            .containers
            .iter_mut()
            .chain(&mut spec.init_containers)
            .chain(&mut spec.ephemeral_containers);
        let container = containers.find(|container| container.name == self.container)?;
        let context = container.security_context.get_or_insert_default();
        let (user, group) = self.user.split_once(':').unwrap_or((self.user, ""));
        context.run_as_user = user.parse().ok();
        if !group.is_empty() {
            context.run_as_group = group.parse().ok();
        }
        let has_group_name = !group.is_empty() && context.run_as_group.is_none();
        let has_name = context.run_as_user.is_none() || has_group_name;
        context.run_as_user_name = if has_name { self.user.to_owned() } else { String::new() };
        // Pod-level ids do not apply to a named user or group, and must not satisfy a policy.
        if let Some(pod_context) = &mut spec.security_context {
            pod_context.run_as_user =
                pod_context.run_as_user.filter(|_| context.run_as_user.is_some());
            pod_context.run_as_group = pod_context.run_as_group.filter(|_| !has_group_name);
        }
        Some(pod.into_object())
    }
}
