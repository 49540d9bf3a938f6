//! How many watches this server has open, and whose. A watch holds its place until it is dropped, or until the place is given to
//! somebody who has fewer. Knows no watch.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    task::Context,
};

use boss_base::cached;
use boss_proto::limits::{NODE_WATCHES_MAX, WATCHES_MAX, WATCHES_RESERVED};
use boss_raft::state::rbac::service_account_of;
use futures_util::task::AtomicWaker;

use super::Error;
use crate::{
    auth::{ADMINS_GROUP, Identity, Role},
    metric_definitions::WATCHES_OPEN,
};

/// The open watches of all owners. Clones share them.
#[derive(Clone)]
pub(super) struct OpenWatches {
    /// Apart, because their number grows with the cluster.
    of_nodes: Pool,
    of_others: Pool,
}

/// Watches that share a limit.
#[derive(Clone)]
struct Pool(Arc<Shared>);

struct Shared {
    bounds: Bounds,
    places: Mutex<Places>,
}

#[derive(Clone, Copy)]
struct Bounds {
    /// For all together.
    in_all: usize,
    /// Of them for those without whom the cluster does not run.
    reserved: usize,
}

#[derive(Default)]
struct Places {
    in_all: usize,
    next: u64,
    /// Nobody is in it who has none. The latest of an owner is the last.
    by_owner: HashMap<Owner, BTreeMap<u64, Arc<Seat>>>,
}

/// Who has watches. Service accounts of one namespace are one owner: whoever may make one may make many.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Owner {
    /// Agents, servers and administrators.
    is_needed: bool,
    name: String,
}

/// What a watch hears of its place.
#[derive(Default)]
struct Seat {
    is_taken: AtomicBool,
    waker: AtomicWaker,
}

/// One open watch's place.
pub(super) struct OpenWatch {
    watches: Pool,
    owner: Owner,
    number: u64,
    seat: Arc<Seat>,
}

impl Default for OpenWatches {
    fn default() -> Self {
        Self {
            of_nodes: Pool::within(Bounds { in_all: NODE_WATCHES_MAX, reserved: 0 }),
            of_others: Pool::within(Bounds { in_all: WATCHES_MAX, reserved: WATCHES_RESERVED }),
        }
    }
}

impl OpenWatches {
    /// A place for one more. When there is none left, whoever has the most gives one up.
    pub(super) fn open(&self, identity: &Identity) -> Result<OpenWatch, Error> {
        let pool = if identity.node().is_some() { &self.of_nodes } else { &self.of_others };
        pool.open_for(Owner::of(identity))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.of_nodes.is_empty() && self.of_others.is_empty()
    }
}

impl Pool {
    fn within(bounds: Bounds) -> Self {
        Self(Arc::new(Shared { bounds, places: Mutex::default() }))
    }

    fn open_for(&self, owner: Owner) -> Result<OpenWatch, Error> {
        let Bounds { in_all, reserved } = self.0.bounds;
        let max = if owner.is_needed { in_all } else { in_all - reserved };
        let mut places = self.places();
        if places.in_all >= max {
            let giver = places.giver_for(&owner).ok_or(Error::TooManyWatches)?;
            places.take_from(&giver);
        }
        let number = places.next;
        let seat = Arc::<Seat>::default();
        places.next += 1;
        places.in_all += 1;
        places.by_owner.entry(owner.clone()).or_default().insert(number, seat.clone());
        drop(places);
        cached!(gauge WATCHES_OPEN).increment(1.0);
        Ok(OpenWatch { watches: self.clone(), owner, number, seat })
    }

    fn is_empty(&self) -> bool {
        self.places().in_all == 0
    }

    fn places(&self) -> MutexGuard<'_, Places> {
        // Nothing between lock and unlock can leave the places half changed.
        self.0.places.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Places {
    fn count(&self, owner: &Owner) -> usize {
        self.by_owner.get(owner).map_or(0, BTreeMap::len)
    }

    /// Whose place another owner may have: that of whoever has the most, if that still leaves more than the newcomer has then.
    fn giver_for(&self, newcomer: &Owner) -> Option<Owner> {
        let largest = |is_needed: bool| {
            let all = self.by_owner.iter().filter(|(owner, _)| owner.is_needed == is_needed);
            all.max_by_key(|(_, seats)| seats.len()).map(|(owner, seats)| (owner, seats.len()))
        };
        match largest(false) {
            Some((owner, _)) if newcomer.is_needed => Some(owner.clone()),
            other => {
                let other = if newcomer.is_needed { largest(true) } else { other };
                other
                    .filter(|(_, count)| *count > self.count(newcomer) + 1)
                    .map(|(owner, _)| owner.clone())
            }
        }
    }

    /// The latest one goes: what has lasted longer has more that depends on it.
    fn take_from(&mut self, owner: &Owner) {
        let latest = self.by_owner.get(owner).and_then(|seats| seats.last_key_value());
        if let Some((number, seat)) = latest.map(|(number, seat)| (*number, seat.clone())) {
            self.remove(owner, number);
            seat.is_taken.store(true, Ordering::Release);
            seat.waker.wake();
        }
    }

    fn remove(&mut self, owner: &Owner, number: u64) {
        let Some(seats) = self.by_owner.get_mut(owner) else { return };
        if seats.remove(&number).is_some() {
            self.in_all -= 1;
            cached!(gauge WATCHES_OPEN).decrement(1.0);
        }
        if seats.is_empty() {
            self.by_owner.remove(owner);
        }
    }
}

impl Owner {
    fn of(identity: &Identity) -> Self {
        let is_needed = identity.role != Role::User
            || identity.groups.iter().any(|group| group == ADMINS_GROUP);
        let name = match service_account_of(&identity.username) {
            Some((namespace, _)) => format!("serviceaccounts:{namespace}"),
            None => identity.uid.clone(),
        };
        Self { is_needed, name }
    }
}

impl OpenWatch {
    /// The number of watches in its pool.
    pub(super) fn open_in_pool(&self) -> usize {
        self.watches.places().in_all
    }

