//! Limits the number of open watches on this server and shares them fairly. A watch holds its slot
//! until it is dropped, or until it is evicted in favour of an owner with fewer watches.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    task::Context,
};

use boss_base::{cached, metric_definitions::server::WATCHES_OPEN};
use boss_proto::limits::{NODE_WATCHES_MAX, WATCHES_MAX, WATCHES_RESERVED};
use boss_raft_state::rbac::service_account_of;
use boss_server_access::{
    auth::{ADMINS_GROUP, Identity, Role},
    error::read::Error,
};
use futures_util::task::AtomicWaker;

/// The open watches of all owners. Clones share them.
#[derive(Clone)]
pub(super) struct OpenWatches {
    /// Node watches have their own pool, because their number grows with the cluster.
    nodes: Pool,
    others: Pool,
}

/// Watches that share a limit.
#[derive(Clone)]
struct Pool(Arc<PoolState>);

struct PoolState {
    limits: Limits,
    slots: Mutex<Slots>,
}

#[derive(Clone, Copy)]
struct Limits {
    /// The total number of watches.
    total: usize,
    /// The part of the total that is reserved for privileged owners.
    reserved: usize,
}

#[derive(Default)]
struct Slots {
    total: usize,
    next: u64,
    /// The watches of each owner that has any, oldest first.
    by_owner: HashMap<Owner, BTreeMap<u64, Arc<EvictionSignal>>>,
}

/// The owner of watches. The service accounts of one namespace count as one owner, because a user
/// who can create one can create many.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Owner {
    /// True for agents, servers and administrators.
    is_privileged: bool,
    name: String,
}

/// The eviction signal of one watch.
#[derive(Default)]
struct EvictionSignal {
    is_evicted: AtomicBool,
    waker: AtomicWaker,
}

/// The slot of one open watch.
pub(super) struct OpenWatch {
    pool: Pool,
    owner: Owner,
    number: u64,
    signal: Arc<EvictionSignal>,
}

impl Default for OpenWatches {
    fn default() -> Self {
        Self {
            nodes: Pool::with_limits(Limits { total: NODE_WATCHES_MAX, reserved: 0 }),
            others: Pool::with_limits(Limits { total: WATCHES_MAX, reserved: WATCHES_RESERVED }),
        }
    }
}

impl OpenWatches {
    /// Takes a slot. If none is free, a watch of the owner with the most is evicted.
    pub(super) fn open(&self, identity: &Identity) -> Result<OpenWatch, Error> {
        let pool = if identity.node().is_some() { &self.nodes } else { &self.others };
        pool.open_for(Owner::from_identity(identity))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.others.is_empty()
    }
}

impl Pool {
    fn with_limits(limits: Limits) -> Self {
        Self(Arc::new(PoolState { limits, slots: Mutex::default() }))
    }

    fn open_for(&self, owner: Owner) -> Result<OpenWatch, Error> {
        let Limits { total, reserved } = self.0.limits;
        let max = if owner.is_privileged { total } else { total - reserved };
        let mut slots = self.slots();
        if slots.total >= max {
            let victim = slots.victim_for(&owner).ok_or(Error::TooManyWatches)?;
            slots.evict_from(&victim);
        }
        let number = slots.next;
        let signal = Arc::<EvictionSignal>::default();
        slots.next += 1;
        slots.total += 1;
        slots.by_owner.entry(owner.clone()).or_default().insert(number, signal.clone());
        drop(slots);
        cached!(gauge WATCHES_OPEN).increment(1.0);
        Ok(OpenWatch { pool: self.clone(), owner, number, signal })
    }

    fn is_empty(&self) -> bool {
        self.slots().total == 0
    }

    fn slots(&self) -> MutexGuard<'_, Slots> {
        // No critical section can leave the slots inconsistent.
        self.0.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Slots {
    fn count(&self, owner: &Owner) -> usize {
        self.by_owner.get(owner).map_or(0, BTreeMap::len)
    }

    /// Returns the owner to evict from: the one with the most watches, if it has more than the
    /// newcomer would then have. A privileged newcomer can always evict an unprivileged owner.
    fn victim_for(&self, requester: &Owner) -> Option<Owner> {
        let largest = |is_privileged: bool| {
            let owners =
                self.by_owner.iter().filter(|(owner, _)| owner.is_privileged == is_privileged);
            owners
                .max_by_key(|(_, watches)| watches.len())
                .map(|(owner, watches)| (owner, watches.len()))
        };
        match largest(false) {
            Some((owner, _)) if requester.is_privileged => Some(owner.clone()),
            other => {
                let other = if requester.is_privileged { largest(true) } else { other };
                other
                    .filter(|(_, count)| *count > self.count(requester) + 1)
                    .map(|(owner, _)| owner.clone())
            }
        }
    }

    /// Evicts the owner's newest watch, because clients are likelier to depend on older ones.
    fn evict_from(&mut self, owner: &Owner) {
        let latest = self.by_owner.get(owner).and_then(|watches| watches.last_key_value());
        if let Some((number, signal)) = latest.map(|(number, signal)| (*number, signal.clone())) {
            self.remove(owner, number);
            signal.is_evicted.store(true, Ordering::Release);
            signal.waker.wake();
        }
    }

    fn remove(&mut self, owner: &Owner, number: u64) {
        let Some(watches) = self.by_owner.get_mut(owner) else { return };
        if watches.remove(&number).is_some() {
            self.total -= 1;
            cached!(gauge WATCHES_OPEN).decrement(1.0);
        }
        if watches.is_empty() {
            self.by_owner.remove(owner);
        }
    }
}

impl Owner {
    fn from_identity(identity: &Identity) -> Self {
        let is_privileged = identity.role != Role::User
            || identity.groups.iter().any(|group| group == ADMINS_GROUP);
        let name = match service_account_of(&identity.username) {
            Some((namespace, _)) => format!("serviceaccounts:{namespace}"),
            None => identity.uid.clone(),
        };
        Self { is_privileged, name }
    }
}

impl OpenWatch {
    /// The number of watches in its pool.
    pub(super) fn pool_size(&self) -> usize {
        self.pool.slots().total
    }

