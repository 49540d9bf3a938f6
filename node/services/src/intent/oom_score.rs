//! The order in which the OOM killer chooses containers, with the values of the kubelet.

use boss_proto::{quantity::Amounts, v1};

/// Guaranteed containers are killed before the agent and the server, but after all other processes.
const GUARANTEED: i32 = -997;
const BEST_EFFORT: i32 = 1_000;
/// A Guaranteed container that uses all of the node's memory scores this much.
const BURSTABLE_MIN: i32 = 1_000 + GUARANTEED;

/// The minimum memory request that counts for a container's score. A sidecar gets the smallest
/// request of the main containers, so that it is not killed before all of them.
pub(super) fn request_floor(spec: &v1::PodSpec, container: &v1::Container) -> u64 {
    if container.restart_policy != "Always" {
        return 0;
    }
    let request = |main: &v1::Container| {
        let resources = main.resources.iter().chain(&spec.resources);
        let requests = resources.clone().flat_map(|resources| &resources.requests);
        let lists = requests.chain(resources.flat_map(|resources| &resources.limits));
        let mut bytes = lists.flat_map(Amounts::try_from).map(|amounts| amounts.memory.0);
        bytes.find(|bytes| *bytes > 0).unwrap_or(0)
    };
    spec.containers.iter().map(request).min().unwrap_or(0)
}

/// The `oom_score_adj` of a container. The more of the node's memory a Burstable container
/// requests, the later it is killed.
pub(super) fn adjustment(qos_class: &str, request_bytes: u64, node_bytes: u64) -> i32 {
    match qos_class {
        "Guaranteed" => GUARANTEED,
        "BestEffort" => BEST_EFFORT,
        _ => {
            let permille = request_bytes.saturating_mul(1_000).checked_div(node_bytes).unwrap_or(0);
            let permille = i32::try_from(permille).unwrap_or(i32::MAX);
            (BEST_EFFORT - permille).clamp(BURSTABLE_MIN, BEST_EFFORT - 1)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burstable_containers_rank_by_their_requests_between_the_other_classes() {
        for (class, request, expected) in [
            ("BestEffort", 0, 1_000),
            ("Burstable", 0, 999),
            ("Burstable", 1 << 28, 750),
            ("Burstable", u64::MAX, 3),
            ("Guaranteed", 1, -997),
        ] {
            assert_eq!(adjustment(class, request, 1 << 30), expected, "{class} {request}");
        }
    }
}
