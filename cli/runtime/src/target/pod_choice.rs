//! Chooses the pod for `exec`, `attach` and `port-forward` when the command line names a workload
//! or a Service.

use boss_client::{Client, Detail, Error, Query};
use boss_proto::{intent::PodPhase, kind::Kind, object::Resource, v1};

use crate::{Exit, Failure, Session, pod_selector, terminal};

/// Resolves `web`, `pod/web` or `deployment/web` to the name of a pod.
pub async fn running_pod(text: &str, session: &Session) -> Result<String, Failure> {
    let (kind, name) = kind_and_name(text)?;
    if kind == Kind::Pod {
        return Ok(name);
    }
    let key = super::key(session, kind, &name);
    let pods = pods_of_workload(kind, &name, session).await?;
    let action = format!("cannot choose a pod of {key}");
    let listed = terminal::with_spinner("loading", session.client.list(&pods)).await;
    let listed = listed.map_err(|error| Failure::from_client(&action, &error))?;
    select_best(&listed.objects).map(str::to_owned).ok_or_else(|| {
        Failure::new(Exit::Failed, action, NO_RUNNING_POD)
            .with_hint(format!("bossctl describe {}", super::to_args(&key, session)))
    })
}

const NO_RUNNING_POD: &str = "none of its pods is running";

/// Parses `KIND/NAME`. A bare name refers to a pod.
pub fn kind_and_name(text: &str) -> Result<(Kind, String), Failure> {
    if text.contains('/') {
        super::parse_one(&[text.to_owned()])
    } else {
        Ok((Kind::Pod, text.to_owned()))
    }
}

/// The query for the pods that a workload or a Service selects.
pub async fn pods_of_workload(kind: Kind, name: &str, session: &Session) -> Result<Query, Failure> {
    let key = super::key(session, kind, name);
    let object = terminal::with_spinner("loading", super::fetch(&key, session)).await?;
    let labels = pod_selector::labels(&object).ok_or_else(|| {
        Failure::bad_input(format!("cannot choose a pod of {key}"), "it selects no pods").with_hint(
            "name a pod, a Deployment, StatefulSet, DaemonSet, ReplicaSet, Job or Service",
        )
    })?;
    Ok(Query::all(Kind::Pod).in_namespace(&*session.namespace).labels(labels))
}

/// Returns the name of the best of these pods, or `Unavailable` if none is running.
pub async fn best_pod(client: &Client, pods: &Query) -> Result<String, Error> {
    let listed = client.list(pods).await?;
    select_best(&listed.objects).map(str::to_owned).ok_or_else(|| {
        Error::Unavailable(Detail { message: NO_RUNNING_POD.to_owned(), ..Detail::default() })
    })
}

/// Prefers a ready pod, then a running one, which a user may want to debug. The oldest wins ties,
/// so that repeated commands reach the same pod.
fn select_best(objects: &[v1::Object]) -> Option<&str> {
    let pods = objects.iter().filter_map(v1::Pod::from_object);
    let ranked = pods.filter(|pod| PodPhase::of(pod) == PodPhase::Running).filter_map(|pod| {
        let metadata = pod.metadata.as_ref()?;
        let status = pod.status.as_ref()?;
        let is_terminating = metadata.deletion_timestamp.is_some();
        let is_unready = status
            .conditions
            .iter()
            .any(|condition| condition.r#type == "Ready" && condition.status != "True");
        let mut states =
            status.container_statuses.iter().filter_map(|container| container.state.as_ref());
        let is_restarting = states.any(|state| state.running.is_none());
        let created = metadata.creation_timestamp.as_ref().map(|time| time.seconds);
        Some((is_terminating, is_unready, is_restarting, created, metadata.name.as_str()))
    });
    ranked.min().map(|(.., name)| name)
}

#[cfg(test)]
mod tests {
    use boss_proto::manifest;

    use super::*;

    #[test]
    fn a_ready_pod_is_chosen_before_one_that_only_runs() {
        let ready = "phase: Running, conditions: [{type: Ready, status: 'True'}]";
        let unready = "phase: Running, conditions: [{type: Ready, status: 'False'}]";
        let crashing = format!("{unready}, containerStatuses: [{{state: {{waiting: {{}}}}}}]");
        let best_first = [
            ("f", "creationTimestamp: '2026-01-01T00:00:00Z'", ready),
            ("e", "creationTimestamp: '2026-01-02T00:00:00Z'", ready),
            ("d", "", unready),
            ("c", "", &crashing),
            ("b", "deletionTimestamp: '2026-01-01T00:00:00Z'", ready),
            ("a", "", "phase: Pending"),
        ];
        let pods = best_first.map(|(name, metadata, status)| {
            let text = format!(
                "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: {name}, {metadata}}}\nstatus: {{{status}}}\n"
            );
            manifest::from_yaml(&text).unwrap().remove(0)
        });
        let chosen: Vec<_> = (0..pods.len()).map(|first| select_best(&pods[first..])).collect();
        assert_eq!(chosen, [Some("f"), Some("e"), Some("d"), Some("c"), Some("b"), None]);
    }
}
