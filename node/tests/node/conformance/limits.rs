//! A sandbox is held to its limits.

use boss_sandbox::{
    cgroup::{Controller, Layout},
    files::ExitKind,
    spec::Rlimit,
};

use super::Fixture;

fn can_limit(controller: Controller) -> bool {
    let layout = Layout::probe(&format!("boss-test-{}", std::process::id()));
    layout.controllers().contains(&controller)
}

pub(super) async fn a_program_beyond_its_memory_limit_is_killed_and_the_exit_says_so(
    node: &Fixture,
) {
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
        let has = |line: &str| lines.iter().any(|found| found == line);
        assert_eq!((has("1"), has("8")), (true, reaches_all), "{lines:?}");
    }
}

pub(super) async fn rlimits_apply(node: &Fixture) {
    let mut spec = node.script("rlimits", "ulimit -Sn; ulimit -Hn");
    spec.rlimits = vec![Rlimit { resource: "nofile".to_owned(), soft: 100, hard: 200 }];
    assert_eq!(node.run_to_end(&spec).await.1, ["100", "200"]);
}
