//! Runs the whole control plane in simulated time for a few seeds, each in its own process.
//! `make simulate` runs many more.

use boss_chaos_tests::simulations;

/// Simulates a seed and asserts that all guarantees hold. Returns the hashes of its state and
/// history.
fn simulate(seed: u64) -> String {
    let output = simulations::run_once(seed, None).expect("boss-simulate is built");
    assert!(output.passed, "{}", output.text);
    let hashes = output.text.lines().next().and_then(|line| line.split_once(", state "));
    hashes.unwrap_or_else(|| panic!("{}", output.text)).1.to_owned()
}

#[test]
fn all_guarantees_hold_under_faults() {
    simulate(2);
}

mod long {
    use super::simulate;

    #[test]
    fn the_history_is_determined_by_the_seed() {
        let hashes = simulate(2);
        assert_eq!(simulate(2), hashes);
        assert_ne!(simulate(1), hashes);
    }

    #[test]
    fn all_guarantees_hold_with_five_servers_and_a_joining_one() {
        simulate(3);
    }
}
