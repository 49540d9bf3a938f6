//! Tests that an interrupted or failed synchronization loses no file.

use boss_chaos_tests::{cluster::Cluster, vms};
use boss_proto::bind_mounts::awaits_copy;
use bossctl_bootstrap::dev::shell_image;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::*;

#[test]
fn directories_that_return_while_serve_is_stopped_keep_their_files() {
    test(async |docker, dir| {
        for name in ["w/removed", "w/replaced", "other"] {
            fs::create_dir_all(dir.join(name)).unwrap();
            fs::write(dir.join(name).join("file"), name).unwrap();
        }
        docker.run(&format!("run -d --name box -v {}/w:/w {IMAGE} sleep 600", dir.display())).await;
        exec(docker, "until busybox grep -q removed /.boss-mounts/0.json; do sleep 0.02; done")
            .await;
        let moves = [("w/removed", "a"), ("w/replaced", "b"), ("other", "w/replaced")];
        moves.iter().for_each(|(from, to)| fs::rename(dir.join(from), dir.join(to)).unwrap());
        assert_eq!(exec(docker, "cat /w/*/file").await, "other");
        docker.serve.kill();
        moves.iter().rev().for_each(|(to, from)| fs::rename(dir.join(from), dir.join(to)).unwrap());
        docker.serve.restart().await;
        assert_eq!(exec(docker, "cat /w/*/file").await, "w/removedw/replaced");
        for name in ["w/removed", "w/replaced"] {
            assert_eq!(read(dir.join(name).join("file")), name);
        }
    });
}

#[test]
fn output_that_does_not_fit_fails_the_run_and_keeps_the_input_and_the_container() {
    test(async |docker, dir| {
        let mount_tmpfs =
            |flags, size| mount(Some("none"), &dir, Some("tmpfs"), flags, Some(size)).unwrap();
        mount_tmpfs(MsFlags::empty(), "size=64k");
        fs::write(dir.join("input"), "input").unwrap();
        let volume = format!("{}:/w", dir.display());
        let script = "busybox seq 50000 >/w/output; busybox rm /w/input";
        let run = docker
            .cli
            .run(&["run", "--rm", "--name", "box", "-v", &volume, IMAGE, "sh", "-ec", script])
            .await;
        assert!(run.code != 0 && run.stderr.contains("docker rm box"), "{run:?}");
        assert!(docker.fail("rm box").await.contains("No space left"));
        assert_eq!(read(dir.join("input")), "input");
        let error = docker.run("inspect -f {{.State.Error}} box").await;
        assert!(error.contains("not copied"), "{error}");
        mount_tmpfs(MsFlags::MS_REMOUNT, "size=4m");
        docker.run("rm box").await;
        assert!(read(dir.join("output")).ends_with("\n50000\n") && !dir.join("input").exists());

        mount_tmpfs(MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY, "size=4m");
        let line = format!("run --rm --name box -v {volume} {IMAGE} busybox cp /w/output /w/copy");
        assert!(docker.fail(&line).await.contains("cannot copy /w/copy"));
        mount_tmpfs(MsFlags::MS_REMOUNT, "size=4m");
        docker.run("rm box").await;
        assert_eq!(read(dir.join("copy")), read(dir.join("output")));
        umount2(&dir, MntFlags::MNT_DETACH).unwrap();
    });
}

#[test]
fn a_forced_removal_leaves_a_file_as_it_was_at_the_kill() {
    test(async |docker, dir| {
        let volume = format!("{}:/w", dir.display());
        // Each number is written at the start of the file, and then 4 MiB later.
        let script = "n=1000000; while n=$((n+1)); do for at in 0 524288; do
            echo $n | busybox dd of=/w/data bs=8 seek=$at conv=notrunc 2>/dev/null; done; done";
        docker
            .cli
            .succeed(&[
                "run", "-d", "--rm", "--name", "box", "-v", &volume, IMAGE, "sh", "-ec", script,
            ])
            .await;
        let has_arrived = async || wait::holds(read(dir.join("data")).len() > 4 << 20, "short");
        docker.cluster.wait("the container's file arrives", has_arrived).await;
        docker.run("rm -f box").await;
        let data = read(dir.join("data"));
        let [first, last] = [0, 4 << 20].map(|at| data[at..][..7].parse::<u32>().unwrap());
        assert!(first == last || first == last + 1, "{first} and {last}");
    });
}

#[test]
fn a_mount_point_that_is_removed_on_the_client_stops_no_other_file() {
    test(async |docker, dir| {
        fs::create_dir(dir.join("modules")).unwrap();
        docker
            .run(&format!(
                "run -d --name box -v {}:/w -v /w/modules {IMAGE} sleep 600",
                dir.display()
            ))
            .await;
        fs::remove_dir(dir.join("modules")).unwrap();
        fs::write(dir.join("source"), "new").unwrap();
        assert_eq!(exec(docker, "echo result >/w/output; cat /w/source").await, "new");
        assert_eq!(read(dir.join("output")), "result\n");
    });
}

