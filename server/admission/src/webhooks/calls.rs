//! The webhook calls of one request, and the inputs that must stay the same each time that its
//! admission runs.

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use boss_proto::{ids::Uid, v1::WebhookEndpoint};
use boss_raft_state::Digest;
use boss_schema::{Expression, ExpressionError};
use boss_server_access::error::Refusal;
use prost::Message;
use serde_json::Value;

use crate::LeaderInputs;

/// The variables of a match condition.
pub(crate) const VARIABLES: [&str; 3] = ["object", "oldObject", "request"];
/// The cache of match conditions is emptied at this size.
const CONDITIONS_MAX: usize = 1_024;

/// One call of a webhook.
pub struct Call {
    /// The webhook's name, for errors and limits.
    pub name: String,
    /// The URL or Service to call.
    pub endpoint: WebhookEndpoint,
    /// The time limit of the whole call.
    pub timeout: Duration,
    /// An `AdmissionReview` or a `ConversionReview`, without `request.uid`.
    pub review: Value,
}

/// The `response` of a review, or the reason why the call failed.
pub type Response = Result<Arc<Value>, String>;

/// The responses that admission has received for one request, and the calls that it still needs.
#[derive(Default)]
pub struct Calls {
    responses: BTreeMap<Digest, Response>,
    needed: RefCell<BTreeMap<Digest, Call>>,
    uids: RefCell<Vec<Uid>>,
    now_ms: OnceCell<u64>,
    pub(super) conditions: Conditions,
}

impl Calls {
    /// Starts the calls of one request, with a shared cache of match conditions.
    pub fn new(conditions: Conditions) -> Self {
        Self { conditions, ..Self::default() }
    }

    /// Runs admission with these responses, and with the time and the uids of its first run, so
    /// that it builds the same reviews again.
    pub fn replay<T>(
        &self,
        inputs: LeaderInputs<'_>,
        admit: impl FnOnce(LeaderInputs<'_>) -> T,
    ) -> T {
        let next = Cell::new(0);
        let uid = || {
            let index = next.replace(next.get() + 1);
            let mut uids = self.uids.borrow_mut();
            if index == uids.len() {
                uids.push((inputs.uid)());
            }
            uids[index].clone()
        };
        let now_ms = *self.now_ms.get_or_init(|| inputs.now_ms);
        admit(LeaderInputs { uid: &uid, now_ms, webhooks: Some(self), ..inputs })
    }

    /// Returns the response to exactly this call, or records that the call is needed. `owner`
    /// distinguishes webhooks with the same name.
    pub(super) fn response(&self, owner: &str, call: Call) -> Result<Response, Refusal> {
        let review = call.review.to_string();
        let endpoint = call.endpoint.encode_to_vec();
        let id =
            Digest::of(&[owner.as_bytes(), call.name.as_bytes(), &endpoint, review.as_bytes()]);
        if let Some(response) = self.responses.get(&id) {
            return Ok(response.clone());
        }
        let refusal = pending(&call.name);
        self.needed.borrow_mut().insert(id, call);
        Err(refusal)
    }

    /// Takes the calls that the last run needed, by id.
    pub fn take_needed(&mut self) -> BTreeMap<Digest, Call> {
        self.needed.take()
    }

    /// Records the response to a call, for the next run of admission.
    pub fn insert(&mut self, id: Digest, response: Response) {
        self.responses.insert(id, response);
    }

    /// Whether any webhook has been called.
    pub fn has_responses(&self) -> bool {
        !self.responses.is_empty()
    }
}

pub(super) fn pending(webhook: &str) -> Refusal {
    Refusal::WebhookPending { webhook: webhook.to_owned(), retry_after_ms: 0 }
}

/// Collects independent results. Continues past those that wait for a webhook, so that all their
/// calls are made in parallel.
pub(crate) fn try_all<T>(
    results: impl Iterator<Item = Result<T, Refusal>>,
) -> Result<Vec<T>, Refusal> {
    let mut values = Vec::new();
    let mut pending = None;
    for result in results {
        match result {
            Ok(value) => values.push(value),
            Err(refusal @ Refusal::WebhookPending { .. }) => pending = Some(refusal),
            Err(refusal) => return Err(refusal),
        }
    }
    pending.map_or(Ok(values), Err)
}

/// A cache of compiled match conditions. Clones share it.
#[derive(Clone, Default)]
pub struct Conditions(Arc<Mutex<HashMap<String, Arc<Expression>>>>);

impl Conditions {
    pub(super) fn compile(&self, source: &str) -> Result<Arc<Expression>, ExpressionError> {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(expression) = cache.get(source) {
            return Ok(Arc::clone(expression));
        }
        if cache.len() == CONDITIONS_MAX {
            cache.clear();
        }
        let expression = Arc::new(Expression::compile(source, &VARIABLES)?);
        cache.insert(source.to_owned(), Arc::clone(&expression));
        Ok(expression)
    }
}
