//! Pre-pulls the images that SandboxPools list and those that namespaces use most, and pulls them
//! again after they have been removed.

use std::{collections::HashMap, sync::Arc, time::Duration};

use boss_proto::{
    ids::NodeName,
    image::Reference,
    kind::Kind,
    object::Resource,
    references,
    v1::{Node, PodSpec, SandboxPool},
};
use boss_raft_state::{Record, View, feasible};
use boss_server_controller::{
    Changes, Controller, ControllerContext, Error, Leader, NextRun,
    events::{EventType, NewEvent, Recorder, reference},
};
use boss_server_sessions::Sessions;
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};

use super::warm_images::WarmImages;

/// The minimum interval between passes, each of which checks every node for every pool.
const PASS_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before a node is asked for the same image again, after a failed pull or when it has no
/// room for the image.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// The same delay for a namespace's most used images. It is longer, so that they do not keep evicting
/// each other from a small cache.
const WARM_RETRY_DELAY: Duration = Duration::from_secs(30 * 60);
/// The interval at which the most used images are chosen.
const WARM_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout of one pull.
const PULL_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The maximum number of concurrent pulls for one namespace, so that a slow registry does not delay
/// other tenants.
const PULLS_PER_NAMESPACE: usize = 8;

/// A node and the full name of an image.
type Pull = (NodeName, String);

/// Keeps the images of pools, and the most used ones of namespaces, on their nodes.
pub(crate) struct PoolImages {
    leader: Leader,
    sessions: Arc<Sessions>,
    events: Recorder,
    changes: Changes,
    warm: WarmImages,
    running: FuturesUnordered<BoxFuture<'static, Pull>>,
    /// The namespace of each running pull.
    namespaces: HashMap<Pull, String>,
    /// The completion time of each recent pull.
    completed_at: HashMap<Pull, Duration>,
}

impl PoolImages {
    /// Creates the controller for one leadership term.
    #[must_use]
    pub(crate) fn new(context: ControllerContext) -> Self {
        let ControllerContext { leader, sessions, events, .. } = context;
        Self {
            changes: leader.changes(&[Kind::SandboxPool, Kind::Namespace]),
            warm: WarmImages::default(),
            leader,
            sessions,
            events,
            running: FuturesUnordered::new(),
            namespaces: HashMap::new(),
            completed_at: HashMap::new(),
        }
    }

    /// Pulls the images onto the nodes that lack them and that `spec` may run on.
    fn pull_missing(&mut self, view: &View, owner: &Record, spec: &PodSpec, images: &[String]) {
        for record in view.list(Kind::Node, None) {
            let Some(node) = record.node().filter(|node| feasible::is_eligible(spec, node)) else {
                continue;
            };
            for image in images.iter().filter(|image| !has_image(node, image)) {
                self.start(owner, (NodeName::new(&*record.key.name), image.clone()));
            }
        }
    }

    /// Starts a pull for a pool or a namespace, unless it must wait.
    fn start(&mut self, owner: &Record, pull: Pull) {
        let (namespace, retry_delay) = if owner.key.kind == Kind::Namespace {
            (owner.key.name.clone(), WARM_RETRY_DELAY)
        } else {
            (owner.key.namespace.clone(), RETRY_DELAY)
        };
        let running = self.namespaces.values().filter(|other| **other == namespace).count();
        let now = self.sessions.now();
        let is_known = self.namespaces.contains_key(&pull)
            || self.completed_at.get(&pull).is_some_and(|at| *at + retry_delay > now);
        if is_known || running >= PULLS_PER_NAMESPACE {
            return;
        }
        self.namespaces.insert(pull.clone(), namespace.clone());
        let sessions = self.sessions.clone();
        let events = self.events.clone();
        let mut involved_object = reference(owner);
        // The event names an image of the tenant, so it is stored in the tenant's namespace.
        involved_object.namespace.clone_from(&namespace);
        let task = async move {
            let (node, image) = &pull;
            let request = sessions.pull_image(node, &namespace, image);
            let error = match tokio::time::timeout(PULL_TIMEOUT, request).await {
                Ok(Ok(())) => None,
                Ok(Err(status)) => Some(status.message().to_owned()),
                Err(_) => Some("the pull timed out".to_owned()),
            };
            if let Some(error) = error {
                let message = format!("node {node} failed to pull {image}: {error}");
                let source = Self::NAME;
                let reason = "FailedPull";
                let event_type = EventType::Warning;
                events.record(NewEvent { involved_object, source, reason, message, event_type });
            }
            pull
        };
        self.running.push(task.boxed());
    }
}

impl Controller for PoolImages {
    const NAME: &'static str = "pool-images";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        let now = self.sessions.now();
        self.completed_at.retain(|_, at| *at + WARM_RETRY_DELAY > now);
        let mut has_images = false;
        for pool in view.list(Kind::SandboxPool, None).filter(|pool| !pool.is_terminating()) {
            let images = images_of(pool);
            let Some(spec) = references::spec_of(&pool.object).filter(|_| !images.is_empty())
            else {
                continue;
            };
            has_images = true;
            self.pull_missing(&view, pool, spec, &images);
        }
        self.warm.update(&self.leader, &view, now);
        for (namespace, image, constraints) in self.warm.select(&view, now) {
            self.pull_missing(&view, &namespace, &constraints, &[image]);
        }
        let kinds = [Kind::SandboxPool, Kind::Namespace, Kind::Node];
        let kinds = if has_images { &kinds[..] } else { &kinds[..2] };
        self.changes = self.leader.changes_after(kinds, view.revision());
        Ok(if self.warm.is_enabled() {
            NextRun::Within(WARM_INTERVAL)
        } else if self.completed_at.is_empty() {
            NextRun::OnChange
        } else {
            NextRun::Within(RETRY_DELAY)
        })
    }

    async fn changed(&mut self) {
        let Self { changes, running, sessions, namespaces, completed_at, .. } = self;
        let next_change = async {
            tokio::time::sleep(PASS_INTERVAL).await;
            changes.next().await;
        };
        tokio::select! {
            () = next_change => {}
            Some(pull) = running.next() => {
                namespaces.remove(&pull);
                completed_at.insert(pull, sessions.now());
            }
        }
    }
}

/// Returns the pool's images, normalized to the names that nodes report.
fn images_of(pool: &Record) -> Vec<String> {
    let spec = SandboxPool::from_object(&pool.object).and_then(|pool| pool.spec.as_ref());
    let images = spec.into_iter().flat_map(|spec| &spec.images);
    images
        .filter_map(|image| image.parse::<Reference>().ok())
        .map(|reference| reference.to_string())
        .collect()
}

fn has_image(node: &Node, name: &str) -> bool {
    let images = node.status.iter().flat_map(|status| &status.images);
    images.flat_map(|image| &image.names).any(|other| other == name)
}
