//! The build controller (decision 0140). Each unfinished Build is a future that runs its Dockerfile
//! from the top. Finished and running steps are in the registry, so a new leader repeats none.

mod builder;
mod cache;
mod collector;
mod engine;
mod eviction;
mod failure;
mod image;
mod mounts;
mod plan;
mod pod;
mod secrets;
mod source;
mod stages;
mod step;

use std::{collections::HashMap, sync::Arc};

use boss_proto::{builds::Phase, kind::Kind, object::Resource, v1::Build};
use boss_raft_state::Record;
use boss_server_controller::{Changes, Controller, ControllerContext, Error, NextRun};
use boss_server_objects::builds;
use futures_util::{
    FutureExt, StreamExt,
    future::{AbortHandle, BoxFuture, abortable},
    stream::FuturesUnordered,
};

use self::{builder::Builder, engine::Engine};

/// The maximum number of builds that run at once in a namespace. Others wait, oldest first.
const RUNNING_PER_NAMESPACE_MAX: usize = 64;

/// The build controller.
pub(crate) struct Builds {
    engine: Arc<Engine>,
    changes: Changes,
    /// The running builds, by uid.
    running: HashMap<String, AbortHandle>,
    /// The builds and the garbage collector. They make progress while `changed` is awaited.
    tasks: FuturesUnordered<BoxFuture<'static, ()>>,
}

impl Builds {
    /// Creates the controller for one leadership term.
    pub(crate) fn new(context: ControllerContext) -> Self {
        let changes = context.leader.changes(&[Kind::Build]);
        let engine = Arc::new(Engine::new(context));
        let tasks = FuturesUnordered::new();
        tasks.push(collector::run(engine.clone()).boxed());
        Self { engine, changes, running: HashMap::new(), tasks }
    }

    fn start(&self, build: &Record) -> AbortHandle {
        let (task, abort) = abortable(Builder::new(self.engine.clone(), build).run().boxed());
        self.tasks.push(task.map(drop).boxed());
        abort
    }
}

impl Controller for Builds {
    const NAME: &'static str = builds::CONTROLLER;
    const REPORTS_REJECTIONS: bool = true;

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.engine.view();
        let mut previous = std::mem::take(&mut self.running);
        let mut builds: Vec<_> =
            view.list(Kind::Build, None).filter(|build| is_unfinished(build)).collect();
        builds.sort_by_key(|build| {
            (!previous.contains_key(&build.metadata().uid), created_ms(build))
        });
        let mut counts: HashMap<&str, usize> = HashMap::new();
        for build in builds {
            let count = counts.entry(&build.key.namespace).or_default();
            *count += 1;
            if *count <= RUNNING_PER_NAMESPACE_MAX {
                let uid = &build.metadata().uid;
                let abort = previous.remove(uid).unwrap_or_else(|| self.start(build));
                self.running.insert(uid.clone(), abort);
            }
        }
        previous.values().for_each(AbortHandle::abort);
        Ok(NextRun::OnChange)
    }

    async fn changed(&mut self) {
        tokio::select! {
            () = self.changes.next() => {}
            _ = self.tasks.next() => {}
        }
    }
}

fn is_unfinished(build: &Record) -> bool {
    !build.is_terminating()
        && Build::from_object(&build.object).is_some_and(|build| Phase::of(build) == Phase::Running)
}

fn created_ms(record: &Record) -> u64 {
    record.metadata().creation_timestamp.as_ref().map_or(0, boss_proto::lifetime::unix_ms)
}
