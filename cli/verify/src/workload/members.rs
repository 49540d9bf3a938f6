//! The set workload: clients add and remove members, and list them in pages. They retry with the
//! same request ID until they get a response, and sometimes once more after that.

use std::{sync::Arc, time::Duration};

use boss_proto::v1;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::{
    Stop,
    retry::{BACKOFF, REQUEST_TIMEOUT, RequestFailure, with_retries},
};
use crate::{
    api::Api,
    checkers::generate::Random,
    history::{Call, Recorder, Reply},
    records::{name_of, record},
};

/// The page size. It is small, so that a list has many pages.
const PAGE_SIZE: u32 = 10;
/// The most members that one client has at a time, which keeps lists short.
const MEMBERS_PER_CLIENT_MAX: usize = 25;
/// The time within which a server without faults must respond, even right after a restart.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The clients of one set.
pub struct Members {
    recorder: Arc<Recorder>,
    namespace: String,
    stop: Stop,
}

impl Members {
    /// Creates an empty set. Its namespace must exist and be empty.
    #[must_use]
    pub fn new(recorder: Arc<Recorder>, namespace: &str, stop: Stop) -> Self {
        Self { recorder, namespace: namespace.to_owned(), stop }
    }

    /// Runs one client until the workload is stopped. The seed determines its choices.
    pub async fn run(&self, seed: u64, servers: &[Api]) {
        let mut random = Random(seed);
        let mut process = self.recorder.new_process();
        let mut owned: Vec<String> = Vec::new();
        while self.stop.acquire().await {
            let outcome = match random.below(10) {
                0..5 if owned.len() < MEMBERS_PER_CLIENT_MAX => {
                    let name = format!("m-{}", self.recorder.new_value());
                    let outcome = self.add(process, &name, &mut random, servers).await;
                    if outcome == CallOutcome::Done {
                        owned.push(name);
                    }
                    outcome
                }
                5..8 if !owned.is_empty() => {
                    let name = owned.swap_remove(random.below(owned.len()));
                    self.remove(process, &name, &mut random, servers).await
                }
                _ => self.list(process, &servers[random.below(servers.len())]).await,
            };
            if outcome == CallOutcome::Unknown {
                process = self.recorder.new_process();
            }
        }
    }

    async fn add(
        &self,
        process: u64,
        name: &str,
        random: &mut Random,
        servers: &[Api],
    ) -> CallOutcome {
        let id = servers[0].observed_revision().request_id();
        let send = async |api: &Api| {
            Ok(api.create_with_id(record(&self.namespace, name, "x"), id.clone()).await?.revision.0)
        };
        self.send_and_record(
            process,
            (Call::Add { name: name.to_owned() }, &id),
            random,
            servers,
            send,
        )
        .await
    }

    async fn remove(
        &self,
        process: u64,
        name: &str,
        random: &mut Random,
        servers: &[Api],
    ) -> CallOutcome {
        let id = servers[0].observed_revision().request_id();
        let send = async |api: &Api| {
            Ok(api
                .delete_with_id::<v1::ServiceAccount>(&self.namespace, name, id.clone())
                .await?
                .revision)
        };
        self.send_and_record(
            process,
            (Call::Remove { name: name.to_owned() }, &id),
            random,
            servers,
            send,
        )
        .await
    }

    async fn send_and_record(
        &self,
        process: u64,
        (call, id): (Call, &v1::RequestId),
        random: &mut Random,
        servers: &[Api],
        send: impl AsyncFn(&Api) -> Result<u64, Status>,
    ) -> CallOutcome {
        let is_add = matches!(call, Call::Add { .. });
        let invocation = self.recorder.call(process, call, Some(id));
        let mut result = with_retries(random, servers, &send).await;
        // Sometimes resend an acknowledged request, which must get the same response.
        if result.is_ok() && random.below(8) == 0 {
            result = match with_retries(random, servers, &send).await {
                Ok(repeated) if Ok(repeated) != result => {
                    Err(RequestFailure::Exists { current: repeated })
                }
                Err(RequestFailure::NoEffect(_) | RequestFailure::Unknown(_)) => result,
                repeated => repeated,
            };
        }
        match result {
            Ok(revision) => {
                invocation.reply(Reply::Done { revision });
                CallOutcome::Done
            }
            Err(failure) => failure
                .record(invocation, if is_add { Reply::Exists } else { Reply::Absent })
                .map_or(CallOutcome::Unknown, |_| CallOutcome::Refused),
        }
    }

    async fn list(&self, process: u64, api: &Api) -> CallOutcome {
        let invocation = self.recorder.call(process, Call::List, None);
        match members_with_timeout(api, &self.namespace).await {
            Ok(reply) => invocation.reply(reply),
            Err(reason) => invocation.fail(reason),
        }
        // A list has no effect, so its outcome is never unknown.
        CallOutcome::Refused
    }
}

/// Lists all members through one server after the faults are over, retrying until it responds.
/// Returns the last error if it never does.
pub async fn final_list(recorder: &Recorder, api: &Api, namespace: &str) -> Result<(), String> {
    let invocation = recorder.call(recorder.new_process(), Call::List, None);
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        match members_with_timeout(api, namespace).await {
            Ok(reply) => {
                invocation.reply(reply);
                return Ok(());
            }
            Err(reason) if Instant::now() >= deadline => {
                invocation.fail(reason.clone());
                return Err(reason);
            }
            Err(_) => sleep(BACKOFF).await,
        }
    }
}

async fn members_with_timeout(api: &Api, namespace: &str) -> Result<Reply, String> {
    match timeout(2 * REQUEST_TIMEOUT, members(api, namespace)).await {
        Ok(Ok((names, revision))) => Ok(Reply::Members { revision, names }),
        Ok(Err(status)) => Err(status.to_string()),
        Err(_) => Err("no response".to_owned()),
    }
}

/// Returns all members and the revision of the list.
pub async fn members(api: &Api, namespace: &str) -> Result<(Vec<String>, u64), Status> {
    let mut names = Vec::new();
    let mut token = prost::bytes::Bytes::new();
    loop {
        let (page, next, revision) =
            api.list_page::<v1::ServiceAccount>(namespace, PAGE_SIZE, token).await?;
        names.extend(page.iter().map(|account| name_of(account.metadata.as_ref()).to_owned()));
        if next.is_empty() {
            return Ok((names, revision.0));
        }
        token = next;
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CallOutcome {
    Done,
    Refused,
    Unknown,
}