    /// Refuses to go on once somebody else has the place, and wakes the task then.
    pub(super) fn check(&self, cx: &Context<'_>) -> Result<(), Error> {
        self.seat.waker.register(cx.waker());
        if self.seat.is_taken.load(Ordering::Acquire) { Err(Error::WatchGivenUp) } else { Ok(()) }
    }
}

impl Drop for OpenWatch {
    fn drop(&mut self) {
        self.watches.places().remove(&self.owner, self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    fn user(name: &str) -> Owner {
        Owner { is_needed: false, name: name.to_owned() }
    }

    fn agent(name: &str) -> Owner {
        Owner { is_needed: true, name: name.to_owned() }
    }

    fn goes_on(watch: &OpenWatch) -> bool {
        watch.check(&Context::from_waker(Waker::noop())).is_ok()
    }

    fn fill(watches: &Pool, owner: &Owner, count: usize) -> Vec<OpenWatch> {
        (0..count).map(|_| watches.open_for(owner.clone()).unwrap()).collect()
    }

    #[test]
    fn one_watch_more_than_the_limit_is_refused_until_another_ends() {
        let watches = OpenWatches::default().of_others;
        let mut open = fill(&watches, &user("a"), WATCHES_MAX - WATCHES_RESERVED);
        let error = watches.open_for(user("a")).err().expect("the limit is reached");
        assert!(error.to_string().contains(&WATCHES_MAX.to_string()), "{error}");
        open.pop();
        open.push(watches.open_for(user("a")).unwrap());
        assert!(watches.open_for(user("a")).is_err(), "a refused one took no place");
        assert!(open.iter().all(goes_on));
        drop(open);
        assert!(watches.is_empty());
    }

    #[test]
    fn a_newcomer_gets_the_latest_place_of_whoever_has_the_most() {
        let watches = Pool::within(Bounds { in_all: 8, reserved: 0 });
        let many = fill(&watches, &user("many"), 6);
        let few = fill(&watches, &user("few"), 2);
        let newcomers = fill(&watches, &user("new"), 3);
        let left = many.iter().map(goes_on).collect::<Vec<_>>();
        assert_eq!(left, [true, true, true, false, false, false]);
        assert!(few.iter().chain(&newcomers).all(goes_on));
        assert!(watches.open_for(user("new")).is_err(), "nobody has more than it would");
        drop(many);
        assert_eq!(watches.places().in_all, 5, "what was given up is not counted twice");
    }

    #[test]
    fn agents_find_room_when_others_have_all_that_they_can_get() {
        let watches = Pool::within(Bounds { in_all: 6, reserved: 2 });
        let crowd: Vec<_> =
            (0..4).flat_map(|number| fill(&watches, &user(&number.to_string()), 1)).collect();
        assert!(watches.open_for(user("other")).is_err(), "the rest is reserved");
        let mut agents = fill(&watches, &agent("n1"), 2);
        assert!(crowd.iter().all(goes_on), "nobody had to go for them");
        agents.extend(fill(&watches, &agent("n2"), 4));
        assert!(agents.iter().all(goes_on) && !crowd.iter().any(goes_on));
        assert!(watches.open_for(user("other")).is_err(), "no agent gives up a watch for a user");
        assert!(watches.open_for(agent("n3")).is_ok());
    }

    #[test]
    fn the_watches_of_many_nodes_take_no_place_of_a_user() {
        let watches = OpenWatches::default();
        let node = Identity { role: Role::Node("n1".into()), ..Identity::for_tests("n1") };
        let open: Vec<_> = (0..=WATCHES_MAX).map(|_| watches.open(&node).unwrap()).collect();
        assert!(watches.open(&Identity::for_tests("ann")).is_ok() && open.iter().all(goes_on));
    }

    #[test]
    fn service_accounts_of_one_namespace_are_one_owner() {
        let owner = |name: &str| Owner::of(&Identity::for_tests(name));
        assert_eq!(owner("system:serviceaccount:a:x"), owner("system:serviceaccount:a:y"));
        assert_ne!(owner("system:serviceaccount:a:x"), owner("system:serviceaccount:b:x"));
        assert_ne!(owner("ann"), owner("eve"));
        let admin = Identity { groups: vec![ADMINS_GROUP.into()], ..Identity::for_tests("ann") };
        assert!(Owner::of(&admin).is_needed && !owner("ann").is_needed);
    }
}
