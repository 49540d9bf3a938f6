//! A retry budget for overloaded servers. Retries must not make an overload worse, so each success
//! earns a fraction of a retry, which bounds the long-run share of requests that are sent twice.

use std::sync::atomic::{AtomicU64, Ordering};

/// The cost of one retry, in tokens.
const RETRY_COST: u64 = 10;
/// The tokens that a success earns: ten successes pay for one retry.
const SUCCESS_CREDIT: u64 = 1;
/// The maximum balance: enough for a burst of requests that all hit an overload.
const BALANCE_MAX: u64 = 100 * RETRY_COST;

/// The retry budget that all requests of a client share.
#[derive(Debug)]
pub(crate) struct RetryBudget(AtomicU64);

impl Default for RetryBudget {
    fn default() -> Self {
        Self(AtomicU64::new(BALANCE_MAX))
    }
}

impl RetryBudget {
    /// Creates a budget with no tokens.
    pub(crate) fn empty() -> Self {
        Self(AtomicU64::new(0))
    }

    /// Credits a successful request.
    pub(crate) fn deposit(&self) {
        // The budget is nearly always full. Skipping the write then avoids contention on the cache
        // line.
        if self.0.load(Ordering::Relaxed) < BALANCE_MAX {
            let _ = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |balance| {
                Some((balance + SUCCESS_CREDIT).min(BALANCE_MAX))
            });
        }
    }

    /// Pays for one retry, and returns false if the budget is exhausted.
    pub(crate) fn try_withdraw(&self) -> bool {
        self.0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |balance| {
                balance.checked_sub(RETRY_COST)
            })
            .is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_drain_the_budget_and_successes_refill_it() {
        let budget = RetryBudget::default();
        assert_eq!(
            (0..1_000).filter(|_| budget.try_withdraw()).count() as u64,
            BALANCE_MAX / RETRY_COST
        );
        for _ in 0..RETRY_COST - 1 {
            budget.deposit();
        }
        assert!(!budget.try_withdraw());
        budget.deposit();
        assert!(budget.try_withdraw());
    }

    #[test]
    fn the_balance_is_capped() {
        let budget = RetryBudget::default();
        (0..100_000).for_each(|_| budget.deposit());
        assert_eq!(
            (0..1_000).filter(|_| budget.try_withdraw()).count() as u64,
            BALANCE_MAX / RETRY_COST
        );
    }
}
