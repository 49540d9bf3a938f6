//! Counts requests for equal sandboxes, and decides when to start one ahead. Pure.

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

/// How long a request counts and its warm pod is offered. It ends well before the pod expires.
const WINDOW: Duration = Duration::from_secs(super::EXPIRY_SECONDS as u64 - 5);
/// The number of requests, each within [`WINDOW`] of the previous one, that make a key popular.
const REQUESTS_MIN: usize = 3;
/// The maximum number of ready and starting pods for one key, and for all keys.
const PODS_PER_KEY_MAX: usize = 4;
const PODS_MAX: usize = 32;
const KEYS_MAX: usize = 1_024;

/// The hash of a caller and a pod template.
pub(super) type Key = Vec<u8>;

/// Recent requests and their warm pods. Times are monotonic.
#[derive(Default)]
pub(super) struct Demand(HashMap<Key, Entry>);

#[derive(Default)]
struct Entry {
    requests: usize,
    expires_at: Duration,
    /// After a failure, requests neither get nor start pods until the entry expires.
    has_failed: bool,
    starting: usize,
    /// The names of running pods, each with the time until which it is offered.
    ready: VecDeque<(String, Duration)>,
}

impl Entry {
    fn pods(&self) -> usize {
        self.starting + self.ready.len()
    }
}

impl Demand {
    /// Counts a request. Returns a pod for it, if any, and whether to start another one.
    pub(super) fn request(&mut self, key: &Key, now: Duration) -> (Option<String>, bool) {
        self.0.retain(|_, entry| {
            entry.ready.retain(|(_, until)| now < *until);
            now < entry.expires_at
        });
        if self.0.len() >= KEYS_MAX && !self.0.contains_key(key) {
            return (None, false);
        }
        let total: usize = self.0.values().map(Entry::pods).sum();
        let entry = self.0.entry(key.clone()).or_default();
        if entry.has_failed {
            return (None, false);
        }
        entry.requests += 1;
        entry.expires_at = now + WINDOW;
        let name = entry.ready.pop_front().map(|(name, _)| name);
        let has_room = name.is_some() || (entry.pods() < PODS_PER_KEY_MAX && total < PODS_MAX);
        let should_start = entry.requests >= REQUESTS_MIN && has_room;
        entry.starting += usize::from(should_start);
        (name, should_start)
    }

    /// Offers the pod that was started for the request at `requested_at`.
    pub(super) fn add(&mut self, key: &Key, name: String, requested_at: Duration) {
        if let Some(entry) = self.0.get_mut(key) {
            entry.starting = entry.starting.saturating_sub(1);
            entry.ready.push_back((name, requested_at + WINDOW));
        }
    }

    /// Records that a pod could not be started or claimed. The next one would probably fail too.
    pub(super) fn back_off(&mut self, key: &Key, now: Duration) {
        if let Some(entry) = self.0.get_mut(key) {
            entry.has_failed = true;
            entry.expires_at = now + WINDOW;
            entry.starting = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count_starts(demand: &mut Demand, key: u8, requests: usize, now: Duration) -> usize {
        (0..requests).filter(|_| demand.request(&vec![key], now).1).count()
    }

    #[test]
    fn only_frequent_requests_start_pods_and_only_up_to_the_limits() {
        let mut demand = Demand::default();
        for round in 0..5 {
            assert_eq!(count_starts(&mut demand, 0, REQUESTS_MIN - 1, WINDOW * round), 0);
        }
        let starts: Vec<_> =
            (0..100).map(|key| count_starts(&mut demand, key, 100, WINDOW * 5)).collect();
        assert_eq!(starts[0], PODS_PER_KEY_MAX);
        assert_eq!(starts.iter().sum::<usize>(), PODS_MAX);
    }

    #[test]
    fn a_pod_is_offered_once_for_its_own_key_and_not_when_it_is_about_to_expire() {
        let mut demand = Demand::default();
        let key = vec![0];
        count_starts(&mut demand, 0, REQUESTS_MIN + 1, Duration::ZERO);
        for name in ["first", "second"] {
            demand.add(&key, name.to_owned(), Duration::ZERO);
        }
        assert_eq!(demand.request(&vec![1], WINDOW / 2), (None, false));
        assert_eq!(demand.request(&key, WINDOW / 2), (Some("first".to_owned()), true));
        assert_eq!(demand.request(&key, WINDOW), (None, true));
    }

    #[test]
    fn a_failure_pauses_the_key_for_one_window_even_if_requests_continue() {
        let mut demand = Demand::default();
        count_starts(&mut demand, 0, REQUESTS_MIN, Duration::ZERO);
        demand.back_off(&vec![0], Duration::ZERO);
        assert_eq!(count_starts(&mut demand, 0, 10, WINDOW / 2), 0);
        assert_eq!(count_starts(&mut demand, 0, REQUESTS_MIN, WINDOW), 1);
    }
}
