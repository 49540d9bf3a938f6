//! Directory watches whose events a client polls, as E2B's synchronous Python SDK does. They do not
//! survive a restart of this process.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use boss_base::{sealing, tasks::OnExit};
use futures_util::{StreamExt, stream::BoxStream};
use http::StatusCode;
use tokio::sync::Notify;

use super::{
    Problem, SandboxRequest,
    filesystem::{Event, overflow},
};

/// The maximum number of watchers per sandbox. The cluster also limits each caller's streams.
const WATCHERS_MAX: usize = 32;
/// The maximum number of events buffered between two polls.
const EVENTS_MAX: usize = 4_096;
/// A watcher that is not polled for this long is removed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// The watchers, keyed by sandbox id and an unguessable id.
#[derive(Clone, Default)]
pub(super) struct Watchers(Arc<Mutex<HashMap<(String, String), Watcher>>>);

#[derive(Default)]
struct Watcher {
    events: Vec<Event>,
    /// The error to report after the buffered events.
    failure: Option<Problem>,
    /// Notified when the watcher is polled or removed.
    activity: Arc<Notify>,
}

impl Watchers {
    fn lock(&self) -> MutexGuard<'_, HashMap<(String, String), Watcher>> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    pub(super) fn start(
        &self,
        context: &SandboxRequest,
        events: BoxStream<'static, Result<Event, Problem>>,
    ) -> Result<String, Problem> {
        let random = sealing::random::<16>();
        let random = random
            .map_err(|error| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
        let id = format!("{:032x}", u128::from_be_bytes(random));
        let key = key(context, &id);
        let watcher = Watcher::default();
        let activity = Arc::clone(&watcher.activity);
        let mut all = self.lock();
        if all.keys().filter(|(uid, _)| *uid == key.0).count() >= WATCHERS_MAX {
            let message = format!("a sandbox is limited to {WATCHERS_MAX} watchers: stop one");
            return Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, message));
        }
        all.insert(key.clone(), watcher);
        drop(all);
        let watchers = self.clone();
        let shutdown = context.api.tasks().token();
        context.api.tasks().spawn("e2b watcher", OnExit::Log, async move {
            let is_polled = async {
                while tokio::time::timeout(IDLE_TIMEOUT, activity.notified()).await.is_ok()
                    && watchers.lock().contains_key(&key)
                {}
            };
            let collect = async {
                watchers.collect(&key, events).await;
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = is_polled => {}
                () = collect => {}
                () = shutdown.cancelled() => {}
            }
            watchers.lock().remove(&key);
        });
        Ok(id)
    }

    async fn collect(
        &self,
        key: &(String, String),
        mut events: BoxStream<'static, Result<Event, Problem>>,
    ) {
        while let Some(next) = events.next().await {
            let mut all = self.lock();
            let Some(watcher) = all.get_mut(key) else { return };
            match next {
                Ok(event) if watcher.events.len() < EVENTS_MAX => watcher.events.push(event),
                other => {
                    watcher.failure = Some(other.err().unwrap_or_else(overflow));
                    return;
                }
            }
        }
    }

    pub(super) fn take_events(
        &self,
        context: &SandboxRequest,
        id: &str,
    ) -> Result<Vec<Event>, Problem> {
        let mut all = self.lock();
        let watcher = all.get_mut(&key(context, id)).ok_or_else(not_found)?;
        watcher.activity.notify_one();
        match &watcher.failure {
            Some(failure) if watcher.events.is_empty() => Err(failure.clone()),
            _ => Ok(std::mem::take(&mut watcher.events)),
        }
    }

    pub(super) fn remove(&self, context: &SandboxRequest, id: &str) -> Result<(), Problem> {
        self.lock().remove(&key(context, id)).ok_or_else(not_found)?.activity.notify_one();
        Ok(())
    }
}

fn key(context: &SandboxRequest, id: &str) -> (String, String) {
    (context.sandbox.uid().map(ToString::to_string).unwrap_or_default(), id.to_owned())
}

fn not_found() -> Problem {
    Problem::not_found("watcher not found: it was stopped, or its server has restarted")
}
