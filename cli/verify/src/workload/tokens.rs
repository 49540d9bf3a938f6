//! The tokens workload: clients get tokens, present them to any server, revoke them while they are
//! in use, and keep presenting tokens that were revoked long ago.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError},
};

use boss_proto::v1::{self, revoke_request::Target};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::{
    Stop,
    retry::{BACKOFF, REQUEST_TIMEOUT, RequestFailure, classify, is_clock_rejection, with_retries},
};
use crate::{
    api::Api,
    checkers::generate::Random,
    history::{Call, Recorder, Reply},
    records::record,
};

/// The group of this workload's token holders. It has no other members.
const GROUP: &str = "chaos-bearers";
/// How often a token is presented before its revocation, and again during it.
const USES: usize = 3;
/// The number of revoked tokens that are kept and occasionally presented.
const REVOKED_MAX: usize = 64;

/// A token of the workload. Its text is never written to a history.
#[derive(Clone)]
struct Token {
    number: u64,
    id: String,
    text: String,
}

/// The clients of the tokens workload.
pub struct Tokens {
    recorder: Arc<Recorder>,
    namespace: String,
    stop: Stop,
    revoked: Mutex<VecDeque<Token>>,
}

/// Grants the token holders permission to list and create in the namespace, which must exist.
pub async fn prepare(api: &Api, namespace: &str) -> Result<(), Status> {
    let metadata = || {
        let name = "bearers".to_owned();
        let namespace = namespace.to_owned();
        Some(v1::ObjectMeta { name, namespace, ..v1::ObjectMeta::default() })
    };
    let to_strings = |to_strings: &[&str]| to_strings.iter().map(ToString::to_string).collect();
    let rule = v1::PolicyRule {
        verbs: to_strings(&["list", "create"]),
        resources: to_strings(&["serviceaccounts"]),
        ..v1::PolicyRule::default()
    };
    api.create(v1::Role { metadata: metadata(), rules: vec![rule], ..v1::Role::default() }).await?;
    let subject =
        v1::Subject { kind: "Group".to_owned(), name: GROUP.to_owned(), ..v1::Subject::default() };
    let binding = v1::RoleBinding {
        metadata: metadata(),
        role_ref: Some(v1::RoleRef {
            kind: "Role".to_owned(),
            name: "bearers".to_owned(),
            ..Default::default()
        }),
        subjects: vec![subject],
        ..v1::RoleBinding::default()
    };
    api.create(binding).await.map(drop)
}

impl Tokens {
    /// Creates the workload for a prepared namespace.
    #[must_use]
    pub fn new(recorder: Arc<Recorder>, namespace: &str, stop: Stop) -> Self {
        Self { recorder, namespace: namespace.to_owned(), stop, revoked: Mutex::default() }
    }

    /// Runs one client until the workload is stopped. The seed determines its choices.
    pub async fn run(&self, seed: u64, servers: &[Api]) {
        let mut random = Random(seed);
        while self.stop.acquire().await {
            let Some(token) = self.request_token(&mut random, servers).await else {
                sleep(BACKOFF).await;
                continue;
            };
            self.present_repeatedly(&token, random.next_u64(), servers).await;
            // Use the token concurrently with its revocation. Each request must be ordered either
            // before or after it.
            let revoke_seed = random.next_u64();
            let present_seed = random.next_u64();
            tokio::join!(
                self.revoke(&token, revoke_seed, servers),
                self.present_repeatedly(&token, present_seed, servers)
            );
            let mut bearer = Bearer {
                workload: self,
                process: self.recorder.new_process(),
                random: Random(random.next_u64()),
            };
            for api in servers {
                bearer.present(&token, api).await;
            }
            self.store_revoked(token);
            for _ in 0..USES {
                let Some(old) = self.revoked_token(random.below(REVOKED_MAX)) else { break };
                bearer.present(&old, &servers[random.below(servers.len())]).await;
            }
        }
    }

