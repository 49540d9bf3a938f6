//! Runs the pages about training, each on an empty machine that has no route to any other host.
//! `.ci/install long-tests` provides their tools.

use std::time::Duration;

use boss_chaos_tests::{binaries, net, requirements, run_dir::RunDir};

use super::{machines::Machines, page, read_page, readme::shell, remove_cgroups, run_steps};

/// The first command of this page starts the cluster for all pages.
const TRAINING: &str = "harnesses/training";
const VERIFIERS: &str = "harnesses/verifiers";
const NEMO_GYM: &str = "harnesses/nemo-gym";
const OPENENV: &str = "harnesses/openenv";
/// The pages that this module tests.
pub(super) const PAGES: [&str; 4] = [TRAINING, VERIFIERS, NEMO_GYM, OPENENV];

/// Enough for 1,000 episodes with unoptimized binaries.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(900);
const SETUP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/manual/training.sh");
const NO_POD_IS_LEFT: &str = r#"timeout 90 sh -c 'until pods=$(bossctl get pods -o name) && [ -z "$pods" ]; do sleep 1; done'"#;

async fn run_commands(name: &str, machines: &Machines) -> Result<(), String> {
    let tools = binaries::find_tool("tools/frameworks.tar").with_file_name("");
    let start = page::steps(&read_page(TRAINING)).remove(0).command;
    shell(machines, &format!(". '{SETUP}' '{}' {name} '{start}'", tools.display())).await?;

    let mut steps = page::steps(&read_page(name));
    steps.retain(|step| step.command != start);
    let printed = run_steps(name, &steps, machines).await?.concat();
    // The comparison with the page ignores numbers, but the reward must be exact.
    let reward = steps.iter().flat_map(|step| &step.output).find(|line| line.contains("reward"));
    let reward = reward.ok_or("the page shows no reward")?;
    if !printed.contains(reward.as_str()) {
        return Err(format!("docs/{name}.md did not print\n{reward}\nbut\n{printed}"));
    }
    shell(machines, NO_POD_IS_LEFT).await
}

fn run_on_empty_machine(name: &str) {
    if !requirements::are_met(&[]) {
        return;
    }
    let mut run = RunDir::create().expect("the run directory can be created");
    let result = net::in_new_namespaces(async || {
        let mut machines = Machines::create(&run).await.expect("root can create machines");
        machines.command_timeout = COMMAND_TIMEOUT;
        run_commands(name, &machines).await
    });
    remove_cgroups(&run, "desk/etc/boss/cluster");
    if let Err(failure) = result.expect("root can create a network namespace") {
        run.keep();
        panic!("{failure}\n{}", run.log_tails(15));
    }
}

#[test]
fn a_training_job_runs_a_thousand_episodes() {
    run_on_empty_machine(TRAINING);
}

#[test]
fn verifiers_runs_the_task_of_its_page() {
    run_on_empty_machine(VERIFIERS);
}

#[test]
fn nemo_gym_runs_the_task_of_its_page() {
    run_on_empty_machine(NEMO_GYM);
}

#[test]
fn openenv_runs_the_task_of_its_page() {
    run_on_empty_machine(OPENENV);
}
