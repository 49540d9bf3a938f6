//! Runs admission on the objects that controllers create for users, so that defaults, validation,
//! policies, webhooks and quotas apply to them too. It never waits: after `Refusal::WebhookPending`,
//! the controller submits the same write again.

use std::{collections::BTreeSet, sync::Arc};

use boss_base::clock::Clock;
use boss_proto::{
    ids::Uid,
    kind::Kind,
    v1::{
        ClaimRequest, CreateRequest, DeleteRequest, Object, PatchRequest, Preconditions,
        UpdateRequest,
    },
    wire::Wire,
};
use boss_raft_state::{Digest, Record, View};
use boss_server_access::{auth::Identity, error::Refusal, sealing::Sealer};
use boss_server_admission::{
    self as admission, LeaderInputs, Policies,
    pools::Claims,
    webhooks::{Operation, any_rule_matches},
};
use boss_server_registry::{leader::Write, webhooks::Webhooks};
use serde_json::json;

/// The admission path of one controller.
pub struct Admission {
    identity: Identity,
    policies: Policies,
    sealer: Sealer,
    clock: Arc<dyn Clock>,
    webhooks: Option<Webhooks>,
    round: Option<u64>,
}

impl Admission {
    /// Creates the admission path of the named controller.
    #[must_use]
    pub fn new(name: &str, sealer: Sealer, clock: Arc<dyn Clock>) -> Self {
        Self {
            identity: Identity::for_controller(name),
            policies: Policies::default(),
            sealer,
            clock,
            webhooks: None,
            round: None,
        }
    }

    /// Enables the calls of webhooks. Without them, a write that one matches stays pending.
    #[must_use]
    pub fn with_webhooks(self, webhooks: Webhooks) -> Self {
        Self { webhooks: Some(webhooks), ..self }
    }

    /// Begins a round of planning, within which identical writes are for different objects.
    pub fn begin_round(&mut self) {
        self.round = Some(self.round.map_or(0, |round| round + 1));
    }

    /// Replaces an object if it is unchanged. The write is admitted only if a webhook asks for it.
    pub fn update(&self, view: &View, observed: &Record, object: Object) -> Result<Write, Refusal> {
        if !any_rule_matches(view, observed.kind(), Operation::Update) {
            return Ok(Write::update(observed, object));
        }
        self.replace(view, observed, object)
    }

    /// Admits the replacement of an object, on the condition that it is unchanged.
    pub fn replace(
        &self,
        view: &View,
        observed: &Record,
        mut object: Object,
    ) -> Result<Write, Refusal> {
        if let Some(metadata) = object.metadata_mut() {
            metadata.resource_version = observed.revision.0;
        }
        let request = UpdateRequest { object: Some(object), ..UpdateRequest::default() };
        self.admit(view, &request, admission::Write::Update)
    }

    /// Whether a policy or a webhook may deny the deletion of objects of this kind.
    #[must_use]
    pub fn reviews_deletions(&self, view: &View, kind: Kind) -> bool {
        any_rule_matches(view, kind, Operation::Delete) || self.policies.match_deletions(view)
    }

    /// Submits the deletion of an object to the policies and webhooks.
    pub fn check_delete(&self, view: &View, observed: &Record) -> Result<(), Refusal> {
        if !self.reviews_deletions(view, observed.kind()) {
            return Ok(());
        }
        let uid = Some(observed.uid().to_string());
        let request = DeleteRequest {
            key: Some(observed.key.to_proto()),
            preconditions: Some(Preconditions { uid, resource_version: None }),
            ..DeleteRequest::default()
        };
        self.run(view, &request, |view, inputs| {
            admission::review_deletion(view, &self.identity, &observed.key, inputs)
        })
    }

    /// Admits the creation of an object and returns the write.
    pub fn create(&self, view: &View, object: Object) -> Result<Write, Refusal> {
        let request = CreateRequest { object: Some(object), ..CreateRequest::default() };
        self.admit(view, &request, admission::Write::Create)
    }

    /// Admits the claim of one pod.
    pub fn claim(&self, view: &View, request: &ClaimRequest) -> Result<Write, Refusal> {
        let claims = Claims { request, indexes: &[0], silent_nodes: &BTreeSet::new() };
        self.run(view, request, |view, inputs| {
            let mut operations = admission::pools::admit(view, &self.identity, &claims, inputs)?;
            Ok(Write::admitted(operations.swap_remove(0)))
        })
    }

    /// Admits a change of a workload's replicas, on the condition that it is unchanged since
    /// `observed`.
    pub fn scale(&self, view: &View, observed: &Record, replicas: u32) -> Result<Write, Refusal> {
        let uid = Some(observed.uid().to_string());
        let request = PatchRequest {
            key: Some(observed.key.to_proto()),
            merge_patch: json!({ "spec": { "replicas": replicas } }).to_string().into(),
            preconditions: Some(Preconditions { uid, resource_version: Some(observed.revision.0) }),
            scale: true,
            ..PatchRequest::default()
        };
        self.admit(view, &request, admission::Write::Patch)
    }

    fn admit<R: Wire + Clone>(
        &self,
        view: &View,
        request: &R,
        to_write: fn(R) -> admission::Write,
    ) -> Result<Write, Refusal> {
        self.run(view, request, |view, inputs| {
            admission::admit(view, &self.identity, to_write(request.clone()), inputs)
                .map(Write::admitted)
        })
    }

    fn run<T>(
        &self,
        view: &View,
        request: &impl Wire,
        admit: impl Fn(&View, LeaderInputs<'_>) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let inputs = LeaderInputs {
            uid: &Uid::random,
            now_ms: self.clock.unix_millis(),
            attempt: 0,
            policies: &self.policies,
            sealer: &self.sealer,
            ingress: None,
            webhooks: None,
            is_fork: false,
        };
        match (admit(view, inputs), &self.webhooks) {
            (Err(Refusal::WebhookPending { .. }), Some(webhooks)) => {
                let id = Digest::of(&[self.identity.uid.as_bytes(), &request.to_vec()]);
                webhooks.try_admit(view, (id, self.round), |view, calls| {
                    calls.replay(inputs, |inputs| admit(view, inputs))
                })
            }
            (result, _) => result,
        }
    }
}
