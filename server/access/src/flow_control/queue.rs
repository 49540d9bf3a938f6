//! Fair queuing between priority levels, and between subjects within a level. Pure: no clock and no
//! tasks.

use std::{
    collections::{HashMap, VecDeque},
    hash::{BuildHasher, RandomState},
};

/// The priority level of a request when seats are scarce.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Level {
    /// The cluster's own requests, which are always served first.
    System,
    /// Node agents. They precede users, but every fourth seat goes to a waiting user.
    Nodes,
    /// All other callers.
    Users,
    /// Deletions by any caller. They also have reserved seats.
    Deletes,
}

impl Level {
    /// All levels.
    pub(crate) const ALL: [Self; 4] = [Self::System, Self::Nodes, Self::Users, Self::Deletes];

    /// Returns the level's metric label.
    #[must_use]
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::System => "system",
            Self::Nodes => "nodes",
            Self::Users => "users",
            Self::Deletes => "deletes",
        }
    }
}

/// The maximum number of consecutive seats given to nodes while a user waits.
const CONSECUTIVE_NODE_SEATS_MAX: u32 = 3;
/// Subjects are counted by the hash of their id, so that the table does not grow with the number of
/// callers.
const SHARDS: usize = 256;

/// The limits of one queue.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The number of shared seats.
    pub in_flight_max: usize,
    /// The maximum number of seats for one subject. The rest stay available to other callers.
    pub in_flight_per_subject_max: usize,
    /// The number of additional seats reserved for deletions.
    pub deletes_reserved: usize,
    /// The maximum number of queued requests in one level.
    pub queued_max: usize,
    /// The maximum number of queued requests of one subject in one level.
    pub queued_per_subject_max: usize,
}

/// The seat that an executing request occupies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Seat {
    /// A shared seat, counted against this shard.
    Shared(usize),
    /// A seat reserved for deletions.
    Reserved,
}

/// The result of a request's arrival.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum EnqueueResult<T> {
    /// The request got a seat immediately.
    Admitted(Seat, T),
    /// The request is queued. If it displaced another request, that one is rejected.
    Queued { evicted: Option<T> },
    /// The queue is full.
    Refused(T),
}

struct Flow<T> {
    waiting: VecDeque<(u64, T)>,
    shard: usize,
}

/// The subjects of one level, in round-robin order.
struct Flows<T> {
    by_subject: HashMap<String, Flow<T>>,
    rotation: VecDeque<String>,
    waiting: usize,
}

impl<T> Default for Flows<T> {
    fn default() -> Self {
        Self { by_subject: HashMap::new(), rotation: VecDeque::new(), waiting: 0 }
    }
}

/// Tracks executing and queued requests. `T` is the handle that wakes a request.
pub(super) struct Queue<T> {
    limits: Limits,
    hasher: RandomState,
    in_flight: usize,
    reserved: usize,
    by_shard: Box<[usize; SHARDS]>,
    levels: [Flows<T>; 4],
    consecutive_node_seats: u32,
}

