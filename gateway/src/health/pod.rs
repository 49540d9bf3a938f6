//! The health of a pod. Pure.

use boss_client::rollout::blocking;
use boss_kubernetes::columns;
use boss_proto::{intent::PodPhase, v1};

use super::{Health, Stuck, Tone, condition};

/// How long a pod may stay unready, or outlast its grace period, before it counts as stuck.
const UNREADY_SECONDS: i64 = 30;
/// How long a pod may stay Pending, as during an image pull, before it counts as stuck.
const PENDING_SECONDS: i64 = 300;

pub(super) fn health(pod: &v1::Pod) -> Health {
    let state = columns::pod::state(pod);
    let status = pod.status.as_ref();
    if let Some(cause) = problem(pod) {
        let unschedulable = status.filter(|status| status.reason == "Unschedulable");
        let label = unschedulable.map_or(&state, |status| &status.reason);
        return Health::new(Tone::Bad, label).because(&cause);
    }
    let is_unready = status.is_some_and(|status| {
        condition(&status.conditions, "Ready", "False").is_some()
            || status.container_statuses.iter().any(|container| !container.ready)
    });
    let pending = |label: &str| Health {
        stuck: stuck_deadline(pod).map(|(at, cause)| Stuck { at, cause }),
        ..Health::new(Tone::Busy, label)
    };
    match state.as_str() {
        "Succeeded" | "Stopped" | "Suspended" | "Hibernated" | "Idle" | "Expired" => {
            Health::new(Tone::Idle, &state)
        }
        boss_proto::queue::QUEUED => Health::new(Tone::Busy, &state),
        "Running" if is_unready => pending("Not ready"),
        "Running" => Health::new(Tone::Ok, &state),
        _ => pending(&state),
    }
}

/// Returns the Unix time from which a pod in transition counts as stuck, and the reason.
fn stuck_deadline(pod: &v1::Pod) -> Option<(i64, String)> {
    let metadata = pod.metadata.as_ref()?;
    let spec = pod.spec.as_ref()?;
    if let Some(deleted) = &metadata.deletion_timestamp {
        let grace = i64::from(spec.termination_grace_period_seconds.unwrap_or_default());
        let cause = "it has not terminated within its grace period".to_owned();
        return Some((deleted.seconds + grace + UNREADY_SECONDS, cause));
    }
    let conditions = &pod.status.as_ref()?.conditions;
    let unready =
        conditions.iter().find(|ready| ready.r#type == "Ready" && ready.status == "False");
    let since = unready.and_then(|ready| ready.last_transition_time.as_ref());
    let since = since.or(metadata.creation_timestamp.as_ref())?.seconds;
    let reason = unready.map_or("", |ready| &ready.message);
    match PodPhase::of(pod) {
        PodPhase::Pending => {
            Some((since + PENDING_SECONDS, format!("it has not started. {reason}")))
        }
        PodPhase::Running if unready.is_some() => {
            // The time of the image pull does not count.
            let statuses = pod.status.iter().flat_map(|status| &status.container_statuses);
            let starts = statuses
                .filter_map(|status| status.state.as_ref()?.running.as_ref()?.started_at.as_ref());
            let since = starts.map(|start| start.seconds).fold(since, i64::max);
            let allowed = spec.containers.iter().map(startup_seconds).max().unwrap_or(0);
            Some((
                since + allowed + UNREADY_SECONDS,
                format!("it is running but not ready: {reason}"),
            ))
        }
        _ => None,
    }
}

/// How long the probes of a container allow it to start.
fn startup_seconds(container: &v1::Container) -> i64 {
    let startup = container.startup_probe.as_ref().map_or(0, |probe| {
        let period = if probe.period_seconds == 0 { 10 } else { probe.period_seconds };
        period
            .saturating_mul(probe.failure_threshold.max(3))
            .saturating_add(probe.initial_delay_seconds)
    });
    let delay = container.readiness_probe.as_ref().map_or(0, |probe| probe.initial_delay_seconds);
    i64::from(startup) + i64::from(delay)
}

/// Returns why a pod that should be running is not.
fn problem(pod: &v1::Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let is_terminating = pod.metadata.as_ref()?.deletion_timestamp.is_some();
    let phase = PodPhase::of(pod);
    if is_terminating && phase != PodPhase::Unknown {
        return None;
    }
    let reported =
        [&status.message, &status.reason].into_iter().find(|text| !text.is_empty()).cloned();
    match phase {
        PodPhase::Failed | PodPhase::Unknown => reported.or_else(|| Some(phase.to_string())),
        PodPhase::Succeeded => None,
        PodPhase::Pending if status.reason == "Stopped" => None,
        PodPhase::Running if boss_proto::lifetime::suspension(pod).is_some() => None,
        PodPhase::Pending | PodPhase::Running if boss_proto::hibernation::is_requested(pod) => None,
        PodPhase::Pending if status.reason == "Unschedulable" => reported,
        PodPhase::Pending | PodPhase::Running => blocking::trouble(pod),
    }
}