#[test]
fn no_route_reports_an_exit_before_the_output_has_arrived() {
    test(async |docker, dir| {
        let events = docker.cli.start(&["events", "--since", "1", "-f", "event=die"], None);
        for (name, line) in [
            ("events", ""),
            ("inspect", "inspect -f {{.State.Status}} inspect"),
            ("list", "ps -f name=list -f status=exited --format {{.State}}"),
        ] {
            let volume = format!("{}/{name}:/w", dir.display());
            let script = "for n in $(busybox seq 20); do echo page >/w/$n; done";
            let run = ["run", "-d", "--name", name, "-v", &volume, IMAGE, "sh", "-ec", script];
            docker.cli.succeed(&run).await;
            let has_exited = async || match line {
                "" => wait::holds(events.stdout().contains("die"), "no event"),
                _ => wait::holds(docker.run(line).await == "exited", "running"),
            };
            docker.cluster.wait("the exit is reported", has_exited).await;
            assert_eq!(fs::read_dir(dir.join(name)).unwrap().count(), 20, "{name}");
        }
    });
}

#[test]
fn a_container_keeps_its_mounts_when_it_moves_to_another_node() {
    test_with_checkpoints(async |docker, dir| {
        fs::write(dir.join("source"), "old").unwrap();
        docker.run(&format!("run -d --name box -v {}:/w {IMAGE} sleep 600", dir.display())).await;
        Bossctl::of(&docker.cluster).succeed(&["move", "box"]).await;
        fs::write(dir.join("source"), "new").unwrap();
        assert_eq!(exec(docker, "echo result >/w/output; cat /w/source*").await, "new");
        assert_eq!(read(dir.join("output")), "result\n");
        docker.run("restart -t 0 box").await;
        let events = docker.run("events --since 1 --until 0s --format {{.Action}}").await;
        assert!(!events.contains("destroy"), "{events}");
    });
}

#[test]
fn a_container_keeps_its_mounts_in_a_restore_and_refuses_a_reset() {
    test(async |docker, dir| {
        docker.run(&format!("run -d --name box -v {}:/w {IMAGE} sleep 600", dir.display())).await;
        let bossctl = Bossctl::of(&docker.cluster);
        let reset = bossctl.run(&["reset", "box"]).await;
        assert!(reset.code != 0 && reset.stderr.contains("docker rm -f"), "{reset:?}");
        let fork = bossctl.succeed(&["fork", "box"]).await;
        bossctl.succeed(&["reset", fork.trim()]).await;

        bossctl.succeed(&["snapshot", "create", "box", "saved"]).await;
        fs::write(dir.join("source"), "new").unwrap();
        bossctl.succeed(&["snapshot", "restore", "box", "saved"]).await;
        assert_eq!(exec(docker, "echo result >/w/output; cat /w/source").await, "new");
        assert_eq!(read(dir.join("output")), "result\n");
    });
}

#[test]
fn the_program_of_a_restored_container_starts_only_when_its_mounts_are_copied() {
    test(async |docker, dir| {
        fs::write(dir.join("source"), "first").unwrap();
        let mount = format!("{}:/w", dir.display());
        let script = "cat /w/source >/seen; exec sleep 600";
        let run = ["run", "-d", "--name=box", "--stop-timeout=0", "-v", &mount, IMAGE];
        docker.cli.succeed(&[&run[..], &["sh", "-c", script]].concat()).await;
        let bossctl = Bossctl::of(&docker.cluster);
        bossctl.succeed(&["snapshot", "create", "box", "saved"]).await;
        let restore = ["snapshot", "restore", "box", "saved"];
        // The program has read its file once it sleeps.
        let seen = "until busybox pidof sleep >/dev/null; do :; done; cat /seen";

        fs::write(dir.join("source"), "second").unwrap();
        bossctl.succeed(&restore).await;
        assert_eq!(exec(docker, seen).await, "second");

        docker.serve.kill();
        fs::write(dir.join("source"), "third").unwrap();
        let pods = docker.cluster.client(1).api::<boss_proto::v1::Pod>("default");
        let uid = async || Some(pods.get("box").await.ok()?.metadata?.uid);
        let old = uid().await;
        let return_later = async {
            let is_replaced = async || wait::holds(uid().await != old, "the same pod");
            docker.cluster.wait("the pod is replaced", is_replaced).await;
            docker.serve.restart().await;
        };
        tokio::join!(bossctl.succeed(&restore), return_later);
        assert_eq!(exec(docker, seen).await, "third");

        docker.run("stop box").await;
        docker.serve.restart().await;
        assert_eq!(docker.run("inspect -f {{.State.Status}} box").await, "exited");
    });
}

