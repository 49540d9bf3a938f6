//! The whole control plane in simulated time: a few seeds of it, each in a process of its own. `make simulate` runs many.

use boss_chaos_tests::simulation::many;

/// Simulates a seed, which must keep every promise. Returns the hashes of its state and history.
fn simulate(seed: u64) -> String {
    let told = many::once(seed, None).expect("boss-simulate is built");
    assert!(told.good, "{}", told.text);
    let hashes = told.text.lines().next().and_then(|line| line.split_once(", state "));
    hashes.unwrap_or_else(|| panic!("{}", told.text)).1.to_owned()
}

#[test]
fn every_promise_is_kept_under_faults_and_only_the_same_seed_gives_the_same_history() {
    let of_three_servers = simulate(2);
    assert_eq!(simulate(2), of_three_servers);
    assert_ne!(simulate(1), of_three_servers);
}

mod long {
    #[test]
    fn every_promise_is_kept_by_five_servers_and_one_that_joins() {
        super::simulate(3);
    }
}