impl<T> Queue<T> {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            limits,
            hasher: RandomState::new(),
            in_flight: 0,
            reserved: 0,
            by_shard: Box::new([0; SHARDS]),
            levels: [Flows::default(), Flows::default(), Flows::default(), Flows::default()],
            consecutive_node_seats: 0,
        }
    }

    pub(super) fn waiting(&self, level: Level) -> usize {
        self.levels[level as usize].waiting
    }

    /// Returns a seat if the request does not have to wait.
    pub(super) fn try_admit(&mut self, level: Level, subject: &str) -> Option<Seat> {
        let shard = self.shard(subject);
        // A request never overtakes queued requests of its own subject. Other subjects can be
        // queued while seats are free only because they have reached their own limit.
        if self.has_free_seat(shard) && self.has_none_queued(level, subject) {
            return Some(self.take_seat(shard));
        }
        if level == Level::Deletes && self.has_reserve() && self.levels[level as usize].waiting == 0
        {
            self.reserved += 1;
            return Some(Seat::Reserved);
        }
        None
    }

    /// Admits, queues or rejects a request. `ticket` must be unique among queued requests.
    pub(super) fn arrive(
        &mut self,
        level: Level,
        subject: &str,
        ticket: u64,
        waker: T,
    ) -> EnqueueResult<T> {
        if let Some(seat) = self.try_admit(level, subject) {
            return EnqueueResult::Admitted(seat, waker);
        }
        let shard = self.shard(subject);
        let limits = self.limits;
        let flows = &mut self.levels[level as usize];
        let own_queued = flows.by_subject.get(subject).map_or(0, |flow| flow.waiting.len());
        if own_queued >= limits.queued_per_subject_max {
            return EnqueueResult::Refused(waker);
        }
        let mut evicted = None;
        if flows.waiting >= limits.queued_max {
            match flows.evict_from_longest(own_queued) {
                Some(longest) => evicted = Some(longest),
                None => return EnqueueResult::Refused(waker),
            }
        }
        flows.push(subject, shard, ticket, waker);
        EnqueueResult::Queued { evicted }
    }

    /// Releases a seat and returns the request that gets it next.
    pub(super) fn release(&mut self, seat: Seat) -> Option<(Level, Seat, T)> {
        match seat {
            Seat::Shared(shard) => {
                self.in_flight -= 1;
                self.by_shard[shard] -= 1;
                self.next()
            }
            Seat::Reserved => {
                self.reserved -= 1;
                let (_, waker) = self.levels[Level::Deletes as usize].pop(|_| true)?;
                self.reserved += 1;
                Some((Level::Deletes, Seat::Reserved, waker))
            }
        }
    }

    /// Removes a queued request. Returns `false` if it is no longer queued.
    pub(super) fn cancel(&mut self, level: Level, subject: &str, ticket: u64) -> bool {
        self.levels[level as usize].remove(subject, ticket)
    }

    fn next(&mut self) -> Option<(Level, Seat, T)> {
        if self.in_flight >= self.limits.in_flight_max {
            return None;
        }
        for level in self.order() {
            let by_shard = &self.by_shard;
            let max = self.limits.in_flight_per_subject_max;
            let Some((shard, waker)) =
                self.levels[level as usize].pop(|shard| by_shard[shard] < max)
            else {
                continue;
            };
            self.consecutive_node_seats =
                if level == Level::Nodes { self.consecutive_node_seats + 1 } else { 0 };
            return Some((level, self.take_seat(shard), waker));
        }
        None
    }

    fn order(&self) -> [Level; 4] {
        if self.consecutive_node_seats < CONSECUTIVE_NODE_SEATS_MAX {
            [Level::System, Level::Nodes, Level::Users, Level::Deletes]
        } else {
            [Level::System, Level::Users, Level::Nodes, Level::Deletes]
        }
    }

    fn has_free_seat(&self, shard: usize) -> bool {
        self.in_flight < self.limits.in_flight_max
            && self.by_shard[shard] < self.limits.in_flight_per_subject_max
    }

    fn has_reserve(&self) -> bool {
        self.reserved < self.limits.deletes_reserved
    }

    fn has_none_queued(&self, level: Level, subject: &str) -> bool {
        !self.levels[level as usize].by_subject.contains_key(subject)
    }

    fn take_seat(&mut self, shard: usize) -> Seat {
        self.in_flight += 1;
        self.by_shard[shard] += 1;
        Seat::Shared(shard)
    }

    fn shard(&self, subject: &str) -> usize {
        // The remainder is below SHARDS, which is a usize.
        usize::try_from(self.hasher.hash_one(subject) % SHARDS as u64).unwrap_or_default()
    }
}

impl<T> Flows<T> {
    fn push(&mut self, subject: &str, shard: usize, ticket: u64, waker: T) {
        if !self.by_subject.contains_key(subject) {
            self.rotation.push_back(subject.to_owned());
            self.by_subject.insert(subject.to_owned(), Flow { waiting: VecDeque::new(), shard });
        }
        if let Some(flow) = self.by_subject.get_mut(subject) {
            flow.waiting.push_back((ticket, waker));
            self.waiting += 1;
        }
    }

    /// Removes the oldest request of the first subject in the rotation whose shard is eligible, and
    /// moves that subject to the back.
    fn pop(&mut self, is_eligible: impl Fn(usize) -> bool) -> Option<(usize, T)> {
        let by_subject = &self.by_subject;
        let is_free =
            |subject: &String| by_subject.get(subject).is_some_and(|flow| is_eligible(flow.shard));
        let subject = self.rotation.remove(self.rotation.iter().position(is_free)?)?;
        let flow = self.by_subject.get_mut(&subject)?;
        let shard = flow.shard;
        let (_, waker) = flow.waiting.pop_front()?;
        if flow.waiting.is_empty() {
            self.by_subject.remove(&subject);
        } else {
            self.rotation.push_back(subject);
        }
        self.waiting -= 1;
        Some((shard, waker))
    }

    fn remove(&mut self, subject: &str, ticket: u64) -> bool {
        let Some(flow) = self.by_subject.get_mut(subject) else { return false };
        let Some(position) = flow.waiting.iter().position(|(other, _)| *other == ticket) else {
            return false;
        };
        flow.waiting.remove(position);
        self.waiting -= 1;
        self.forget_if_empty(subject);
        true
    }

    /// Evicts the newest request of the subject with the longest queue, if that queue has at least
    /// two more requests than the arriving subject's.
    fn evict_from_longest(&mut self, own_queued: usize) -> Option<T> {
        let longest = self.by_subject.iter().max_by_key(|(_, flow)| flow.waiting.len());
        let subject = longest
            .filter(|(_, flow)| flow.waiting.len() > own_queued + 1)
            .map(|(subject, _)| subject.clone())?;
        let (_, waker) = self.by_subject.get_mut(&subject)?.waiting.pop_back()?;
        self.waiting -= 1;
        self.forget_if_empty(&subject);
        Some(waker)
    }

    fn forget_if_empty(&mut self, subject: &str) {
        if self.by_subject.get(subject).is_some_and(|flow| flow.waiting.is_empty()) {
            self.by_subject.remove(subject);
            self.rotation.retain(|other| other != subject);
        }
    }
}

#[cfg(test)]
#[path = "queue_tests.rs"]
mod tests;
