//! Runs seeded, random sequences of what users and operators do on a real cluster with a real
//! bucket, checks each step against a model, and shrinks a failure to a few steps.

mod checks;
mod compare;
mod fault;
mod model;
mod operations;
mod pairs;
mod step;
mod surroundings;
mod world;

use std::{fs, io, panic::AssertUnwindSafe, path::Path};

use boss_verify::shrink::{Budget, minimize};
use futures_util::FutureExt;

pub use self::{
    checks::{TIMEOUT_SECONDS_DEFAULT, set_timeout},
    fault::{Fault, Guarantee},
    pairs::Pairs,
    step::Step,
};
use self::{
    operations::{CREATE_MICROVM, LOG_IN, Scope},
    step::Generator,
    surroundings::image,
    world::World,
};
use crate::{binaries, net};

/// The steps with which random runs end, by the remainder of their seed.
const LAST_STEPS: [[&str; 2]; 4] = [
    ["check-usage:0:0", "audit:0:0"],
    ["audit:0:0", "delete-everything:0:0"],
    ["audit:0:1", "delete-everything:0:0"],
    ["audit:0:2", "delete-everything:0:0"],
];

/// Where the steps of a run come from.
#[derive(Debug, Clone, Copy)]
pub enum Plan<'a> {
    /// Random steps, and then checks of everything that exists.
    Random {
        /// The seed of all choices.
        seed: u64,
        /// The number of random steps.
        steps: usize,
        /// The names of operations to leave out.
        without: &'a [String],
        /// Whether most sandboxes are microVMs.
        microvms: bool,
        /// Whether tenants use their own tokens, and a private image that is loaded lazily.
        tenants: bool,
    },
    /// The steps of an earlier run. Those that do not apply are skipped.
    Replay(&'a [Step]),
}

impl Plan<'_> {
    fn has_microvms(self) -> bool {
        match self {
            Self::Random { microvms, .. } => microvms,
            Self::Replay(steps) => steps.iter().any(|step| step.operation.name == CREATE_MICROVM),
        }
    }
}

/// The result of a run, which ends at its first fault.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// The steps that were run.
    pub steps: Vec<Step>,
    /// The commands of those steps, with comments for what happened to the machines.
    pub commands: Vec<String>,
    /// The fault of the last step.
    pub fault: Option<Fault>,
}

impl Outcome {
    /// The commands as a shell script, with the fault and the way to repeat the run.
    #[must_use]
    pub fn script(&self) -> String {
        let steps: Vec<String> = self.steps.iter().map(Step::to_string).collect();
        let fault = self.fault.as_ref().map_or("no fault".to_owned(), Fault::to_string);
        format!(
            "{}\n# {}\n# reproduce: boss-chaos explore --replay {}\n",
            self.commands.join("\n"),
            fault.replace('\n', "\n# "),
            steps.join(",")
        )
    }
}

/// The reason why this machine cannot explore, if any.
#[must_use]
pub fn unsupported_reason() -> Option<String> {
    let tools =
        ["tools/criu/criu", "tools/minio/bin/minio", "tools/docker-clients/complete", image::BASE];
    let missing = tools.into_iter().find(|tool| !binaries::has_tool(tool));
    net::unsupported_reason()
        .or_else(|| missing.map(|tool| format!("{tool} is missing: run `make deps` as root")))
}

/// Runs a plan on a new cluster. After a fault, `report` has the commands and all logs.
pub fn run(plan: Plan<'_>, report: &Path) -> io::Result<Outcome> {
    let (outcome, directory) = net::in_new_namespaces(async || {
        let mut world = World::start(plan.has_microvms()).await?;
        let mut steps = Vec::new();
        let result = AssertUnwindSafe(run_steps(&mut world, plan, &mut steps)).catch_unwind().await;
        // The harness panics if a server or a node does not return.
        let result = result.unwrap_or_else(|panic| {
            let message = panic.downcast_ref::<String>().cloned().unwrap_or_default();
            Err(Guarantee::ClusterRecovers.violated(fault::symptom(&message), message))
        });
        let commands = world.commands.clone();
        let outcome = Outcome { steps, commands, fault: result.err() };
        if outcome.fault.is_some() {
            world.write_report(report).await?;
            fs::write(report.join("commands.sh"), outcome.script())?;
        }
        io::Result::Ok((outcome, world.cluster.dir().to_owned()))
    })??;
    // The mount points of the nodes' disks can be removed only now that the namespaces are gone.
    fs::remove_dir_all(directory).ok();
    Ok(outcome)
}

async fn run_steps(world: &mut World, plan: Plan<'_>, done: &mut Vec<Step>) -> Result<(), Fault> {
    let last_steps = match plan {
        Plan::Replay(steps) => steps.to_vec(),
        Plan::Random { seed, steps, without, tenants, .. } => {
            if tenants {
                let step = format!("{LOG_IN}:0:0").parse().expect("the operation exists");
                run_step(world, step, done).await?;
            }
            let mut generator = Generator::new(seed, without);
            while let Some(step) = generator.next(&world.model).filter(|_| done.len() < steps) {
                run_step(world, step, done).await?;
            }
            LAST_STEPS[seed as usize % LAST_STEPS.len()]
                .map(|step| step.parse().expect("the operations exist"))
                .into()
        }
    };
    for step in last_steps {
        if (step.operation.applies)(&world.model, step.slot) {
            run_step(world, step, done).await?;
        }
    }
    Ok(())
}

async fn run_step(world: &mut World, step: Step, done: &mut Vec<Step>) -> Result<(), Fault> {
    done.push(step);
    world.note(step);
    (step.operation.run)(world, step).await?;
    checks::after_step(world, step).await
}

/// Removes steps from a failed run for as long as it has the same fault, in at most `runs` more
/// runs. `report` gets the files of the smallest one.
pub fn shrink(failed: Outcome, runs: usize, report: &Path) -> io::Result<Outcome> {
    let (Some(fault), Some(last)) = (failed.fault.clone(), failed.steps.last().copied()) else {
        return Ok(failed);
    };
    let mut steps = failed.steps[..failed.steps.len() - 1].to_vec();
    let mut smallest = Ok(failed);
    let attempt = report.with_extension("attempt");
    let mut fails = |steps: &[Step]| {
        if smallest.is_err() {
            return false;
        }
        let outcome = run(Plan::Replay(&[steps, &[last]].concat()), &attempt);
        let is_same =
            |outcome: &Outcome| outcome.fault.as_ref().is_some_and(|other| other.is_like(&fault));
        if outcome.as_ref().is_ok_and(|outcome| !is_same(outcome)) {
            return false;
        }
        smallest = outcome.and_then(|outcome| {
            fs::remove_dir_all(report)?;
            fs::rename(&attempt, report).map(|()| outcome)
        });
        true
    };
    // Most faults need only one sandbox, and this one run saves many.
    let mut related = steps.clone();
    related.retain(|step| step.slot == last.slot || step.operation.scope == Scope::Cluster);
    if runs > 0 && related.len() < steps.len() && fails(&related) {
        steps = related;
    }
    minimize(&steps, &mut Budget(runs.saturating_sub(1)), fails);
    fs::remove_dir_all(attempt).ok();
    smallest
}