#[test]
fn a_restored_container_that_waits_for_its_mounts_can_be_stopped_but_not_started_without_them() {
    test(async |docker, dir| {
        let source = dir.join("source");
        fs::create_dir(&source).unwrap();
        fs::write(source.join("file"), "contents").unwrap();
        let options = format!("--name box --stop-timeout 0 -v {}:/w", source.display());
        docker.run(&format!("run -d {options} {IMAGE} sleep 600")).await;
        let bossctl = Bossctl::of(&docker.cluster);
        bossctl.succeed(&["snapshot", "create", "box", "saved"]).await;
        let pods = docker.cluster.client(1).api::<boss_proto::v1::Pod>("default");
        let awaits_copy = async || pods.get("box").await.is_ok_and(|pod| awaits_copy(&pod));

        // The copy fails for as long as its source is missing.
        docker.serve.kill();
        fs::rename(&source, dir.join("away")).unwrap();
        let interrupt = async {
            let is_waiting = async || wait::holds(awaits_copy().await, "another pod");
            docker.cluster.wait("the pod waits for its mounts", is_waiting).await;
            let start = bossctl.run(&["start", "box"]).await;
            assert!(start.code != 0 && start.stderr.contains("bossctl serve"), "{start:?}");
            docker.serve.restart().await;
            docker.run("stop box").await;
            assert!(!awaits_copy().await);
        };
        let (restore, ()) =
            tokio::join!(bossctl.run(&["snapshot", "restore", "box", "saved"]), interrupt);
        assert!(restore.code != 0 && restore.stderr.contains("was stopped"), "{restore:?}");

        fs::rename(dir.join("away"), &source).unwrap();
        docker.run("start box").await;
        assert_eq!(exec(docker, "cat /w/file").await, "contents");
    });
}

#[test]
fn a_restore_does_not_remove_a_container_that_has_auto_remove() {
    test(async |docker, dir| {
        let bossctl = Bossctl::of(&docker.cluster);
        for (snapshot, mount) in [("plain", "/w".into()), ("bind", format!("{}:/w", dir.display()))]
        {
            let options = format!("--rm --name box --stop-timeout 0 -v {mount}");
            docker.run(&format!("run -d {options} {IMAGE} sleep 600")).await;
            bossctl.succeed(&["snapshot", "create", "box", snapshot]).await;
            bossctl.succeed(&["snapshot", "restore", "box", snapshot]).await;
            assert_eq!(exec(docker, "echo -n running").await, "running");
            docker.run("stop box").await;
            let is_removed = async || wait::holds(docker.run("ps -aq").await.is_empty(), "listed");
            docker.cluster.wait("the container is removed", is_removed).await;
        }
    });
}

#[test]
fn gvisor_refuses_a_synchronized_mount_and_names_the_alternatives() {
    if std::process::Command::new("runsc").arg("--version").output().is_err() {
        return boss_base::skip::missing("runsc is not installed");
    }
    if !Docker::is_installed() || !requirements::are_met(&[]) {
        return;
    }
    let scenario = async || {
        let placement = Placement::Isolated(Isolation::default());
        let mut cluster = Cluster::prepare(Spec { servers: 1, placement, ..Spec::default() });
        cluster.configure_nodes("[providers.runsc]");
        shell_image::preload(cluster.layout()).unwrap();
        cluster.isolate_machines(placement).await;
        let docker = Docker::on(cluster.bring_up().await).await;
        vms::wait_for_provider(&docker.cluster, "runsc", |provider| provider.healthy).await;
        let dir = prepare(&docker).await;
        let run = format!("run --rm --runtime gvisor -v {}:/w {IMAGE} true", dir.display());
        let refused = docker.fail(&run).await;
        assert!(refused.contains("runsc") && refused.contains("named volume"), "{refused}");
    };
    net::in_new_namespaces(async || Box::pin(scenario()).await).unwrap();
}

#[test]
fn changes_that_keep_the_size_and_the_time_of_a_file_arrive() {
    test(async |docker, dir| {
        let names = ["watched", "unwatched", "mounted"];
        names.iter().for_each(|name| fs::write(dir.join(name), "old").unwrap());
        let mounts = format!("-v {0}:/w -v {0}/mounted:/mounted", dir.display());
        docker.run(&format!("run -d --name box {mounts} {IMAGE} sleep 600")).await;
        let rewrite = |path: &str| {
            format!(
                "busybox touch -r {path} /time; echo -n new >{path}; busybox touch -r /time {path}"
            )
        };
        exec(docker, &rewrite("/w/watched")).await;
        exec(docker, "echo -n new >/mounted; busybox touch -d 2001-01-01 /mounted").await;
        docker.serve.kill();
        let unseen = ["exec", "box", "--", "sh", "-ec", &rewrite("/w/unwatched")];
        Bossctl::of(&docker.cluster).succeed(&unseen).await;
        docker.serve.restart().await;
        docker.run("stop -t 0 box").await;
        assert_eq!(names.map(|name| read(dir.join(name))), ["new"; 3]);
    });
}
