//! Tests the death of an agent between preparing the sandbox of a wake and starting it.

use boss_chaos_tests::{
    cluster::Spec,
    moves::{counter, read},
    proc, wait,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use super::{assert_continues, cluster, start};

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_that_never_restarts_keeps_its_memory_if_the_agent_dies_during_its_wake() {
    let Some(mut cluster) = cluster(Spec::default(), |_| ()).await else { return };
    let mut pod = counter("box");
    pod.spec.as_mut().unwrap().restart_policy = "Never".to_owned();
    let sandbox = start(&cluster.client(1), pod).await;
    let mut reading = read(&sandbox).await.unwrap();
    // The launcher dies with the agent, or starts the sandbox while there is none.
    for signal in [Signal::SIGKILL, Signal::SIGCONT] {
        let pod = sandbox.hibernate(None).await.unwrap();
        let uid = pod.metadata.unwrap().uid;
        let attempt = pod.status.unwrap().attempt + 1;
        let plan = cluster.node_state_dir(0).join(format!("sandboxes/{uid}/{attempt}/spec.json"));
        let agent = cluster.node(0).unwrap().id().pid;
        let launcher = proc::all().into_iter().find(|process| {
            process.parent == agent && proc::command_line(process.id.pid).contains("launcher")
        });
        let launcher = Pid::from_raw(launcher.expect("the agent has a launcher").id.pid);
        kill(launcher, Signal::SIGSTOP).unwrap();
        let interrupt = async {
            let is_prepared = async || wait::holds(plan.exists(), "it has no plan");
            cluster.wait("the sandbox is prepared", is_prepared).await;
            // The agent must not see what becomes of its request.
            kill(Pid::from_raw(agent), Signal::SIGSTOP).unwrap();
            kill(launcher, signal).unwrap();
            cluster.kill_node(0);
            cluster.start_node(0);
        };
        let (resumed, ()) = tokio::join!(sandbox.resume(), interrupt);
        resumed.expect("the next agent completes the wake");
        reading = assert_continues(&sandbox, &reading).await;
    }
}
