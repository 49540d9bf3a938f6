//! Property tests: however pods behave, a rollout stays within its limits and completes.

use proptest::prelude::*;

use super::*;

fn size(desired: u32, available: u32, is_current: bool) -> Size {
    Size { desired, available, is_empty: desired == 0, is_current }
}

proptest! {
    #[test]
    fn a_rolling_update_stays_within_its_limits_and_completes(
        replicas in 0_u32..40,
        steps in (0_u32..10, 0_u32..10),
        old in proptest::collection::vec(0_u32..30, 0..4),
        ready_per_round in proptest::collection::vec(0_u32..5, 400),
    ) {
        let surge = steps.0;
        let unavailable = steps.1.min(replicas).max(u32::from(steps.0 == 0)).min(replicas);
        prop_assume!(surge + unavailable > 0 || replicas == 0);
        let rollout = Rollout::Rolling { replicas, surge, unavailable };
        let mut sizes: Vec<Size> = old.iter().map(|desired| size(*desired, *desired, false)).collect();
        sizes.push(size(0, 0, true));
        let initial: u32 = old.iter().sum();
        for newly_ready in ready_per_round {
            let before: u32 = sizes.iter().map(|size| size.available).sum();
            let next = rollout.next_sizes(&sizes);
            for (size, next) in sizes.iter_mut().zip(next) {
                size.desired = next;
                size.available = size.available.min(next);
            }
            let desired: u32 = sizes.iter().map(|size| size.desired).sum();
            let available: u32 = sizes.iter().map(|size| size.available).sum();
            prop_assert!(desired <= initial.max(replicas + surge), "{sizes:?}");
            prop_assert!(available >= before.min(replicas - unavailable), "{sizes:?}");
            // Some of the pods that were started become ready.
            for size in &mut sizes {
                size.available += newly_ready.min(size.desired - size.available);
            }
        }
        for size in &mut sizes {
            size.available = size.desired;
        }
        let is_done = |size: &Size| size.desired == if size.is_current { replicas } else { 0 };
        for _ in 0..200 {
            let next = rollout.next_sizes(&sizes);
            for (size, next) in sizes.iter_mut().zip(next) {
                (size.desired, size.available) = (next, next);
            }
        }
        prop_assert!(sizes.iter().all(is_done), "{sizes:?}");
    }

    #[test]
    fn shares_add_up(total in 0_u64..500, parts in proptest::collection::vec(0_u32..100, 1..6)) {
        let shares = split_proportionally(total, &parts);
        if sum(&parts) > 0 {
            prop_assert_eq!(sum(&shares), total);
        }
        prop_assert!(shares.iter().zip(&parts).all(|(share, part)| *part > 0 || *share == 0));
    }
}

#[test]
fn percentages_that_round_to_zero_still_allow_one_unavailable_pod() {
    let rollout = |surge: &str, unavailable: &str| {
        let steps = boss_proto::v1::RollingUpdate {
            max_surge: surge.to_owned(),
            max_unavailable: unavailable.to_owned(),
        };
        let strategy = boss_proto::v1::DeploymentStrategy {
            r#type: "RollingUpdate".to_owned(),
            rolling_update: Some(steps),
        };
        Rollout::from_spec(&DeploymentSpec {
            replicas: Some(3),
            strategy: Some(strategy),
            ..DeploymentSpec::default()
        })
    };
    assert_eq!(rollout("25%", "25%"), Rollout::Rolling { replicas: 3, surge: 1, unavailable: 0 });
    assert_eq!(rollout("0", "25%"), Rollout::Rolling { replicas: 3, surge: 0, unavailable: 1 });
}
