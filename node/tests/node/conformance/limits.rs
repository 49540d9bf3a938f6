//! Enforcement of resource limits.

use std::{fs, path::Path, time::Duration};

use boss_node_runtime::SandboxStore;
use boss_sandbox::{
    cgroup::{self, Controller, Layout},
    files::{self, ExitKind, Plan},
    spec::Rlimit,
};

use super::Fixture;
use crate::support::sandboxes::PODS_MEMORY_MAX;

fn can_limit(controller: Controller) -> bool {
    let layout = Layout::probe(&format!("boss-test-{}", std::process::id()));
    layout.controllers().contains(&controller)
}

pub(super) async fn exceeding_the_memory_limit_is_reported_as_an_oom_kill(node: &Fixture) {
    if !can_limit(Controller::Memory) {
        return boss_base::skip::missing("no cgroup can limit memory here");
    }
    let mut spec = node.spec("oom", "dd", &["if=/dev/zero", "of=/dev/null", "bs=200M", "count=1"]);
    spec.limits.memory_bytes_max = Some(20 << 20);
    assert_eq!(node.run_to_end(&spec).await.0, ExitKind::Signal { number: 9, out_of_memory: true });
}

pub(super) async fn a_task_limit_stops_forks(node: &Fixture) {
    if !can_limit(Controller::Pids) {
        return boss_base::skip::missing("no cgroup can limit tasks here");
    }
    let text = "for i in 1 2 3 4 5 6 7 8; do sleep 1000 & echo $i; done; exit 0";
    for (tasks_max, reaches_all) in [(4, false), (20, true)] {
        let mut spec = node.script(&format!("tasks-{tasks_max}"), text);
        spec.limits.tasks_max = Some(tasks_max);
        let (_, lines) = node.run_to_end(&spec).await;
        let has_line = |line: &str| lines.iter().any(|entry| entry == line);
        assert_eq!((has_line("1"), has_line("8")), (true, reaches_all), "{lines:?}");
    }
}

pub(super) async fn rlimits_apply(node: &Fixture) {
    let mut spec = node.script("rlimits", "ulimit -Sn; ulimit -Hn");
    spec.rlimits = vec![Rlimit { resource: "nofile".to_owned(), soft: 100, hard: 200 }];
    assert_eq!(node.run_to_end(&spec).await.1, ["100", "200"]);
}

/// Reads the files of whichever cgroup version the host has.
pub(super) async fn a_sandbox_shares_cpu_and_memory_with_the_others_by_its_requests(
    node: &Fixture,
) {
    if !can_limit(Controller::Cpu) || !can_limit(Controller::Memory) {
        return boss_base::skip::missing("no cgroup can limit CPU and memory here");
    }
    if node.description().name() == "remote" {
        // The cgroups of remote sandboxes are in the remote cluster.
        return;
    }
    let read = |file: &Path| Some(fs::read_to_string(file).ok()?.trim().to_owned());
    for (request, score, shares, weight) in [(None, 1_000, "2", "1"), (Some(250), 900, "256", "25")]
    {
        let mut spec = node.script(&format!("share-{score}"), "echo ready; sleep 1000");
        spec.limits.cpu_millis_requested = request;
        spec.limits.oom_score_adj = score;
        node.run_until_ready(&spec).await;
        let plan: Plan = files::read(&node.dir(&spec.id), files::PLAN).unwrap().unwrap();
        let find_cgroup_file = |names: [&'static str; 2]| {
            let dirs = plan.cgroups.iter().map(|group| &group.dir);
            let mut candidates = dirs.flat_map(|dir| names.map(|name| (dir, name)));
            candidates
                .find(|(dir, name)| dir.join(name).exists())
                .expect("a cgroup has the controller")
        };

        let (cpu, name) = find_cgroup_file(["cpu.shares", "cpu.weight"]);
        let expected = if name == "cpu.shares" { shares } else { weight };
        assert_eq!(read(&cpu.join(name)).unwrap(), expected);
        let parent = format!("boss-test-{}", std::process::id());
        assert!(cpu.parent().unwrap().ends_with(parent), "{cpu:?}");

        let (memory, name) = find_cgroup_file(["memory.limit_in_bytes", "memory.max"]);
        // podman treats a relative cgroup parent as absolute. The agent passes a relative parent if
        // the path of its own cgroup differs between the cgroup v1 hierarchies.
        let layout = Layout::probe(&format!("boss-test-{}", std::process::id()));
        let runtime_parent = cgroup::parent_for_runtime(&layout.plan("s", &spec.limits)).unwrap();
        if runtime_parent.is_absolute() || !node.test.contains("podman") {
            assert_eq!(read(&memory.with_file_name(name)), Some(PODS_MEMORY_MAX.to_string()));
        }
        let score_of = |pid| read(Path::new(&format!("/proc/{pid}/oom_score_adj")));
        let scores: Vec<String> =
            cgroup::members(memory).into_iter().filter_map(score_of).collect();
        assert!(!scores.is_empty());
        assert!(scores.iter().all(|entry| *entry == score.to_string()), "{scores:?}");
        node.stop(&spec.id, Duration::ZERO).await.unwrap();
        node.remove(&spec.id).await.unwrap();
    }
}
