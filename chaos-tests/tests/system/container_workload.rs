//! Tests the container workload of the chaos suite with one fixed sequence of changes and faults,
//! and with sprints of random ones.

use boss_chaos_tests::{
    cluster::{Isolation, Placement, Spec},
    net, requirements,
    workload::containers,
};

fn can_run() -> bool {
    requirements::are_met(&[])
        && containers::unsupported_reason().map(boss_base::skip::missing).is_none()
}

#[test]
fn workloads_keep_their_guarantees_when_the_server_and_an_agent_are_killed_during_changes() {
    if !can_run() {
        return;
    }
    let spec =
        Spec { nodes: 2, placement: Placement::Isolated(Isolation::default()), ..Spec::default() };
    let scenario = async || {
        let mut cluster = crate::containers::cluster(spec).await;
        let checks = containers::change_and_kill(&mut cluster).await;
        assert!(checks.iter().all(|check| check.verdict.is_valid()), "{checks:#?}");
    };
    net::in_new_namespaces(scenario).expect("root can create a network namespace");
}

mod long {
    use boss_chaos_tests::{
        nemesis::Family,
        run_dir,
        sprint::{self, Options},
    };

    #[test]
    fn workloads_keep_their_guarantees_in_sprints_with_faults_of_servers_and_agents() {
        if !super::can_run() {
            return;
        }
        let families = vec![Family::Kill, Family::Partition, Family::Agent, Family::AgentState];
        for seed in 1..=3 {
            let options = Options {
                servers: 3,
                families: families.clone(),
                client_rate: Some(10),
                ..Options::from_seed(seed)
            };
            let reports = run_dir::root().join("container-reports");
            let outcome = sprint::run(&options, &reports, false).expect("the sprint can run");
            let failures: Vec<_> = outcome.failures().collect();
            assert!(outcome.passed(), "{}: {failures:?}", outcome.dir.display());
        }
    }
}
