//! The state of one request between runs of its admission.

use std::time::Duration;

use boss_raft_state::{Digest, View};
use boss_server_access::error::Refusal;
use boss_server_admission::webhooks::{Call, Calls, Response};
use tokio::{
    sync::oneshot::{self, error::TryRecvError},
    time::Instant,
};

use super::{WAIT_MAX, Webhooks};

/// The bounds of the delay before a retry, which grows with the time already waited.
const RETRY_MS_MIN: u32 = 2;
const RETRY_MS_MAX: u32 = 500;
/// The delay before a retry if the webhook has too many calls.
const BUSY_RETRY_MS: u32 = 100;

pub(super) struct Progress {
    /// Every run reads this view. If it is outdated by the end, apply has the write admitted again.
    view: View,
    calls: Calls,
    running: Vec<RunningCall>,
    /// The calls whose webhooks have too many.
    queued: Vec<(Digest, Call)>,
    started: Instant,
}

struct RunningCall {
    id: Digest,
    webhook: String,
    response: oneshot::Receiver<Response>,
}

impl Progress {
    pub(super) fn new(view: View, webhooks: &Webhooks) -> Self {
        let calls = Calls::new(webhooks.0.conditions.clone());
        Self { view, calls, running: Vec::new(), queued: Vec::new(), started: Instant::now() }
    }

    /// Runs admission unless a call is outstanding, and starts the calls that it needs.
    pub(super) fn advance<T>(
        &mut self,
        webhooks: &Webhooks,
        admit: impl Fn(&View, &Calls) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        self.running.retain_mut(|call| match call.response.try_recv() {
            Ok(response) => {
                self.calls.insert(call.id, response);
                false
            }
            Err(error) => error == TryRecvError::Empty,
        });
        let running = self.running.first().map(|call| &call.webhook);
        let webhook = match running.or(self.queued.first().map(|(_, call)| &call.name)) {
            Some(webhook) => webhook.clone(),
            None => match admit(&self.view, &self.calls) {
                Err(Refusal::WebhookPending { webhook, .. }) => webhook,
                result => return result,
            },
        };
        if self.started.elapsed() > WAIT_MAX {
            let problem = format!("the request has waited for webhooks for over {WAIT_MAX:?}");
            return Err(Refusal::WebhookFailed { webhook, problem });
        }
        for (id, call) in
            std::mem::take(&mut self.queued).into_iter().chain(self.calls.take_needed())
        {
            match webhooks.try_acquire(&call) {
                Some(permit) => self.running.push(RunningCall {
                    id,
                    webhook: call.name.clone(),
                    response: webhooks.spawn(call, permit),
                }),
                None => self.queued.push((id, call)),
            }
        }
        Err(self.pending(webhook))
    }

    /// Waits until [`Self::advance`] may make progress. Cancel-safe.
    pub(super) async fn wait(&mut self) {
        if let Some(call) = self.running.last_mut() {
            let id = call.id;
            let response = (&mut call.response).await;
            self.running.pop();
            if let Ok(response) = response {
                return self.calls.insert(id, response);
            }
        }
        tokio::time::sleep(Duration::from_millis(BUSY_RETRY_MS.into())).await;
    }

    fn pending(&self, webhook: String) -> Refusal {
        let waited_ms = u32::try_from(self.started.elapsed().as_millis()).unwrap_or(u32::MAX);
        let min = if self.has_running_calls() { RETRY_MS_MIN } else { BUSY_RETRY_MS };
        Refusal::WebhookPending {
            webhook,
            retry_after_ms: (waited_ms / 2).clamp(min, RETRY_MS_MAX),
        }
    }

    pub(super) fn has_running_calls(&self) -> bool {
        !self.running.is_empty()
    }

    pub(super) fn is_worth_keeping(&self) -> bool {
        self.has_running_calls() || self.calls.has_responses()
    }

    pub(super) fn into_view(self) -> View {
        self.view
    }
}
