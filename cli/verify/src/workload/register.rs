//! The register workload: clients use objects as compare-and-set registers through any server, and
//! record every operation. Values are unique. After an unknown outcome, a client continues under a
//! new process ID.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use boss_client::Error;
use boss_proto::{ids::Revision, v1};
use tonic::Status;

use super::{
    Stop,
    retry::{REQUEST_TIMEOUT, RequestFailure, classify, is_clock_rejection},
};
use crate::{
    api::{Api, error_info},
    checkers::generate::{Random, choose_action},
    history::{Action, Recorder, RegisterResponse, Version},
    records::record,
};

/// The average number of operations before a client switches servers. It also switches after a
/// failure, or a hung server would soon hold all clients.
const OPERATIONS_AT_ONE_SERVER: usize = 16;
/// The label that holds a value's parity, which filtered watches select on.
pub(super) const PARITY_LABEL: &str = "side";

/// The clients of the register workload.
pub struct Registers {
    recorder: Arc<Recorder>,
    namespace: String,
    keys: usize,
    stop: Stop,
    completed: AtomicUsize,
}

/// Returns the name of a register.
#[must_use]
pub fn name(key: usize) -> String {
    format!("register-{key}")
}

impl Registers {
    /// Creates the workload for an unused namespace.
    #[must_use]
    pub fn new(recorder: Arc<Recorder>, namespace: &str, keys: usize, stop: Stop) -> Self {
        Self {
            recorder,
            namespace: namespace.to_owned(),
            keys,
            stop,
            completed: AtomicUsize::new(0),
        }
    }

    /// Returns how many operations have got a response so far.
    #[must_use]
    pub fn completed(&self) -> usize {
        self.completed.load(Ordering::SeqCst)
    }

    /// Runs one client against the servers until the workload is stopped. The seed determines its
    /// choices.
    pub async fn run(&self, seed: u64, servers: &[Api]) {
        self.run_with_initial_actions(Vec::new(), seed, servers).await;
    }

    /// Like `run`, but first creates and deletes a register. Filtered watches can be checked only
    /// if an object has entered and left a selection, which random choices may not achieve in a
    /// short or slow run.
    pub async fn run_first(&self, seed: u64, servers: &[Api]) {
        let initial_actions =
            vec![Action::Create { value: self.recorder.new_value() }, Action::Delete];
        self.run_with_initial_actions(initial_actions, seed, servers).await;
    }

    async fn run_with_initial_actions(
        &self,
        initial_actions: Vec<Action>,
        seed: u64,
        servers: &[Api],
    ) {
        let mut initial_actions = initial_actions.into_iter().peekable();
        let mut random = Random(seed);
        let mut process = self.recorder.new_process();
        let mut known_revisions = vec![0; self.keys];
        let mut server = random.below(servers.len());
        while initial_actions.peek().is_some() || self.stop.acquire().await {
            if random.below(OPERATIONS_AT_ONE_SERVER) == 0 {
                server = random.below(servers.len());
            }
            let key = if initial_actions.peek().is_some() { 0 } else { random.below(self.keys) };
            let api = &servers[server];
            let action = initial_actions.next().unwrap_or_else(|| {
                choose_action(&mut random, known_revisions[key], self.recorder.new_value())
            });
            let id = api.observed_revision().request_id();
            let request = (action != Action::Read).then_some(&id);
            let register = name(key);
            let invocation = self.recorder.invoke(process, &register, action.clone(), request);
            let pending = perform(api, (&self.namespace, &register), &action, id.clone());
            let outcome = match tokio::time::timeout(REQUEST_TIMEOUT, pending).await {
                Ok(result) => outcome_of(result, &action),
                Err(_) if action == Action::Read => {
                    OperationOutcome::NoEffect("no response".to_owned())
                }
                Err(_) => OperationOutcome::Unknown("no response".to_owned()),
            };
            if !matches!(outcome, OperationOutcome::Response(_)) {
                server = (server + 1) % servers.len();
            }
            match outcome {
                OperationOutcome::Response(response) => {
                    known_revisions[key] = response.known_revision(known_revisions[key]);
                    invocation.ok(response);
                    self.completed.fetch_add(1, Ordering::SeqCst);
                }
                OperationOutcome::NoEffect(reason) => {
                    invocation.fail(reason);
                    tokio::task::yield_now().await;
                }
                OperationOutcome::Refused(reason) => {
                    invocation.refused(reason);
                    tokio::task::yield_now().await;
                }
                OperationOutcome::Unknown(reason) => {
                    invocation.info(reason);
                    process = self.recorder.new_process();
                }
            }
        }
    }
}

