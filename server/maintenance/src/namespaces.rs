//! Empties terminating namespaces: deletes their pods, then their other objects, and finally the
//! namespace itself.

use std::{sync::Arc, time::Duration};

use boss_proto::{
    kind::Kind,
    object::Resource,
    v1::{Namespace, object::Body},
};
use boss_raft_state::{ApplyVersion, Record, View};
use boss_server_controller::{
    Changes, Controller, ControllerContext, Deletions, Error, Leader, NextRun, Write,
    backpressure::Backpressure, conditions, round_robin::round_robin, was_written,
};

/// The maximum number of deletes in a round, so that a huge namespace does not block other writes
/// with huge entries.
const DELETES_MAX: usize = 256;
/// The maximum number of namespaces that share a round. Each costs a scan of up to [`DELETES_MAX`]
/// objects.
const NAMESPACES_MAX: usize = 32;
/// The debounce delay while a namespace is terminating, when any change triggers a reconcile.
const BATCH_DELAY: Duration = Duration::from_millis(100);

/// The maximum number of objects listed in the condition.
const LISTED_MAX: usize = 5;
/// The condition that lists the remaining content.
const CONTENT_REMAINING: &str = "ContentRemaining";

/// Empties namespaces.
pub(crate) struct Namespaces {
    leader: Leader,
    backpressure: Backpressure,
    changes: Changes,
    deletions: Deletions,
    /// Whether a namespace is waiting for its remaining content.
    has_terminating: bool,
}

impl Namespaces {
    /// Creates the controller for one term.
    #[must_use]
    pub(crate) fn new(context: ControllerContext) -> Self {
        let deletions = Deletions::new(Self::NAME, &context);
        let ControllerContext { leader, backpressure, .. } = context;
        let changes = leader.changes(&[Kind::Namespace]);
        Self { leader, backpressure, changes, deletions, has_terminating: false }
    }

    /// Watches namespaces and, while one is terminating, every namespaced kind.
    fn update_watches(&mut self, view: &View) -> NextRun {
        self.has_terminating = terminating(view).next().is_some();
        let is_awaited = |kind: &Kind| {
            *kind == Kind::Namespace || (self.has_terminating && kind.is_namespaced())
        };
        let kinds: Vec<Kind> = view.catalog().kinds().filter(is_awaited).collect();
        self.changes = self.leader.changes_after(&kinds, view.revision());
        self.deletions.end_round(view, NextRun::OnChange)
    }
}

impl Controller for Namespaces {
    const NAME: &'static str = "namespaces";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        loop {
            let view = self.leader.view();
            let targets = targets(&view, |record| self.deletions.allows(&view, record));
            if targets.is_empty() {
                let statuses =
                    terminating(&view).filter_map(|namespace| report_remaining(&view, namespace));
                // A conflicting write triggers another reconcile.
                self.leader.write(statuses.collect()).await?;
                return Ok(self.update_watches(&view));
            }
            let writes = targets.iter().map(|record| Write::delete(record)).collect();
            for (outcome, record) in self.leader.write(writes).await?.iter().zip(&targets) {
                was_written(outcome, &record.key)?;
            }
            let pods = targets.iter().filter(|record| record.kind() == Kind::Pod).count();
            self.backpressure.wait(pods).await;
        }
    }

    async fn changed(&mut self) {
        self.changes.next().await;
        if self.has_terminating {
            tokio::time::sleep(BATCH_DELAY).await;
        }
    }
}

fn terminating(view: &View) -> impl Iterator<Item = &Arc<Record>> {
    view.list(Kind::Namespace, None).filter(|record| record.is_terminating())
}

/// Returns the objects to delete next.
fn targets(view: &View, mut may_delete: impl FnMut(&Record) -> bool) -> Vec<&Arc<Record>> {
    let steps = terminating(view).map(|namespace| next_deletions(view, namespace, &mut may_delete));
    let steps = steps.filter(|step| !step.is_empty()).take(NAMESPACES_MAX);
    round_robin(steps).take(DELETES_MAX).collect()
}

/// Returns the status write that reports what the deletion waits for, if that has changed.
fn report_remaining(view: &View, record: &Record) -> Option<Write> {
    // Older servers would store the namespace without its conditions.
    if view.apply_version() < ApplyVersion::WITH_CONTAINERS {
        return None;
    }
    let mut namespace = Namespace::from_object(&record.object)?.clone();
    let message = remaining(view, record);
    let desired = conditions::DesiredCondition {
        r#type: CONTENT_REMAINING,
        status: "True",
        reason: "DeletionBlocked",
        message: &message,
    };
    let generation = record.metadata().generation;
    let status = namespace.status.get_or_insert_default();
    conditions::set(&mut status.conditions, desired, generation, view.time_ms())
        .then(|| Write::status(record, namespace))
}

