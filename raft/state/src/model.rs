//! Model-based tests of the registry and its watch history. Random steps are applied to both the
//! registry and a reference model, which are compared after each step. Further tests check that the
//! same steps detect each deliberate bug in the registry.

mod machine;
mod reference;

use proptest::test_runner::{Config, RngAlgorithm, TestError, TestRng, TestRunner};
use proptest_state_machine::{ReferenceStateMachine, StateMachineTest, prop_state_machine};

use self::{
    machine::RegistryTest,
    reference::{Model, Step},
};
use crate::bugs::{Bug, with};

/// Enough steps for the history to be evicted and for watches to expire.
const STEPS: std::ops::Range<usize> = 1..100;

prop_state_machine! {
    #![proptest_config(Config { cases: 64, failure_persistence: None, ..Config::default() })]

    #[test]
    fn the_registry_and_its_watches_match_the_model(sequential STEPS => RegistryTest);
}

/// Searches for a sequence of steps on which the registry deviates from the model. Returns the
/// shrunk sequence and the failure message.
fn find_counterexample() -> Option<(Vec<Step>, String)> {
    let config = Config { cases: 256, failure_persistence: None, ..Config::default() };
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let mut runner = TestRunner::new_with_rng(config.clone(), rng);
    let result = runner.run(&Model::sequential_strategy(STEPS), |(model, steps, seen_counter)| {
        RegistryTest::test_sequential(config.clone(), model, steps, seen_counter);
        Ok(())
    });
    match result {
        Ok(()) => None,
        Err(TestError::Fail(reason, (_, steps, _))) => Some((steps, reason.to_string())),
        Err(TestError::Abort(reason)) => panic!("{reason}"),
    }
}

fn assert_detected(bug: Bug, steps_max: usize) {
    let (steps, reason) =
        with(bug, find_counterexample).unwrap_or_else(|| panic!("{bug:?} was not found"));
    assert!(steps.len() <= steps_max, "{bug:?}: {steps:?} can be shorter: {reason}");
}

#[test]
fn a_partially_applied_transaction_is_detected() {
    assert_detected(Bug::HalfTxn, 6);
}

#[test]
fn an_ignored_precondition_is_detected() {
    assert_detected(Bug::PreconditionIgnored, 6);
}

#[test]
fn a_double_bind_is_detected() {
    assert_detected(Bug::DoubleBind, 6);
}

#[test]
fn a_forgotten_request_id_is_detected() {
    assert_detected(Bug::RequestForgotten, 10);
}

#[test]
fn stale_permissions_are_detected() {
    assert_detected(Bug::StalePermissions, 10);
}

#[test]
fn an_ignored_revocation_is_detected() {
    assert_detected(Bug::RevocationIgnored, 6);
}

#[test]
fn an_unenforced_quota_is_detected() {
    assert_detected(Bug::QuotaNotApplied, 8);
}

#[test]
fn a_wrong_history_floor_after_compaction_is_detected() {
    assert_detected(Bug::LostAtCompaction, 8);
}

#[test]
fn an_unreported_watch_expiry_is_detected() {
    assert_detected(Bug::ExpiredSwallowed, 16);
}

#[test]
fn a_lost_watch_event_is_detected() {
    assert_detected(Bug::LostWatchEvent, 30);
}

#[test]
fn nondeterministic_apply_is_detected() {
    assert_detected(Bug::StateDiffers, 4);
}
