//! Limits the total disk space of the logs of exited sandboxes, because pods that are never deleted
//! would otherwise fill the node's disk. The namespace that has most loses its oldest logs first; the
//! newest log is always kept, whatever its size.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use boss_sandbox::{
    SandboxId,
    files::Exit,
    logs::{self, bytes},
};

use super::Monitored;
use crate::SandboxStore;

/// Tracks the logs of exited sandboxes. Clones share the limit, so all providers of a node have one
/// budget.
#[derive(Clone)]
pub struct EndedLogs {
    bytes_max: u64,
    retained: Arc<Mutex<RetainedLogs>>,
}

#[derive(Default)]
struct RetainedLogs {
    /// The providers whose sandboxes from previous agents have been counted.
    scanned_providers: BTreeSet<String>,
    /// The logs, ordered by exit time.
    logs: BTreeMap<(u64, SandboxId), Log>,
}

struct Log {
    namespace: String,
    bytes: u64,
}

impl EndedLogs {
    /// Creates a tracker with this total size limit; 0 means no limit.
    #[must_use]
    pub fn with_limit(bytes_max: u64) -> Self {
        Self { bytes_max, retained: Arc::default() }
    }

    /// Stops tracking a log that was removed with its directory.
    pub(super) fn forget(&self, id: &SandboxId) {
        self.retained().logs.retain(|(_, other), _| other != id);
    }

    /// Marks the provider as scanned. Returns true the first time.
    fn mark_scanned(&self, provider: &str) -> bool {
        self.retained().scanned_providers.insert(provider.to_owned())
    }

    fn add(&self, key: (u64, SandboxId), log: Log) {
        self.retained().logs.insert(key, log);
    }

    fn take_excess(&self) -> Vec<SandboxId> {
        self.retained().take_excess(self.bytes_max)
    }

    fn retained(&self) -> MutexGuard<'_, RetainedLogs> {
        self.retained.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Monitored {
    /// Enforces the size limit. Must be called whenever a sandbox exits.
    pub(super) fn limit_ended_logs(&self, id: &SandboxId, exit: &Exit) {
        let ended_logs = &self.settings.ended_logs;
        let bytes_max = ended_logs.bytes_max;
        if bytes_max == 0 {
            return;
        }
        if ended_logs.mark_scanned(self.provider.name()) {
            self.existing_ended_logs().into_iter().for_each(|(key, log)| ended_logs.add(key, log));
        }
        ended_logs.add((exit.finished_at_us, id.clone()), self.log(id));
        let now_us = self.settings.clock.unix_millis() * 1_000;
        for id in ended_logs.take_excess() {
            let notice = format!(
                "[boss: the log was removed: the logs of terminated pods are limited to {} MiB on this node, see ended_logs_mib]",
                bytes_max >> 20
            );
            if let Err(error) = logs::replace(&self.dir(&id), id.attempt, &notice, now_us) {
                tracing::warn!(sandbox = %id, %error, "cannot remove the log of an exited sandbox");
            }
        }
    }

    fn existing_ended_logs(&self) -> Vec<((u64, SandboxId), Log)> {
        let ended = self.list(None).unwrap_or_default().into_iter().filter_map(|id| {
            let exit = self.read_exit(&id).ok().flatten()?;
            let log = self.log(&id);
            Some(((exit.finished_at_us, id), log))
        });
        ended.collect()
    }

    fn log(&self, id: &SandboxId) -> Log {
        let namespace = self.read_plan(id).ok().flatten().map(|plan| plan.spec.namespace);
        Log { namespace: namespace.unwrap_or_default(), bytes: bytes(&self.dir(id)) }
    }
}

impl RetainedLogs {
    /// Removes and returns entries until the rest fit.
    fn take_excess(&mut self, bytes_max: u64) -> Vec<SandboxId> {
        let mut excess = Vec::new();
        while self.logs.values().map(|log| log.bytes).sum::<u64>() > bytes_max {
            let mut totals: BTreeMap<&str, u64> = BTreeMap::new();
            for log in self.logs.values() {
                *totals.entry(&log.namespace).or_default() += log.bytes;
            }
            let most = totals.values().copied().max();
            let mut older = self.logs.iter().take(self.logs.len() - 1);
            let is_of_largest = |log: &Log| totals.get(&*log.namespace).copied() == most;
            let Some((key, _)) = older.find(|(_, log)| is_of_largest(log)) else { break };
            let key = key.clone();
            self.logs.remove(&key);
            excess.push(key.1);
        }
        excess
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the indexes of the logs that are removed, of logs that are given oldest first.
    fn removed(logs: &[(&str, u64)], bytes_max: u64) -> Vec<u32> {
        let retained = EndedLogs::with_limit(bytes_max);
        for ((namespace, bytes), attempt) in logs.iter().zip(0..) {
            let id = SandboxId { uid: "pod".to_owned(), attempt };
            let log = Log { namespace: (*namespace).to_owned(), bytes: *bytes };
            // Each provider has a clone.
            retained.clone().add((attempt.into(), id), log);
        }
        retained.take_excess().iter().map(|id| id.attempt).collect()
    }

    #[test]
    fn oldest_logs_are_evicted_until_the_rest_fit_and_the_newest_is_kept() {
        let logs = [("a", 60), ("a", 40), ("a", 50)];
        assert_eq!(removed(&logs, 150), [0; 0]);
        assert_eq!(removed(&logs, 149), [0]);
        assert_eq!(removed(&logs, 10), [0, 1]);
    }

    #[test]
    fn the_namespace_that_uses_the_budget_loses_its_own_logs() {
        let logs = [("quiet", 1), ("loud", 60), ("loud", 60)];
        assert_eq!(removed(&logs, 100), [1]);
        assert_eq!(removed(&logs, 10), [1]);
    }
}