    /// Fails if the watch has been evicted, and registers the task to be woken on eviction.
    pub(super) fn check(&self, cx: &Context<'_>) -> Result<(), Error> {
        self.signal.waker.register(cx.waker());
        if self.signal.is_evicted.load(Ordering::Acquire) {
            Err(Error::WatchEvicted)
        } else {
            Ok(())
        }
    }
}

impl Drop for OpenWatch {
    fn drop(&mut self) {
        self.pool.slots().remove(&self.owner, self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    fn user(name: &str) -> Owner {
        Owner { is_privileged: false, name: name.to_owned() }
    }

    fn agent(name: &str) -> Owner {
        Owner { is_privileged: true, name: name.to_owned() }
    }

    fn is_open(watch: &OpenWatch) -> bool {
        watch.check(&Context::from_waker(Waker::noop())).is_ok()
    }

    fn fill(watches: &Pool, owner: &Owner, count: usize) -> Vec<OpenWatch> {
        (0..count).map(|_| watches.open_for(owner.clone()).unwrap()).collect()
    }

    #[test]
    fn a_watch_above_the_limit_is_rejected_until_another_ends() {
        let watches = OpenWatches::default().others;
        let mut open = fill(&watches, &user("a"), WATCHES_MAX - WATCHES_RESERVED);
        let error = watches.open_for(user("a")).err().expect("the limit is reached");
        assert!(error.to_string().contains(&WATCHES_MAX.to_string()), "{error}");
        open.pop();
        open.push(watches.open_for(user("a")).unwrap());
        assert!(watches.open_for(user("a")).is_err(), "the rejected watch took no slot");
        assert!(open.iter().all(is_open));
        drop(open);
        assert!(watches.is_empty());
    }

    #[test]
    fn a_newcomer_evicts_the_newest_watch_of_the_largest_owner() {
        let watches = Pool::with_limits(Limits { total: 8, reserved: 0 });
        let many = fill(&watches, &user("many"), 6);
        let few = fill(&watches, &user("few"), 2);
        let newcomers = fill(&watches, &user("new"), 3);
        let left = many.iter().map(is_open).collect::<Vec<_>>();
        assert_eq!(left, [true, true, true, false, false, false]);
        assert!(few.iter().chain(&newcomers).all(is_open));
        assert!(
            watches.open_for(user("new")).is_err(),
            "no owner has more watches than the newcomer would"
        );
        drop(many);
        assert_eq!(watches.slots().total, 5, "evicted watches are not released twice");
    }

    #[test]
    fn agents_get_slots_when_users_have_filled_their_share() {
        let watches = Pool::with_limits(Limits { total: 6, reserved: 2 });
        let users: Vec<_> =
            (0..4).flat_map(|number| fill(&watches, &user(&number.to_string()), 1)).collect();
        assert!(watches.open_for(user("other")).is_err(), "the rest is reserved");
        let mut agents = fill(&watches, &agent("n1"), 2);
        assert!(users.iter().all(is_open), "no watch was evicted for the agents");
        agents.extend(fill(&watches, &agent("n2"), 4));
        assert!(agents.iter().all(is_open) && !users.iter().any(is_open));
        assert!(watches.open_for(user("other")).is_err(), "no agent gives up a watch for a user");
        assert!(watches.open_for(agent("n3")).is_ok());
    }

    #[test]
    fn node_watches_do_not_use_the_slots_of_users() {
        let watches = OpenWatches::default();
        let node = Identity { role: Role::Node("n1".into()), ..Identity::for_tests("n1") };
        let open: Vec<_> = (0..=WATCHES_MAX).map(|_| watches.open(&node).unwrap()).collect();
        assert!(watches.open(&Identity::for_tests("ann")).is_ok() && open.iter().all(is_open));
    }

    #[test]
    fn service_accounts_of_one_namespace_are_one_owner() {
        let owner = |name: &str| Owner::from_identity(&Identity::for_tests(name));
        assert_eq!(owner("system:serviceaccount:a:x"), owner("system:serviceaccount:a:y"));
        assert_ne!(owner("system:serviceaccount:a:x"), owner("system:serviceaccount:b:x"));
        assert_ne!(owner("ann"), owner("eve"));
        let admin = Identity { groups: vec![ADMINS_GROUP.into()], ..Identity::for_tests("ann") };
        assert!(Owner::from_identity(&admin).is_privileged && !owner("ann").is_privileged);
    }
}
