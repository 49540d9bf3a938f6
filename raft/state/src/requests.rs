//! The deduplication table for request ids: a request that the same caller retries with the same id
//! takes effect only once. It is part of the replicated state.

mod filter;
mod lists;
mod packed;

use std::sync::Arc;

use boss_proto::{ids::Revision, key::Key, raft::v1::Caller, v1::RequestId};

pub(super) use self::packed::PackedBuilder;
use self::{
    lists::Lists,
    packed::{BLOCK_LEN, Packed},
};
use super::{digest::Digest, limits::Limits, queue::PersistentQueue};
use crate::bugs::{self, Bug};

/// The hash of a request id and its caller's uid, so that ids of different callers never collide.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RequestKey(Digest);

impl RequestKey {
    /// The key of an id that this caller sent.
    #[must_use]
    pub fn new(caller: &Caller, id: &RequestId) -> Self {
        Self(Digest::of(&[b"request", caller.uid.as_bytes(), &id.nonce]))
    }

    /// The stored form.
    #[must_use]
    pub fn to_bytes(self) -> [u8; 16] {
        self.0.to_bytes()
    }

    /// The inverse of [`RequestKey::to_bytes`].
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Digest::from_bytes(bytes).map(Self)
    }
}

/// The type of a request's effect, which determines the response to a retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EffectKind {
    /// The object was written.
    Written,
    /// The object was marked for deletion.
    Marked,
    /// The object was deleted.
    Deleted,
    /// The comparisons of a transaction held, and it wrote something.
    Success,
    /// The comparisons of a transaction failed, and it wrote something.
    Failure,
}

impl EffectKind {
    /// Parses the integer form of a kind.
    #[must_use]
    pub fn from_number(number: u64) -> Option<Self> {
        let all = [Self::Written, Self::Marked, Self::Deleted, Self::Success, Self::Failure];
        all.into_iter().find(|kind| *kind as u64 == number)
    }
}

/// The effect of a request. There are very many, so both strings share one allocation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Effect {
    /// The path of the object's key, followed by its uid.
    object: Box<str>,
    path_len: usize,
    /// Revision of the write.
    pub revision: Revision,
    /// The type of the effect.
    pub kind: EffectKind,
    /// Registry time of the write, in milliseconds since the epoch.
    pub time_ms: u64,
}

impl Effect {
    pub(super) fn new(
        key: &Key,
        uid: &str,
        revision: Revision,
        kind: EffectKind,
        time_ms: u64,
    ) -> Self {
        Self::assemble([&key.to_path(), ""], uid, revision, kind, time_ms)
    }

    /// Creates an effect from stored fields. Returns `None` if the path is not a valid key.
    pub(super) fn from_stored(
        path: &str,
        uid: &str,
        revision: Revision,
        kind: EffectKind,
        time_ms: u64,
    ) -> Option<Self> {
        Key::is_path(path).then(|| Self::assemble([path, ""], uid, revision, kind, time_ms))
    }

    /// Creates an effect from a path that is given in two parts.
    fn assemble(
        [prefix, name]: [&str; 2],
        uid: &str,
        revision: Revision,
        kind: EffectKind,
        time_ms: u64,
    ) -> Self {
        let object = [prefix, name, uid].concat().into();
        Self { object, path_len: prefix.len() + name.len(), revision, kind, time_ms }
    }

    /// The object's key as a path.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.object[..self.path_len]
    }

    /// The object's key.
    #[must_use]
    pub fn key(&self) -> Key {
        Key::from_path(self.path()).expect("an effect holds a valid key path")
    }

    /// The object's uid.
    #[must_use]
    pub fn uid(&self) -> &str {
        &self.object[self.path_len..]
    }
}

/// The result of looking up a request id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestLookup {
    /// The request had this effect.
    Done(Arc<Effect>),
    /// The request has had no effect.
    New,
    /// The request may have had an effect that was evicted.
    Expired,
}

/// The effect of one request.
#[derive(Debug, Clone)]
struct RequestEntry {
    key: RequestKey,
    /// The effect's revision, stored inline so that a search need not dereference the effect.
    revision: Revision,
    effect: Arc<Effect>,
}

/// The effects of requests, in revision order (which is also the eviction order) and indexed by
/// request id.
///
/// Most writes are new, and their clients have seen almost every revision, so a lookup checks only
/// the few effects since then. There is therefore no map of all effects, which would copy a tree
/// path for every write on every server. All but the newest few thousand effects are packed.
#[derive(Debug, Clone, Default)]
pub struct Requests {
    packed: Packed,
    /// The effects that are newer than the packed ones.
    newer: PersistentQueue<RequestEntry>,
    /// An index by id of the newer effects, except the very newest.
    lists: Lists,
    /// The number of newest effects that are not in a list yet.
    unlisted: usize,
    /// The revision of the newest evicted effect.
    floor: Revision,
    /// The revision of the last evicted effect. The lists may still contain it.
    last_evicted: Revision,
}