/// Describes the remaining content of a namespace of which no object can be deleted now.
fn remaining(view: &View, namespace: &Record) -> String {
    let next_content: Vec<&Arc<Record>> = next_content(view, &namespace.key.name).collect();
    if next_content.is_empty() {
        return format!("waits for {}", finalizers(namespace));
    }
    let names: Vec<String> =
        next_content.iter().take(LISTED_MAX).map(|record| describe_blocker(record)).collect();
    let suffix = match next_content.len().saturating_sub(LISTED_MAX) {
        0 => String::new(),
        unlisted => format!(", and {unlisted} more"),
    };
    format!("waits for {}{suffix}", names.join(", "))
}

/// Describes an object and what delays its deletion.
fn describe_blocker(record: &Record) -> String {
    let name = format!("{}/{}", record.key.kind.plural(), record.key.name);
    match (&record.object.body, record.bound_to()) {
        _ if !record.metadata().finalizers.is_empty() => {
            format!("{name} ({})", finalizers(record))
        }
        _ if !record.is_terminating() => format!("{name} (held by a policy or a webhook)"),
        (Some(Body::Pod(_)), Some(node)) => format!("{name} (stopping on node {node})"),
        _ => name,
    }
}

fn finalizers(record: &Record) -> String {
    format!("finalizer {}", record.metadata().finalizers.join(", "))
}

/// Returns the content to delete next. Pods are deleted first, because they need their
/// configuration, permissions and policies while they stop.
fn next_content<'v>(view: &'v View, namespace: &'v str) -> impl Iterator<Item = &'v Arc<Record>> {
    let has_pods = view.list(Kind::Pod, Some(namespace)).next().is_some();
    let is_next =
        move |kind: &Kind| if has_pods { *kind == Kind::Pod } else { kind.is_namespaced() };
    let kinds = view.catalog().kinds().filter(is_next);
    kinds.flat_map(move |kind| view.list(kind, Some(namespace)))
}

/// Returns the objects that are not yet terminating, or the namespace itself once it is empty.
fn next_deletions<'v>(
    view: &'v View,
    namespace: &'v Arc<Record>,
    mut may_delete: impl FnMut(&Record) -> bool,
) -> Vec<&'v Arc<Record>> {
    let mut next_content = next_content(view, &namespace.key.name).peekable();
    if next_content.peek().is_none() {
        return if namespace.metadata().finalizers.is_empty() {
            vec![namespace]
        } else {
            Vec::new()
        };
    }
    next_content
        .filter(|record| !record.is_terminating() && may_delete(record))
        .take(DELETES_MAX)
        .collect()
}

#[cfg(test)]
mod tests {
    use boss_proto::{
        key::Key,
        manifest,
        raft::v1::{Delete, operation::Action},
    };
    use boss_server_fixtures::{registry_of, view_after};

    use super::*;

    #[test]
    fn a_small_namespace_is_emptied_concurrently_with_a_large_one() {
        let mut documents = Vec::new();
        for (name, maps) in [("large", DELETES_MAX * 2), ("small", 1)] {
            let head = "apiVersion: boss.dev/v1, kind";
            documents.push(format!("{{{head}: Namespace, metadata: {{name: {name}}}}}"));
            documents.extend((0..maps).map(|number| {
                format!("{{{head}: ConfigMap, metadata: {{name: m{number}, namespace: {name}}}}}")
            }));
        }
        let view = registry_of(manifest::from_yaml(&documents.join("\n---\n")).unwrap());
        let view = ["large", "small"].into_iter().fold(view, |view, name| {
            let key = Some(Key::cluster(Kind::Namespace, name).to_proto());
            view_after(&view, Action::Delete(Delete { key, ..Delete::default() }))
        });
        let targets = targets(&view, |_| true);
        assert_eq!(targets.len(), DELETES_MAX);
        assert!(targets.iter().any(|record| record.key.namespace == "small"));
    }

    #[test]
    fn nothing_else_is_deleted_while_a_pod_is_left() {
        let text = "{apiVersion: boss.dev/v1, kind: Namespace, metadata: {name: n}}\n---
{apiVersion: boss.dev/v1, kind: ConfigMap, metadata: {name: settings, namespace: n}}\n---
{apiVersion: boss.dev/v1, kind: Pod, metadata: {name: web, namespace: n, finalizers: [FINALIZERS]}}";
        for (finalizers, next) in [("example.com/hold", &[][..]), ("", &["settings"][..])] {
            let text = text.replace("FINALIZERS", finalizers);
            let view = registry_of(manifest::from_yaml(&text).unwrap());
            let namespace = view.get(&Key::cluster(Kind::Namespace, "n")).unwrap();
            let names = |view: &View| -> Vec<String> {
                next_deletions(view, namespace, |_| true)
                    .iter()
                    .map(|record| record.key.name.clone())
                    .collect()
            };
            assert_eq!(names(&view), ["web"]);
            let key = Some(Key::new(Kind::Pod, "n", "web").to_proto());
            let view = view_after(&view, Action::Delete(Delete { key, ..Delete::default() }));
            assert_eq!(names(&view), next);
        }
    }
}
