//! Turns cumulative meter readings into batches, in which all usage occurs exactly once.
//! Pure: no I/O and no clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use boss_proto::{
    accounting::{self, BATCH_ENTRIES_MAX, HOUR_SECONDS, hour_start},
    v1::{self, UsageAmounts},
};
use boss_sandbox::meter::Reading;
use serde::{Deserialize, Serialize};

/// Above this length, the backlog keeps one entry for each namespace and hour.
const BACKLOG_DETAILED_MAX: usize = 4_000;
/// Above this length, the oldest entries are dropped. It is three weeks of 100 namespaces.
const BACKLOG_MAX: usize = 50_000;
/// The longest time over which one reading is spread, in case the clock has jumped.
const SPREAD_SECONDS_MAX: u64 = 7 * 24 * HOUR_SECONDS;
const MICROS_PER_SECOND: u64 = 1_000_000;

/// The file of one sandbox's meter.
pub(super) struct MeterFile {
    pub(super) sandbox: String,
    /// `None` if the file is being written or is corrupt.
    pub(super) reading: Option<Reading>,
}

/// The usage of a node that the servers have not recorded yet.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// The readings that have been counted, by sandbox ID and start time.
    counted: BTreeMap<String, BTreeMap<u64, Reading>>,
    /// The entries that are in no batch yet, oldest first.
    backlog: Vec<Entry>,
    /// The batch that the leader may have seen. It never changes.
    batch: Vec<Entry>,
    batch_id: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Entry {
    unix_seconds: u64,
    namespace: String,
    amounts: UsageAmounts,
}

impl Ledger {
    /// Returns a ledger that counts only what is consumed after these readings.
    pub(super) fn starting_after(meters: &[MeterFile]) -> Self {
        let mut ledger = Self::default();
        ledger.add(meters);
        ledger.backlog.clear();
        ledger
    }

    /// Adds what was consumed since the previous readings, and forgets the sandboxes that are not in
    /// `meters`. Returns the number of entries that were dropped for lack of room.
    pub(super) fn add(&mut self, meters: &[MeterFile]) -> usize {
        for meter in meters {
            if let Some(reading) = &meter.reading
                && !reading.namespace.is_empty()
            {
                self.count(&meter.sandbox, reading);
            }
        }
        let present: BTreeSet<&str> = meters.iter().map(|meter| meter.sandbox.as_str()).collect();
        self.counted.retain(|sandbox, _| present.contains(sandbox.as_str()));
        self.merge_backlog(1);
        if self.backlog.len() > BACKLOG_DETAILED_MAX {
            self.merge_backlog(HOUR_SECONDS);
        }
        let excess = self.backlog.len().saturating_sub(BACKLOG_MAX);
        self.backlog.drain(..excess);
        excess
    }

    fn count(&mut self, sandbox: &str, reading: &Reading) {
        let executions = self.counted.entry(sandbox.to_owned()).or_default();
        let is_new = !executions.contains_key(&reading.started_at_us);
        let counted = executions.entry(reading.started_at_us).or_insert_with(|| Reading {
            sampled_at_us: reading.started_at_us,
            ..Reading::default()
        });
        // A power failure may leave a reading that is older than the counted one.
        let amounts = UsageAmounts {
            starts: u64::from(is_new),
            cpu_micros: reading.cpu_micros.saturating_sub(counted.cpu_micros),
            memory_kib_seconds: reading
                .memory_kib_seconds
                .saturating_sub(counted.memory_kib_seconds),
            ..UsageAmounts::default()
        };
        if amounts == UsageAmounts::default() {
            return;
        }
        let from = counted.sampled_at_us / MICROS_PER_SECOND;
        let to = reading.sampled_at_us / MICROS_PER_SECOND;
        counted.cpu_micros += amounts.cpu_micros;
        counted.memory_kib_seconds += amounts.memory_kib_seconds;
        counted.sampled_at_us = reading.sampled_at_us;
        self.backlog.extend(spread(&reading.namespace, amounts, from, to));
    }

    /// Sorts the backlog, and merges the entries of a namespace within each `step_seconds`.
    fn merge_backlog(&mut self, step_seconds: u64) {
        let mut merged: BTreeMap<(u64, String), Entry> = BTreeMap::new();
        for entry in mem::take(&mut self.backlog) {
            let key = (entry.unix_seconds / step_seconds, entry.namespace.clone());
            merged
                .entry(key)
                .and_modify(|total| accounting::add(&mut total.amounts, entry.amounts))
                .or_insert(entry);
        }
        self.backlog = merged.into_values().collect();
    }

