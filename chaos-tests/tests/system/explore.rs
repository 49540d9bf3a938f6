//! Runs a few fixed seeds of `boss-chaos explore`. `make explore` runs fresh ones.

mod long;

use boss_base::skip;
use boss_chaos_tests::{
    explore::{self, Plan},
    run_dir,
};

#[test]
fn random_operations_of_a_fixed_seed_keep_every_guarantee() {
    run_seeds(&[1]);
}

fn run_seeds(seeds: &[u64]) {
    if let Some(reason) = explore::unsupported_reason() {
        return skip::missing(reason);
    }
    for &seed in seeds {
        let report = run_dir::root().join("reports").join(format!("explore-seed-{seed}"));
        let outcome = explore::run(
            Plan::Random { seed, steps: 10, without: &[], microvms: false, tenants: false },
            &report,
        );
        let outcome = outcome.expect("the cluster starts");
        assert!(outcome.fault.is_none(), "{}# logs: {}", outcome.script(), report.display());
    }
}