async fn perform(
    api: &Api,
    (namespace, name): (&str, &str),
    action: &Action,
    id: v1::RequestId,
) -> Result<RegisterResponse, Status> {
    let object = |value: u64| register(namespace, name, value);
    match *action {
        Action::Read => {
            let (account, at) =
                api.get_with_revision::<v1::ServiceAccount>(namespace, name).await?;
            Ok(RegisterResponse::Read { found: version(&account), at: at.0 })
        }
        Action::Create { value } => changed(api.create_with_id(object(value), id).await?.revision),
        Action::Write { value } => changed(api.update_with_id(object(value), id).await?.revision),
        Action::Cas { from, value } => {
            let mut object = object(value);
            object.metadata.get_or_insert_default().resource_version = from;
            changed(api.update_with_id(object, id).await?.revision)
        }
        Action::Delete => {
            let deleted = api.delete_with_id::<v1::ServiceAccount>(namespace, name, id).await?;
            changed(Revision(deleted.revision))
        }
    }
}

fn register(namespace: &str, name: &str, value: u64) -> v1::ServiceAccount {
    let mut object = record(namespace, name, &value.to_string());
    let parity = if value.is_multiple_of(2) { "even" } else { "odd" };
    object
        .metadata
        .get_or_insert_default()
        .labels
        .insert(PARITY_LABEL.to_owned(), parity.to_owned());
    object
}

#[expect(clippy::unnecessary_wraps, reason = "it is the tail expression of fallible match arms")]
fn changed(revision: Revision) -> Result<RegisterResponse, Status> {
    Ok(RegisterResponse::Changed { revision: revision.0 })
}

/// Reads a register through one server. Returns `None` if it does not exist.
pub async fn read(api: &Api, namespace: &str, key: &str) -> Result<Option<Version>, Status> {
    match api.get_with_revision::<v1::ServiceAccount>(namespace, key).await {
        Ok((account, _)) => Ok(version(&account)),
        Err(status) if matches!(Error::from_status(&status), Error::NotFound(_)) => Ok(None),
        Err(status) => Err(status),
    }
}

/// Returns the value and revision of a register.
#[must_use]
pub fn version(object: &v1::ServiceAccount) -> Option<Version> {
    let metadata = object.metadata.as_ref()?;
    Some(Version {
        value: metadata.labels.get("value")?.parse().ok()?,
        revision: metadata.resource_version,
    })
}

enum OperationOutcome {
    Response(RegisterResponse),
    /// The operation definitely had no effect, for a transient reason.
    NoEffect(String),
    /// The operation was rejected for an unexpected reason.
    Refused(String),
    /// The operation may have taken effect, or may do so later.
    Unknown(String),
}

fn outcome_of(result: Result<RegisterResponse, Status>, action: &Action) -> OperationOutcome {
    let status = match result {
        Ok(response) => return OperationOutcome::Response(response),
        Err(status) => status,
    };
    if *action == Action::Read {
        return match Error::from_status(&status) {
            Error::NotFound(_) => OperationOutcome::Response(RegisterResponse::Read {
                found: None,
                at: error_info(&status).current_revision,
            }),
            error @ (Error::Forbidden(_) | Error::Unauthenticated(_))
                if !is_clock_rejection(&status) =>
            {
                OperationOutcome::Refused(error.to_string())
            }
            // A failed read has no effect, so its outcome is never unknown.
            error => OperationOutcome::NoEffect(error.to_string()),
        };
    }
    match classify(&status) {
        RequestFailure::Absent => OperationOutcome::Response(RegisterResponse::Absent),
        RequestFailure::Exists { current } => {
            OperationOutcome::Response(RegisterResponse::Exists { current })
        }
        RequestFailure::Conflict { current } => {
            OperationOutcome::Response(RegisterResponse::Conflict { current })
        }
        RequestFailure::NoEffect(reason) => OperationOutcome::NoEffect(reason),
        RequestFailure::Refused(reason) => OperationOutcome::Refused(reason),
        RequestFailure::Unknown(reason) => OperationOutcome::Unknown(reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::retry::tests::unauthenticated;

    #[test]
    fn a_read_rejected_due_to_clock_skew_is_transient() {
        let read = |reason| outcome_of(Err(unauthenticated(reason)), &Action::Read);
        assert!(matches!(read("CREDENTIALS_NOT_YET_VALID"), OperationOutcome::NoEffect(_)));
        assert!(matches!(read("UNAUTHENTICATED"), OperationOutcome::Refused(_)));
    }
}
