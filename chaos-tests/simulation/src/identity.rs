//! The token, permission and quota workloads of a simulation. They record into the same history as
//! the others.

use std::{sync::Arc, time::Duration};

use boss_verify::{
    history::Recorder,
    records::namespace,
    run::Target,
    workload::{
        Stop,
        permissions::{self, Tenants},
        quota::{self, QuotaWorkload},
        tokens::{self, Tokens},
    },
};
use futures_util::future::{LocalBoxFuture, join_all};
use tokio::time::sleep;

const TOKENS: &str = "simulated-tokens";
const PERMISSIONS: &str = "simulated-rights";
const QUOTA: &str = "simulated-quota";
/// The number of quota clients. Several are needed so that they compete for the remaining quota.
const QUOTA_CLIENTS: u64 = 3;
/// The maximum number of polls for the cluster's token signing key.
const KEY_POLLS_MAX: u32 = 600;
const KEY_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Creates the objects that the workloads need, and waits for the signing key.
pub(super) async fn prepare(target: &Target) -> turmoil::Result {
    let api = &target.servers[0];
    for name in [TOKENS, PERMISSIONS, QUOTA] {
        api.create(namespace(name)).await?;
    }
    tokens::prepare(api, TOKENS).await?;
    permissions::prepare(api, PERMISSIONS).await?;
    quota::prepare(api, QUOTA).await?;
    for _ in 0..KEY_POLLS_MAX {
        if api.create_token("first", &[]).await.is_ok() {
            return Ok(());
        }
        sleep(KEY_POLL_INTERVAL).await;
    }
    Err("timed out waiting for the token signing key".into())
}

/// Runs all workloads until they are stopped.
pub(super) async fn work(seed: u64, target: &Target, recorder: &Arc<Recorder>, stop: &Stop) {
    let servers = &target.servers[..];
    let tokens = Tokens::new(recorder.clone(), TOKENS, stop.clone());
    let tenants = Tenants::new(recorder.clone(), PERMISSIONS, stop.clone());
    let quota = QuotaWorkload::new(recorder.clone(), QUOTA, stop.clone());
    let seed = |client: u64| seed.wrapping_add(1_000 + client);
    let mut clients: Vec<LocalBoxFuture<'_, ()>> =
        vec![Box::pin(tokens.run(seed(0), servers)), Box::pin(tenants.run(seed(1), servers))];
    for client in 0..QUOTA_CLIENTS {
        clients.push(Box::pin(quota.run(seed(2 + client), servers)));
    }
    join_all(clients).await;
}
