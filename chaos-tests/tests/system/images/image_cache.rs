//! Tests which nodes get images and pods: locality, pull bandwidth, profiles, pre-pulling and the size
//! limit of the cache.

use boss_chaos_tests::registry::RegistryAuth;

use super::fixture::{Fixture, pod_with_volume};

async fn node_of(test: &Fixture, pod: &str) -> String {
    test.cluster.wait_for_phase(pod, "Running").await.spec.unwrap_or_default().node_name
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_are_placed_by_pull_bandwidth_snapshot_location_and_profile() {
    let test = Fixture::start(2, RegistryAuth::Anonymous, "").await;
    let image = test.push("tools:1", "first").await;
    test.refuse("annotate node node-1 boss.dev/pull-bandwidth=0", "", "bytes per second").await;
    test.refuse("annotate namespace default boss.dev/warm-images=17", "", "0 to 16").await;
    test.succeed("annotate node node-1 boss.dev/pull-bandwidth=1Ki").await;
    test.apply(&pod_with_volume("source", &image, "IfNotPresent", "")).await;
    assert_eq!(node_of(&test, "source").await, "node-2");

    // Without the snapshot's location, the faster and emptier node-1 would now win.
    test.succeed("annotate node node-2 boss.dev/pull-bandwidth=1").await;
    test.succeed("snapshot create source saved --replicas 1").await;
    test.succeed("run -d --name copy --network none --from saved -- sleep 600").await;
    assert_eq!(node_of(&test, "copy").await, "node-2");

    for (profile, node) in [("least-allocated", "node-1"), ("most-allocated", "node-2")] {
        let field = format!("schedulerName: boss.dev/{profile}");
        test.apply(&pod_with_volume(profile, &image, "IfNotPresent", &field)).await;
        assert_eq!(node_of(&test, profile).await, node);
    }
}

mod long {
    use std::time::Duration;

    use boss_base::clock::{Clock, SystemClock};

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_most_used_image_is_pulled_onto_other_nodes_after_its_pods_are_deleted() {
        let test = Fixture::start(2, RegistryAuth::Anonymous, "").await;
        test.succeed("cordon node-2").await;
        test.succeed("annotate namespace default boss.dev/warm-images=1").await;
        let popular = test.push("popular:1", "popular").await;
        let rare = test.push("rare:1", "rare").await;
        // The counting begins up to a second after the annotation, so the first pods may be missed.
        let counted_from = SystemClock.monotonic() + Duration::from_secs(2);
        let run = async |image| {
            test.apply(&pod_with_volume("brief", image, "IfNotPresent", "")).await;
            assert_eq!(node_of(&test, "brief").await, "node-1");
            test.succeed("delete pod brief").await;
        };
        while SystemClock.monotonic() < counted_from {
            run(&popular).await;
        }
        for image in [&rare, &popular, &popular] {
            run(image).await;
        }
        test.succeed("uncordon node-2").await;
        test.wait_for_image("node-2", "/popular", true).await;
        test.wait_for_image("node-2", "/rare", false).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_full_cache_loses_only_images_that_are_pulled_and_unused() {
        let config = "[images]\ncache_mib = 1\n";
        let test = Fixture::start(1, RegistryAuth::Anonymous, config).await;
        let mounted = test.push("mounted:1", "mounted").await;
        let idle = test.push("idle:1", "idle").await;
        test.apply(&pod_with_volume("user", &mounted, "IfNotPresent", "")).await;
        test.cluster.wait_for_phase("user", "Running").await;
        test.succeed(&format!("image pull {idle}")).await;
        test.wait_for_image("node-1", "/idle", false).await;
        assert_eq!(test.sh("user", "/part/tool").await, "mounted\n");
    }
}
