//! Runs Docker inside a microVM, in a namespace with the baseline profile.

use boss_chaos_tests::binaries;

use super::*;

/// Creates the base image, because the test has no registry.
const IMPORT_BUSYBOX: &str = "mkdir -p /base/bin && cp /bin/busybox /base/bin/ && chroot /base /bin/busybox --install /bin && \
                              busybox tar -c -C /base . | docker import - busybox";

#[test]
fn dockerd_builds_an_image_and_runs_a_compose_project_in_a_microvm() {
    let configure = |_: &Path| format!("[providers.microvm]\n{EMULATED}");
    on_cluster(configure, async |cluster: Cluster| {
        let bossctl = Bossctl::of(&cluster);
        let example = |name: &str| fs::read_to_string(manifests::examples().join(name)).unwrap();
        let image = binaries::find_tool("tools/dind.tar");
        bossctl.succeed(&["image", "import", image.to_str().unwrap()]).await;
        wait_for_provider(&cluster, "microvm", |provider| provider.healthy).await;
        bossctl.succeed(&["label", "namespace", "default", "boss.dev/enforce=baseline"]).await;

        let manifest = example("docker-in-microvm.yaml")
            .replace("image: docker:dind", "image: localhost/dind\n      imagePullPolicy: Never");
        let container = manifest.replace("sandboxClass: microvm", "sandboxClass: container");
        let refused = bossctl.run_with_input(&["apply", "-f", "-"], &container).await;
        assert!(refused.stderr.contains("privileged: is true"), "{refused:?}");
        apply(&bossctl, &manifest).await;
        bossctl.succeed(&["wait", "--for=condition=Ready", "--timeout=230s", "pod/dind"]).await;

        let run = async |script: &str| sh(&bossctl, "dind", script).await;
        run(IMPORT_BUSYBOX).await;
        run("docker compose build").await;
        run("docker compose up --detach").await;
        let page = "built in a microVM";
        let fetch = "until docker compose exec -T client wget -qO- http://web; do sleep 1; done";
        assert_eq!(run(fetch).await, page);
        assert_eq!(run("busybox wget -qO- http://$(busybox hostname -i):8080").await, page);
        assert_eq!(run("docker network inspect -f {{.Driver}} project_default").await, "bridge");
        assert!(run("docker inspect -f {{.Driver}} project-web-1").await.starts_with("overlay"));

        let qemu = qemu_of(&cluster, "dind").await.unwrap();
        let status = fs::read_to_string(format!("/proc/{qemu}/status")).unwrap();
        for line in ["CapPrm:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"] {
            assert!(status.contains(line), "{status}");
        }
        assert!(!status.contains("Uid:\t0\t"), "{status}");
    });
}
