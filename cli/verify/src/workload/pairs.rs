//! The pairs workload: clients update both objects of a pair in one transaction, and read all pairs
//! at once.

use std::sync::Arc;

use boss_client::{Client, Error};
use boss_proto::{kind::Kind, object::Resource, v1};
use tokio::time::timeout;
use tonic::Status;

use super::{
    Stop,
    retry::{REQUEST_TIMEOUT, RequestFailure, classify},
};
use crate::{
    api::Api,
    checkers::{generate::Random, pairs::MISSING},
    history::{Call, Recorder, Reply},
    records::{name_of, record},
};

/// The number of pairs. It is small, so that clients contend.
pub const PAIRS: u64 = 3;

/// One object of a pair, as it was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PairMember {
    value: u64,
    revision: u64,
}

/// The placeholder for a missing object.
const MISSING_MEMBER: PairMember = PairMember { value: MISSING, revision: 0 };

/// The clients of the pairs workload.
pub struct Pairs {
    recorder: Arc<Recorder>,
    namespace: String,
    stop: Stop,
}

/// Creates all pairs with the value 0. Their namespace must exist and be empty.
pub async fn prepare(client: &Client, namespace: &str) -> Result<(), Error> {
    for pair in 0..PAIRS {
        for side in SIDES {
            client.create(object(namespace, pair, side, 0).into_object()).await?;
        }
    }
    Ok(())
}

const SIDES: [&str; 2] = ["left", "right"];

fn name(pair: u64, side: &str) -> String {
    format!("pair-{pair}-{side}")
}

fn object(namespace: &str, pair: u64, side: &str, value: u64) -> v1::ServiceAccount {
    record(namespace, &name(pair, side), &value.to_string())
}

impl Pairs {
    /// Creates the workload for pairs that were prepared and not modified since.
    #[must_use]
    pub fn new(recorder: Arc<Recorder>, namespace: &str, stop: Stop) -> Self {
        Self { recorder, namespace: namespace.to_owned(), stop }
    }

    /// Runs one client until the workload is stopped. The seed determines its choices.
    pub async fn run(&self, seed: u64, servers: &[Api]) {
        let mut random = Random(seed);
        let mut process = self.recorder.new_process();
        while self.stop.acquire().await {
            let api = &servers[random.below(servers.len())];
            let Some(members) = self.read_all(process, api).await else {
                tokio::task::yield_now().await;
                continue;
            };
            let pair = random.next_u64() % PAIRS;
            let api = &servers[random.below(servers.len())];
            if !self
                .set(process, api, pair, members.get(2 * pair as usize..2 * pair as usize + 2))
                .await
            {
                process = self.recorder.new_process();
            }
        }
        // Always end with a read, however short the run was, so that the final state is checked.
        drop(self.read_all(process, &servers[random.below(servers.len())]).await);
    }

    async fn read_all(&self, process: u64, api: &Api) -> Option<Vec<PairMember>> {
        let invocation = self.recorder.call(process, Call::Look, None);
        match timeout(REQUEST_TIMEOUT, api.list::<v1::ServiceAccount>(&self.namespace)).await {
            Ok(Ok((objects, revision))) => {
                let members = members(&objects);
                let values = members.chunks(2).map(|pair| (pair[0].value, pair[1].value)).collect();
                invocation.reply(Reply::Pairs { revision: revision.0, values });
                Some(members)
            }
            Ok(Err(status)) => {
                invocation.fail(status.to_string());
                None
            }
            Err(_) => {
                invocation.fail("no response");
                None
            }
        }
    }

    /// Tries to update a pair, and returns whether the outcome is known.
    async fn set(
        &self,
        process: u64,
        api: &Api,
        pair: u64,
        members: Option<&[PairMember]>,
    ) -> bool {
        let Some([left, right]) = members else { return true };
        let value = self.recorder.new_value();
        let (compare, success) =
            transaction(&self.namespace, pair, [left.revision, right.revision], value);
        let id = api.observed_revision().request_id();
        let invocation =
            self.recorder.call(process, Call::Set { pair, from: left.value, value }, Some(&id));
        match timeout(REQUEST_TIMEOUT, api.txn_with_id(compare, success, id)).await {
            Ok(Ok(response)) if response.succeeded => {
                invocation.reply(Reply::Done { revision: response.revision })
            }
            Ok(Ok(_)) => invocation.reply(Reply::Changed),
            Ok(Err(status)) => match classify(&status) {
                RequestFailure::NoEffect(reason) => invocation.fail(reason),
                RequestFailure::Unknown(reason) => {
                    invocation.info(reason);
                    return false;
                }
                RequestFailure::Refused(reason) => invocation.refused(reason),
                RequestFailure::Conflict { .. } => invocation.reply(Reply::Changed),
                // No client creates or deletes pairs, so the checker reports these replies.
                RequestFailure::Absent => invocation.reply(Reply::Absent),
                RequestFailure::Exists { .. } => invocation.reply(Reply::Exists),
            },
            Err(_) => {
                invocation.info("no response");
                return false;
            }
        }
        true
    }
}

/// Returns both values of each pair, as in [`Reply::Pairs`], and the revision of the list.
pub async fn values(api: &Api, namespace: &str) -> Result<(Vec<(u64, u64)>, u64), Status> {
    let (objects, revision) = api.list::<v1::ServiceAccount>(namespace).await?;
    Ok((
        members(&objects).chunks(2).map(|pair| (pair[0].value, pair[1].value)).collect(),
        revision.0,
    ))
}

/// Arranges the listed objects by pair, left before right.
fn members(objects: &[v1::ServiceAccount]) -> Vec<PairMember> {
    let mut members = vec![MISSING_MEMBER; 2 * PAIRS as usize];
    for object in objects {
        let metadata = object.metadata.as_ref();
        let names = (0..PAIRS).flat_map(|pair| SIDES.map(|side| name(pair, side)));
        let Some(index) = names.into_iter().position(|expected| expected == name_of(metadata))
        else {
            continue;
        };
        let value = metadata
            .and_then(|metadata| metadata.labels.get("value")?.parse().ok())
            .unwrap_or(MISSING);
        members[index] = PairMember {
            value,
            revision: metadata.map_or(0, |metadata| metadata.resource_version),
        };
    }
    members
}

fn transaction(
    namespace: &str,
    pair: u64,
    revisions: [u64; 2],
    value: u64,
) -> (Vec<v1::Compare>, Vec<v1::TxnOperation>) {
    let key = |side: &str| v1::ObjectKey {
        kind: Kind::ServiceAccount.to_string(),
        namespace: namespace.to_owned(),
        name: name(pair, side),
    };
    let compare = SIDES.iter().zip(revisions).map(|(side, revision)| v1::Compare {
        key: Some(key(side)),
        condition: Some(v1::compare::Condition::ResourceVersion(revision)),
    });
    let update = SIDES.iter().map(|side| {
        let object = Some(object(namespace, pair, side, value).into_object());
        let update = v1::UpdateRequest { object, ..v1::UpdateRequest::default() };
        v1::TxnOperation { operation: Some(v1::txn_operation::Operation::Update(update)) }
    });
    (compare.collect(), update.collect())
}
