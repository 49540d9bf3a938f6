//! The revisions of a workload, rollbacks and rolling restarts.

pub mod blocking;
pub mod history;
pub mod progress;

use std::time::{Duration, UNIX_EPOCH};

use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{self, Deployment, PodTemplateSpec, object::Body},
};

use self::history::WorkloadRevision;
use crate::{Client, Detail, Error, Query, WriteOptions};

/// The number of attempts on conflicts, which are frequent because controllers keep writing a
/// workload during a rollout.
const ATTEMPTS_MAX: usize = 10;
/// The annotation that a restart sets, so that the template changes.
const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";

impl Client {
    /// Returns the revisions of a Deployment, DaemonSet or StatefulSet, newest last.
    pub async fn rollout_history(&self, key: &Key) -> Result<Vec<WorkloadRevision>, Error> {
        let history_kind = match key.kind {
            Kind::Deployment => Kind::ReplicaSet,
            Kind::DaemonSet | Kind::StatefulSet => Kind::ControllerRevision,
            other => {
                let detail = Detail::new(format!("a {other} has no revision history"));
                return Err(Error::Invalid { detail, field: String::new() });
            }
        };
        let object = self.get(key).await?;
        let query = Query::all(history_kind).in_namespace(&*key.namespace);
        let list = self.list(&query).await?;
        Ok(history::owned_by(object.metadata().map_or("", |metadata| &metadata.uid), list.objects))
    }

    /// Restores a workload's template to a revision, or to the previous one if `revision` is 0.
    /// Returns the restored revision.
    pub async fn roll_back(
        &self,
        key: &Key,
        revision: u64,
        options: &WriteOptions,
    ) -> Result<u64, Error> {
        let revisions = self.rollout_history(key).await?;
        let Some((revision, restored)) = history::template_of(&revisions, revision) else {
            let kind = key.kind.plural();
            let name = &key.name;
            let hint = format!("bossctl rollout history {kind}/{name} lists the revisions");
            return Err(Error::NotFound(Detail { hint, ..Detail::new("revision not found") }));
        };
        let restore = |object: &mut v1::Object| {
            if let Some(template) = template_mut(object) {
                template.clone_from(&restored);
            }
            history::restore_cause(&revisions, revision, object);
        };
        self.start_rollout(key, options, restore).await.map(|()| revision)
    }

    /// Replaces the pods of a Deployment, DaemonSet or StatefulSet, by recording the time in its
    /// template.
    pub async fn restart_rollout(
        &self,
        key: &Key,
        now_unix_millis: u64,
        options: &WriteOptions,
    ) -> Result<(), Error> {
        if !matches!(key.kind, Kind::Deployment | Kind::DaemonSet | Kind::StatefulSet) {
            let hint = "restart a deployment, a daemon set or a stateful set".to_owned();
            let detail =
                Detail { hint, ..Detail::new("this kind does not support rolling restarts") };
            return Err(Error::Invalid { detail, field: String::new() });
        }
        // Use milliseconds, to distinguish two restarts in quick succession.
        let now = UNIX_EPOCH + Duration::from_millis(now_unix_millis);
        let now = humantime::format_rfc3339_millis(now).to_string();
        let annotate = |object: &mut v1::Object| {
            if let Some(template) = template_mut(object) {
                let annotations = &mut template.metadata.get_or_insert_default().annotations;
                annotations.insert(RESTARTED_AT.to_owned(), now.clone());
            }
        };
        self.start_rollout(key, options, annotate).await
    }

    /// Changes a workload unless it is paused, and retries on conflicts.
    async fn start_rollout(
        &self,
        key: &Key,
        options: &WriteOptions,
        change: impl Fn(&mut v1::Object),
    ) -> Result<(), Error> {
        let mut attempts = 1;
        loop {
            let mut object = self.get(key).await?;
            if is_paused(&object) {
                let hint = "bossctl rollout resume first".to_owned();
                return Err(Error::Precondition(Detail {
                    hint,
                    ..Detail::new("the rollout is paused")
                }));
            }
            change(&mut object);
            match self.update_with(object, options).await {
                Err(Error::Conflict { .. }) if attempts < ATTEMPTS_MAX => attempts += 1,
                written => return written.map(drop),
            }
        }
    }
}

/// Whether the object is a paused Deployment.
#[must_use]
pub fn is_paused(object: &v1::Object) -> bool {
    let deployment = Deployment::from_object(object);
    deployment.and_then(|deployment| deployment.spec.as_ref()).is_some_and(|spec| spec.paused)
}

/// Returns the pod template of a workload that rolls out template changes.
pub fn template_mut(object: &mut v1::Object) -> Option<&mut PodTemplateSpec> {
    match object.body.as_mut()? {
        Body::Deployment(deployment) => deployment.spec.as_mut()?.template.as_mut(),
        Body::DaemonSet(set) => set.spec.as_mut()?.template.as_mut(),
        Body::StatefulSet(set) => set.spec.as_mut()?.template.as_mut(),
        _ => None,
    }
}