    /// Gets a token for a new user, so that revoking the user revokes exactly this token.
    async fn request_token(&self, random: &mut Random, servers: &[Api]) -> Option<Token> {
        let number = self.recorder.new_value();
        let send = async |api: &Api| api.create_token(&user(number), &[GROUP]).await;
        match with_retries(random, servers, send).await {
            Ok(created) => Some(Token { number, id: created.token_id, text: created.token }),
            // A cluster that has just started cannot sign tokens yet. Record the failure, so that a
            // run without any token does not look like a run without this workload.
            Err(failure) => {
                let call = Call::Show { token: number, writes: false };
                let invocation = self.recorder.call(self.recorder.new_process(), call, None);
                invocation.fail(format!("failed to get a token: {failure:?}"));
                None
            }
        }
    }

    async fn revoke(&self, token: &Token, seed: u64, servers: &[Api]) {
        let mut random = Random(seed);
        let target = match random.below(2) {
            0 => Target::TokenId(token.id.clone()),
            _ => Target::User(user(token.number)),
        };
        let invocation = self.recorder.call(
            self.recorder.new_process(),
            Call::Revoke { token: token.number },
            None,
        );
        match with_retries(&mut random, servers, async |api: &Api| api.revoke(target.clone()).await)
            .await
        {
            Ok(revision) => invocation.reply(Reply::Done { revision }),
            Err(RequestFailure::NoEffect(reason)) => invocation.fail(reason),
            Err(RequestFailure::Unknown(reason)) => invocation.info(reason),
            Err(other) => invocation.refused(format!("{other:?}")),
        }
    }

    async fn present_repeatedly(&self, token: &Token, seed: u64, servers: &[Api]) {
        let mut bearer =
            Bearer { workload: self, process: self.recorder.new_process(), random: Random(seed) };
        for _ in 0..USES {
            let api = &servers[bearer.random.below(servers.len())];
            bearer.present(token, api).await;
        }
    }

    fn store_revoked(&self, token: Token) {
        let mut revoked = self.revoked.lock().unwrap_or_else(PoisonError::into_inner);
        revoked.push_back(token);
        if revoked.len() > REVOKED_MAX {
            revoked.pop_front();
        }
    }

    fn revoked_token(&self, number: usize) -> Option<Token> {
        let revoked = self.revoked.lock().unwrap_or_else(PoisonError::into_inner);
        (!revoked.is_empty()).then(|| revoked[number % revoked.len()].clone())
    }
}

fn user(token: u64) -> String {
    format!("bearer-{token}")
}

/// A client that presents tokens, one at a time.
struct Bearer<'a> {
    workload: &'a Tokens,
    process: u64,
    random: Random,
}

impl Bearer<'_> {
    async fn present(&mut self, token: &Token, api: &Api) {
        let recorder = &self.workload.recorder;
        let namespace = &self.workload.namespace;
        let api = api.with_token(&*token.text);
        let writes = self.random.below(2) == 0;
        let id = api.observed_revision().request_id();
        let call = Call::Show { token: token.number, writes };
        let invocation = recorder.call(self.process, call, writes.then_some(&id));
        let pending = async {
            if writes {
                let object = record(namespace, &format!("t-{}", recorder.new_value()), "x");
                return api
                    .create_with_id(object, id.clone())
                    .await
                    .map(|written| Reply::Done { revision: written.revision.0 });
            }
            let page =
                api.list_page::<v1::ServiceAccount>(namespace, 1, prost::bytes::Bytes::new()).await;
            page.map(|(_, _, revision)| Reply::Seen { revision: revision.0 })
        };
        match timeout(REQUEST_TIMEOUT, pending).await {
            Ok(Ok(reply)) => invocation.reply(reply),
            Ok(Err(status)) if is_clock_rejection(&status) => invocation.fail(status.to_string()),
            Ok(Err(status)) if status.code() == Code::Unauthenticated => {
                invocation.reply(Reply::Denied)
            }
            // A failed read has no effect, so its outcome is never unknown.
            Err(_) if !writes => invocation.fail("no response"),
            Err(_) => {
                invocation.info("no response");
                self.process = recorder.new_process();
            }
            Ok(Err(status)) => match classify(&status) {
                RequestFailure::NoEffect(reason) => invocation.fail(reason),
                RequestFailure::Unknown(reason) if !writes => invocation.fail(reason),
                RequestFailure::Unknown(reason) => {
                    invocation.info(reason);
                    self.process = recorder.new_process();
                }
                other => invocation.refused(format!("{other:?}")),
            },
        }
    }
}