    /// Returns the same batch until it is named as recorded. The next one gets the ID `new_id`.
    pub(super) fn next_batch(&mut self, recorded_id: u64, new_id: u64) -> v1::UsageBatch {
        if self.batch.is_empty() || self.batch_id == recorded_id {
            let hour = self.backlog.first().map(|entry| hour_start(entry.unix_seconds));
            let oldest = self.backlog.iter().take(BATCH_ENTRIES_MAX);
            let count =
                oldest.take_while(|entry| Some(hour_start(entry.unix_seconds)) == hour).count();
            self.batch = self.backlog.drain(..count).collect();
            self.batch_id = if count == 0 { 0 } else { new_id };
        }
        let entries = self.batch.iter().map(|entry| v1::UsageBatchEntry {
            namespace: entry.namespace.clone(),
            unix_seconds: entry.unix_seconds,
            amounts: Some(entry.amounts),
        });
        let has_more = !self.backlog.is_empty();
        v1::UsageBatch { id: self.batch_id, entries: entries.collect(), has_more }
    }
}

/// Divides usage among the hours between two Unix times, in proportion and without a remainder.
fn spread(namespace: &str, mut rest: UsageAmounts, from: u64, to: u64) -> Vec<Entry> {
    let mut from = from.clamp(to.saturating_sub(SPREAD_SECONDS_MAX), to);
    let mut entries = Vec::new();
    loop {
        let end = to.min(hour_start(from) + HOUR_SECONDS);
        let take_share = |amount: &mut u64| {
            let scaled = u128::from(*amount) * u128::from(end - from);
            let share = scaled.checked_div(u128::from(to - from));
            let share = share.and_then(|share| u64::try_from(share).ok()).unwrap_or(*amount);
            *amount -= share;
            share
        };
        let amounts = UsageAmounts {
            starts: mem::take(&mut rest.starts),
            cpu_micros: take_share(&mut rest.cpu_micros),
            memory_kib_seconds: take_share(&mut rest.memory_kib_seconds),
            ..UsageAmounts::default()
        };
        // The midpoint is the most likely to be within the namespace's life if clocks differ.
        let unix_seconds = from.midpoint(end);
        entries.push(Entry { unix_seconds, namespace: namespace.to_owned(), amounts });
        if end == to {
            return entries;
        }
        from = end;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn meter(sandbox: usize, seconds: u64) -> MeterFile {
        let reading = Reading {
            namespace: format!("team-{sandbox}"),
            started_at_us: 0,
            sampled_at_us: seconds * MICROS_PER_SECOND,
            cpu_micros: seconds * 7 / 3,
            memory_kib_seconds: seconds,
            ..Reading::default()
        };
        MeterFile { sandbox: sandbox.to_string(), reading: Some(reading) }
    }

    #[test]
    fn usage_during_an_outage_is_spread_over_its_hours() {
        let mut ledger = Ledger::default();
        ledger.add(&[meter(0, 9_000)]);
        let hours = [0, 1, 2].map(|recorded| {
            let batch = ledger.next_batch(recorded, recorded + 1);
            (batch.entries[0].amounts.unwrap().memory_kib_seconds, batch.has_more)
        });
        assert_eq!(hours, [(3_600, true), (3_600, true), (1_800, false)]);
    }

    #[test]
    fn the_backlog_and_its_batches_are_bounded() {
        let meters: Vec<_> = (0..1_000).map(|sandbox| meter(sandbox, 51 * HOUR_SECONDS)).collect();
        let mut ledger = Ledger::default();
        assert_eq!(ledger.add(&meters), 1_000);
        let batch = ledger.next_batch(0, 1);
        assert_eq!(batch.entries.len(), BATCH_ENTRIES_MAX);
        assert_eq!(hour_start(batch.entries[0].unix_seconds), HOUR_SECONDS);
    }

    proptest! {
        #[test]
        fn usage_counts_once_despite_torn_reads_lost_responses_and_stale_leaders(
            steps in prop::collection::vec((0..5_000_u64, 0..5_u8), 0..20),
        ) {
            let mut ledger = Ledger::default();
            let mut total = UsageAmounts::default();
            let mut recorded = 0_u64;
            let mut now = 0;
            // Steps without a fault drain the backlog at the end.
            for (new_id, (elapsed, fault)) in (1_u64..).zip(steps.into_iter().chain([(0, 0); 50])) {
                now += elapsed;
                let mut meters = [meter(0, now), meter(1, now), meter(1, now / 2)];
                if fault == 1 {
                    meters[0].reading = None;
                }
                ledger.add(&meters);
                let named = if fault == 2 { recorded / 2 } else { recorded };
                let batch = ledger.next_batch(named, new_id);
                if batch.id != 0 && !matches!(fault, 2 | 3) {
                    recorded = batch.id;
                    for entry in batch.entries {
                        accounting::add(&mut total, entry.amounts.unwrap());
                    }
                }
            }
            let expected = (2, now * 7 / 3 * 2, now * 2);
            prop_assert_eq!((total.starts, total.cpu_micros, total.memory_kib_seconds), expected);
        }
    }
}
