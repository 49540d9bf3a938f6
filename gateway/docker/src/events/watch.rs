//! Watches the pods of containers, to report their state changes and to update their published ports.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use boss_base::backoff::Backoff;
use boss_client::watch::{EventKind, Item};
use boss_proto::{object::Resource, snapshots::is_restoring, v1};
use pbjson_types::Timestamp;
use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::{
    binds,
    container::{Container, Status, last_exit},
    containers,
    engine::Engine,
    events, ports,
};

const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// The exit code of a container that is removed while it runs.
const KILLED: i32 = 137;

pub(crate) fn start(engine: &Engine) {
    let observer = Observer {
        engine: Arc::clone(engine),
        containers: BTreeMap::new(),
        delayed: BTreeMap::new(),
        started_ms: engine.clock.unix_millis(),
    };
    engine.spawn("container watch", observer.run());
}

struct Observer {
    engine: Engine,
    /// The last state of each container, by id.
    containers: BTreeMap<String, Container>,
    /// The last report of each container that waits. Its channel is closed when it has been made.
    delayed: BTreeMap<String, oneshot::Receiver<()>>,
    started_ms: u64,
}

impl Observer {
    async fn run(mut self) {
        let mut watch = self.engine.client.watch(Container::query(&self.engine));
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        loop {
            match watch.next().await {
                Ok(item) => {
                    backoff.reset();
                    self.handle(item);
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot watch containers; retrying");
                    tokio::time::sleep(backoff.next_delay(&*self.engine.clock)).await;
                }
            }
        }
    }

    fn handle(&mut self, item: Item) {
        match item {
            Item::Restarted { objects, .. } => self.replace_all(objects),
            Item::Event { kind, object, .. } => {
                let Some(container) = container_of(object) else { return };
                let before = self.containers.remove(&container.id);
                self.changed(before, &container);
                // A move or a rollback replaces the pod of a container that stays.
                if kind == EventKind::Deleted && !is_restoring(&container.pod) {
                    self.removed(&container);
                } else {
                    self.containers.insert(container.id.clone(), container);
                }
            }
            Item::Bookmark(_) | Item::Interrupted(_) => {}
        }
    }

    fn replace_all(&mut self, objects: Vec<v1::Object>) {
        let mut earlier = std::mem::take(&mut self.containers);
        for container in objects.into_iter().filter_map(container_of) {
            let before = earlier.remove(&container.id);
            if before.is_some() || container.created_ms() >= self.started_ms {
                self.changed(before, &container);
            } else if container.status().is_running() {
                ports::restore(&self.engine, &container);
                binds::follow(&self.engine, &container);
            } else {
                containers::start_if_restored(&self.engine, &container);
            }
            self.containers.insert(container.id.clone(), container);
        }
        for container in earlier.values() {
            self.removed(container);
        }
    }

    fn changed(&mut self, before: Option<Container>, now: &Container) {
        let was_running = before.as_ref().is_some_and(|before| before.status().is_running());
        if !now.status().is_running() {
            ports::release_after_exit(&self.engine, now);
        } else if !was_running {
            ports::restore(&self.engine, now);
        }
        let started = running_since(now);
        if started.is_some() && started != before.as_ref().and_then(running_since) {
            binds::follow(&self.engine, now);
        }
        let uid = |container: &Container| Some(container.pod.metadata.as_ref()?.uid.clone());
        if before.as_ref().and_then(uid) != uid(now) {
            containers::start_if_restored(&self.engine, now);
        }
        self.report(now, move |engine, now| report_changes(engine, before.as_ref(), now));
    }

    fn removed(&mut self, container: &Container) {
        binds::forget(&self.engine, container);
        ports::release(&self.engine, container);
        self.report(container, report_removal);
    }

    /// Emits a container's events in order, once its output has been copied. Other containers do not wait.
    fn report(
        &mut self,
        container: &Container,
        emit: impl FnOnce(&Engine, &Container) + Send + 'static,
    ) {
        self.delayed.retain(|_, report| report.try_recv() == Err(TryRecvError::Empty));
        let earlier = self.delayed.remove(&container.id);
        if earlier.is_none() && !binds::has_pending_copy(&self.engine, container) {
            return emit(&self.engine, container);
        }
        let (unfinished, report) = oneshot::channel();
        self.delayed.insert(container.id.clone(), report);
        let (engine, container) = (Arc::clone(&self.engine), container.clone());
        self.engine.spawn("container events", async move {
            if let Some(earlier) = earlier {
                let _ = earlier.await;
            }
            binds::wait_for_copy(&engine, &container).await;
            emit(&engine, &container);
            drop(unfinished);
        });
    }
}

fn container_of(object: v1::Object) -> Option<Container> {
    Container::of(v1::Pod::try_from_object(object).ok()?)
}

fn report_changes(engine: &Engine, before: Option<&Container>, now: &Container) {
    let emit = |action: &str| events::container(engine, now, action, &[]);
    if before.is_none() {
        emit("create");
    }
    let statuses = (before.map_or(Status::Created, Container::status), now.status());
    report_runs(engine, before, now);
    match statuses {
        (Status::Running, Status::Paused) => emit("pause"),
        (Status::Paused, Status::Running) => emit("unpause"),
        _ => {}
    }
    if let (Status::Running, Some(health @ ("healthy" | "unhealthy"))) = (statuses.1, now.health())
        && before.and_then(Container::health) != Some(health)
    {
        emit(&format!("health_status: {health}"));
    }
}

/// Emits `start` and `die`. One status report can contain a whole run and the start of the next.
fn report_runs(engine: &Engine, before: Option<&Container>, now: &Container) {
    let known_start = before.and_then(running_since);
    let known_exit = before.and_then(|before| last_exit(&before.pod));
    let exit = last_exit(&now.pod)
        .filter(|exit| known_exit.is_none_or(|known| known.finished_at != exit.finished_at));
    if let Some(exit) = exit {
        if known_start.is_none() {
            events::container(engine, now, "start", &[]);
        }
        if exit.reason == "OOMKilled" {
            events::container(engine, now, "oom", &[]);
        }
        died(engine, now, exit.exit_code);
    } else if known_start.is_some() && now.status() == Status::Exited {
        died(engine, now, now.exit_code());
    }
    if running_since(now).is_some_and(|start| Some(start) != known_start) {
        events::container(engine, now, "start", &[]);
    }
}

fn report_removal(engine: &Engine, container: &Container) {
    if running_since(container).is_some() {
        died(engine, container, KILLED);
    }
    events::container(engine, container, "destroy", &[]);
}

fn died(engine: &Engine, container: &Container, code: i32) {
    events::container(engine, container, "die", &[("exitCode", &code.to_string())]);
}

fn running_since(container: &Container) -> Option<&Timestamp> {
    let running = container.container_status()?.state.as_ref()?.running.as_ref()?;
    running.started_at.as_ref().filter(|_| container.status().is_running())
}
