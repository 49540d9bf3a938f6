//! A short sprint of everything: clients of every workload while servers are killed, paused, cut off and lose power, and
//! every promise judged. `SEED=123` repeats the choices of a run; `make chaos` does more of it.

use std::{env, io::Write, time::Duration};

use boss_chaos_tests::{
    needs,
    nemesis::Family,
    run_folder,
    sprint::{self, Options, Work},
};
use boss_proto::{ids::Revision, v1};

#[test]
fn every_promise_is_kept_while_servers_are_killed_paused_cut_off_and_lose_power() {
    if !needs::are_met(&[]) {
        return;
    }
    let say = |text: String| writeln!(std::io::stderr(), "{text}").expect("standard error is open");
    let mut families = vec![Family::Kill, Family::Pause, Family::Partition, Family::DiskLoss];
    // A machine without some device still shows what comes of the other faults.
    families.retain(|family| {
        let why = family.why_not();
        why.iter().for_each(|why| say(format!("without {}: {why}", family.name())));
        why.is_none()
    });
    // One of fourteen seeds has no room for all of them: then the next one that has.
    let options =
        (seed()..).map(|seed| options(seed, &families)).find(|options| comes(options, &families));
    let options = options.expect("most seeds have room");
    say(options.command());
    let reports = run_folder::root().join("reports");
    let outcome =
        sprint::run(&options, &reports, false).expect("root may do this, and the folder is ours");
    let broken: Vec<_> = outcome.broken().collect();
    assert!(outcome.is_good(), "{}: {broken:?}", outcome.folder.join("report.html").display());
    let in_force = &outcome.in_force;
    assert!(families.iter().all(|family| in_force.contains(family)), "only {in_force:?} took hold");
}

fn options(seed: u64, families: &[Family]) -> Options {
    let families = families.to_vec();
    let duration = Duration::from_secs(25);
    // The tests `container_workload` run containers, without clients that take all CPUs.
    let work = Work::ALL.into_iter().filter(|work| *work != Work::Containers).collect();
    Options { servers: 3, nodes: 2, families, duration, work, ..Options::of_seed(seed) }
}

/// Whether there is a fault of each of these kinds.
fn comes(options: &Options, families: &[Family]) -> bool {
    let steps = options.steps();
    families.iter().all(|family| steps.iter().any(|step| Family::of(&step.fault) == *family))
}

fn seed() -> u64 {
    match env::var("SEED") {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("SEED={text} is no number")),
        Err(_) => v1::RequestId::random(Revision::ZERO)
            .nonce
            .iter()
            .fold(0, |seed, byte| seed << 8 | u64::from(*byte)),
    }
}
