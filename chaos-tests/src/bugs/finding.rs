//! Runs what is to find a bug. A failure of the harness itself, or of a server to start, finds nothing.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use boss_base::clock::{Clock, SystemClock};
use bossctl::dev::shell_image;
use futures_util::future::LocalBoxFuture;

use super::{Known, Layer};
use crate::{
    checkers::judged::Judged,
    cluster::{Cluster, Spec},
    net,
    sprint::no_verdict,
};

/// What became of one run.
#[derive(Debug, Clone)]
pub struct Found {
    /// Every promise that was looked at.
    pub judged: Vec<Judged>,
    /// From the start of the cluster to the verdict.
    pub took: Duration,
}

impl Found {
    /// The first promise that was broken as this bug is to break it.
    #[must_use]
    pub fn shows(&self, known: &Known) -> Option<&Judged> {
        self.judged.iter().find(|judged| known.is_shown_by(judged))
    }

    /// Whether all were kept and enough was seen.
    #[must_use]
    pub fn is_good(&self) -> bool {
        !self.judged.is_empty() && self.judged.iter().all(|judged| judged.verdict.is_valid())
    }
}

/// Runs it on a fresh cluster, with the bug or without.
#[must_use]
pub fn find(known: &Known, with_bug: bool) -> Found {
    let spec = Spec { bug: with_bug.then(|| known.bugged()), ..known.spec() };
    if known.layer != Layer::Containers {
        return on_a_cluster(spec, known.run);
    }
    let scenario = async || {
        let mut cluster = Cluster::prepare(spec);
        shell_image::lay_down(cluster.layout()).expect("this machine has a shell");
        cluster.move_apart(spec.place).await;
        let mut cluster = Box::pin(cluster.bring_up()).await;
        (known.run)(&mut cluster).await
    };
    timed(|| net::on_own_machine(scenario).expect("root may create namespaces"))
}

/// Runs something on a fresh cluster.
pub(super) fn on_a_cluster(
    spec: Spec,
    work: impl for<'a> FnOnce(&'a mut Cluster) -> LocalBoxFuture<'a, Vec<Judged>>,
) -> Found {
    timed(|| run(spec, work))
}

fn timed(scenario: impl FnOnce() -> Vec<Judged>) -> Found {
    let began = SystemClock.monotonic();
    let judged =
        catch_unwind(AssertUnwindSafe(scenario)).unwrap_or_else(|panic| vec![no_verdict(&*panic)]);
    Found { judged, took: SystemClock.monotonic().saturating_sub(began) }
}

fn run(
    spec: Spec,
    work: impl for<'a> FnOnce(&'a mut Cluster) -> LocalBoxFuture<'a, Vec<Judged>>,
) -> Vec<Judged> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("threads can be made").block_on(async {
        let mut cluster = Box::pin(Cluster::start(spec)).await;
        work(&mut cluster).await
    })
}
