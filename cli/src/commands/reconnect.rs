//! Reconnects to a running program after a lost connection: decides how long to retry, and informs
//! the user meanwhile.

use std::time::Duration;

use boss_base::clock::{Clock, SystemClock};
use boss_client::sandbox::Error;
use bossctl_args::OnDisconnect;
use bossctl_runtime::terminal;

use super::keyboard::Keyboard;

/// The time to retry the first connection. A server may not know yet that the pod has just started
/// on its node.
const FIRST_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The retry state across successive connections to one program.
pub(super) struct Reconnector {
    timeout: Duration,
    /// The time to retry the first connection during an outage.
    pub(super) first_timeout: Duration,
    lost_at: Option<Duration>,
    has_warned: bool,
}

impl Reconnector {
    pub(super) fn new(on_disconnect: OnDisconnect) -> Self {
        Self {
            timeout: on_disconnect.reconnect_timeout(),
            first_timeout: FIRST_CONNECT_TIMEOUT,
            lost_at: None,
            has_warned: false,
        }
    }

    /// Resets the state after data was received from the program again.
    pub(super) fn reset(&mut self) {
        self.lost_at = None;
        self.has_warned = false;
    }

    /// Waits before the next attempt, and returns whether the user detached meanwhile. Returns the
    /// error if it is permanent or the timeout has passed.
    pub(super) async fn wait_before_retry(
        &mut self,
        error: Error,
        was_connected: bool,
        keyboard: Option<&mut Keyboard>,
    ) -> Result<bool, Error> {
        let now = SystemClock.boottime();
        let lost_for = now.saturating_sub(*self.lost_at.get_or_insert(now));
        let is_refused = error.api().is_some_and(|error| error.detail().reason == "NODE_REFUSED");
        let first_timeout = if is_refused { FIRST_CONNECT_TIMEOUT } else { self.first_timeout };
        let timeout = if was_connected { self.timeout } else { first_timeout };
        if !error.is_transient() || lost_for > timeout {
            return Err(error);
        }
        if was_connected && !self.has_warned {
            let remaining = humantime::format_duration(timeout);
            terminal::note(&format!("\r\ninterrupted: {error}\r\ntrying again for {remaining}\r"));
            self.has_warned = true;
        }
        let Some(keyboard) = keyboard else {
            tokio::time::sleep(RETRY_DELAY).await;
            return Ok(false);
        };
        Ok(tokio::time::timeout(RETRY_DELAY, keyboard.wait_for_detach()).await.is_ok())
    }
}
