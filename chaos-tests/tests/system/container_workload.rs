//! The container workload of the chaos suite: one fixed sequence of changes and faults, and sprints with random ones.

use boss_chaos_tests::{
    cluster::{Apart, Spec, Where},
    needs, net,
    workload::containers::{self, Change, Containers},
};

fn can_run() -> bool {
    needs::are_met(&[]) && containers::why_not().map(boss_base::skip::missing).is_none()
}

#[test]
fn workloads_keep_their_guarantees_when_the_server_and_an_agent_are_killed_during_changes() {
    if can_run() {
        net::on_own_machine(async || Box::pin(change_and_kill()).await).expect("root may do this");
    }
}

async fn change_and_kill() {
    let spec = Spec { nodes: 2, place: Where::Apart(Apart::default()), ..Spec::default() };
    let mut cluster = Box::pin(crate::containers::cluster(spec)).await;
    let records = cluster.folder().join("records");
    let started = Box::pin(Containers::start(&cluster, "workload", &records)).await;
    let workload = started.expect("the cluster is healthy");
    let api = cluster.admin();
    for change in Change::ALL {
        let apply = async || Box::pin(workload.change(&api, change, 0)).await;
        cluster.wait(format!("{change:?} is accepted"), apply).await;
    }
    cluster.kill_node(0);
    cluster.kill_server(1);
    cluster.start_server(1);
    cluster.start_node(0);
    cluster.wait_for_server(1).await;
    let judged = Box::pin(workload.judge(&cluster)).await;
    assert!(judged.iter().all(|judged| judged.verdict.is_valid()), "{judged:#?}");
}

mod long {
    use boss_chaos_tests::{
        nemesis::Family,
        run_folder,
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
                turns: Some(10),
                ..Options::of_seed(seed)
            };
            let reports = run_folder::root().join("container-reports");
            let outcome = sprint::run(&options, &reports, false).expect("root may do this");
            let broken: Vec<_> = outcome.broken().collect();
            assert!(outcome.is_good(), "{}: {broken:?}", outcome.folder.display());
        }
    }
}
