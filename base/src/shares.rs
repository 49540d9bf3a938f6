//! What each subject has of something that a server has little of. Knows nothing of what it is.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// How much of it there is.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// For one subject.
    pub of_one: usize,
    /// For all together.
    pub in_all: usize,
    /// For each subject, however much the others have.
    pub always: usize,
}

/// All shares. Clones are the same ones.
#[derive(Clone)]
pub struct Shares(Arc<Shared>);

struct Shared {
    bounds: Bounds,
    taken: Mutex<Taken>,
}

#[derive(Default)]
struct Taken {
    in_all: usize,
    /// Nobody is in it who has nothing.
    by_subject: HashMap<String, usize>,
}

/// What one call has of its subject's share, until it is dropped.
pub struct Share {
    shares: Shares,
    subject: String,
    amount: usize,
}

impl Shares {
    /// Nothing is taken yet.
    #[must_use]
    pub fn new(bounds: Bounds) -> Self {
        Self(Arc::new(Shared { bounds, taken: Mutex::default() }))
    }

    /// For one more call of the subject: nothing yet.
    #[must_use]
    pub fn of(&self, subject: &str) -> Share {
        Share { shares: self.clone(), subject: subject.to_owned(), amount: 0 }
    }

    fn taken(&self) -> MutexGuard<'_, Taken> {
        // Nothing between lock and unlock can leave the amounts half changed.
        self.0.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Share {
    /// Has so much from now on; `false` when there is not so much left, and nothing has changed.
    pub fn grow_to(&mut self, amount: usize) -> bool {
        let more = amount.saturating_sub(self.amount);
        if more == 0 {
            return true;
        }
        let Bounds { of_one, in_all, always } = self.shares.0.bounds;
        let mut taken = self.shares.taken();
        let own = taken.by_subject.get(&self.subject).copied().unwrap_or_default() + more;
        let all = taken.in_all + more;
        if own > of_one || (own > always && all > in_all) {
            return false;
        }
        taken.by_subject.insert(self.subject.clone(), own);
        taken.in_all = all;
        self.amount = amount;
        true
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        if self.amount == 0 {
            return;
        }
        let mut taken = self.shares.taken();
        taken.in_all -= self.amount;
        if let Some(own) = taken.by_subject.get_mut(&self.subject) {
            *own -= self.amount;
            if *own == 0 {
                taken.by_subject.remove(&self.subject);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_gets_more_than_a_share_and_everybody_a_little_when_others_have_all() {
        let shares = Shares::new(Bounds { of_one: 6, in_all: 10, always: 2 });
        let mut a = shares.of("a");
        let mut b = shares.of("b");
        let mut c = shares.of("c");
        assert!(a.grow_to(6) && !a.grow_to(7), "one subject has its bound");
        assert!(!shares.clone().of("a").grow_to(1), "with all of its calls");
        assert!(b.grow_to(4) && !b.grow_to(5), "all have theirs");
        assert!(c.grow_to(2) && !c.grow_to(3), "a little is there for everybody");
        drop(a);
        assert!(b.grow_to(5) && c.grow_to(3));
        drop((b, c));
        let taken = shares.taken();
        assert!(taken.by_subject.is_empty() && taken.in_all == 0, "nothing is left of them");
    }
}