impl Requests {
    /// Ids whose observed revision is below this one are no longer remembered.
    #[must_use]
    pub fn floor(&self) -> Revision {
        self.floor
    }

    /// Number of remembered effects.
    #[must_use]
    pub fn len(&self) -> usize {
        self.packed.len() + self.newer.len()
    }

    /// Whether the table has no effects.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Looks up a request id whose client had observed revision `seen`. The request's effect always
    /// has a higher revision, so if `seen` is at or above the floor, the effect cannot have been
    /// evicted.
    #[must_use]
    pub fn lookup(&self, key: RequestKey, seen: Revision) -> RequestLookup {
        match self.find(key, seen.max(self.last_evicted)) {
            Some(effect) => RequestLookup::Done(effect),
            None if seen < self.floor => RequestLookup::Expired,
            None => RequestLookup::New,
        }
    }

    /// The newest effect of an id with a revision above `after`.
    fn find(&self, key: RequestKey, after: Revision) -> Option<Arc<Effect>> {
        let newest = self
            .newer
            .iter_newest_first()
            .take(self.unlisted)
            .take_while(|entry| entry.revision > after);
        let newest =
            newest.filter(|entry| entry.key == key).map(|newest_entry| &newest_entry.effect).next();
        newest
            .or_else(|| self.lists.find(key, after))
            .cloned()
            .or_else(|| self.packed.find(key, after))
    }

    /// Every remembered effect, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (RequestKey, Arc<Effect>)> {
        self.packed.iter().chain(self.newer.iter().map(|entry| (entry.key, entry.effect.clone())))
    }

    pub(super) fn set_floor(&mut self, floor: Revision) {
        self.floor = floor;
    }

    /// Installs the effects that were read from disk into an empty table.
    pub(super) fn load(&mut self, builder: PackedBuilder) {
        self.packed = builder.finish();
    }

    /// Records an effect. Effects must be recorded in revision order.
    pub(super) fn remember(&mut self, key: RequestKey, effect: Arc<Effect>) {
        self.newer.push(RequestEntry { key, revision: effect.revision, effect });
        self.unlisted += 1;
        if self.unlisted == lists::MIN_LEN {
            self.lists.add(self.newer.iter_newest_first().take(self.unlisted).cloned().collect());
            self.unlisted = 0;
        }
        if self.newer.len() == 2 * BLOCK_LEN {
            self.pack();
        }
    }

    fn pack(&mut self) {
        let older = std::iter::from_fn(|| self.newer.pop()).take(BLOCK_LEN);
        let older: Vec<_> = older.map(|entry| (entry.key, entry.effect)).collect();
        self.packed.push(&older);
        if let Some((_, last)) = older.last() {
            self.lists.drop_through(last.revision);
        }
    }

    /// Evicts the oldest effect if there are too many, or if it is too old at registry time
    /// `now_ms`.
    pub(super) fn evict(
        &mut self,
        now_ms: u64,
        limits: &Limits,
    ) -> Option<(RequestKey, Arc<Effect>)> {
        let oldest_ms =
            self.packed.oldest_ms().or_else(|| Some(self.newer.first()?.effect.time_ms))?;
        let age_max_ms =
            if bugs::on(Bug::RequestForgotten) { 1_000 } else { limits.request_age_max_ms };
        let too_old = oldest_ms.saturating_add(age_max_ms) < now_ms;
        if !too_old && self.len() <= limits.requests_max {
            return None;
        }
        let (key, effect) = self.packed.pop().or_else(|| self.pop_newer())?;
        self.last_evicted = effect.revision;
        if !bugs::on(Bug::RequestForgotten) {
            self.floor = effect.revision;
        }
        Some((key, effect))
    }

    fn pop_newer(&mut self) -> Option<(RequestKey, Arc<Effect>)> {
        let RequestEntry { key, revision, effect } = self.newer.pop()?;
        self.unlisted = self.unlisted.min(self.newer.len());
        self.lists.drop_through(revision);
        Some((key, effect))
    }
}

pub(super) fn digest(key: RequestKey, effect: &Effect) -> Digest {
    Digest::of(&[
        b"effect",
        &key.to_bytes(),
        effect.path().as_bytes(),
        effect.uid().as_bytes(),
        &effect.revision.0.to_le_bytes(),
        &[effect.kind as u8],
        &effect.time_ms.to_le_bytes(),
    ])
}

#[cfg(test)]
mod tests;
