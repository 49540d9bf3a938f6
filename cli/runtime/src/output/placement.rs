//! Formats the output of `bossctl why`: a pod's placement and the breakdown of its startup time.
//! Pure.

use std::fmt::Write;

use boss_proto::{
    intent::PodPhase,
    v1::{ExplainPlacementResponse, NodeVerdict, Pod, PodStatus},
};

use super::plain;

/// The width of the widest bar, in characters.
const BAR_WIDTH: f64 = 40.0;

/// Formats where the pod runs and why, its startup steps, and how each node scores now.
#[must_use]
pub fn placement(response: &ExplainPlacementResponse) -> String {
    let pod = response.pod.clone().unwrap_or_default();
    let mut text = summary_line(&pod, response);
    let steps = steps(&pod);
    if steps.len() > 1 {
        text.push_str("\nStartup:\n");
        text.push_str(&waterfall(&steps));
    }
    if !response.remedies.is_empty() {
        text.push_str("\nIt would fit if you:\n");
        for remedy in &response.remedies {
            line(&mut text, &format!("  {remedy}"));
        }
    }
    if !response.victims.is_empty() {
        text.push_str("\nLower-priority pods that would be preempted for it:\n");
        for victim in &response.victims {
            let namespace = &victim.namespace;
            let name = &victim.name;
            let node = &victim.node;
            let priority = victim.priority;
            line(&mut text, &format!("  {namespace}/{name} on {node}, priority {priority}"));
        }
    }
    if !response.nodes.is_empty() {
        text.push_str("\nCurrent state of the nodes, excluding this pod:\n");
        let headers = [
            "NODE", "READY IN", "START", "QUEUE", "IMAGES", "IN USE", "PODS", "AVOIDED", "WHY NOT",
        ];
        text.push_str(&plain(&headers, &response.nodes.iter().map(row).collect::<Vec<_>>()));
    }
    text
}

fn summary_line(pod: &Pod, response: &ExplainPlacementResponse) -> String {
    let name = pod.metadata.as_ref().map_or("", |metadata| &metadata.name);
    let node = pod.spec.as_ref().map_or("", |spec| &spec.node_name);
    let scheduled = condition(pod.status.as_ref(), "PodScheduled");
    let reason = scheduled.map_or("", |condition| &condition.message);
    match (node.is_empty(), PodPhase::of(pod).is_terminal()) {
        (false, _) if reason.is_empty() => format!("pods/{name} is on node {node}\n"),
        (false, _) => format!("pods/{name} is on node {node}: {reason}\n"),
        (true, true) => format!("pods/{name} terminated without being scheduled\n"),
        (true, false) => format!("pods/{name} has no node: {}\n", response.summary),
    }
}

fn condition<'s>(
    status: Option<&'s PodStatus>,
    name: &str,
) -> Option<&'s boss_proto::v1::Condition> {
    status?.conditions.iter().find(|condition| condition.r#type == name)
}

/// Returns the known steps of the pod's first start, each with its completion time in microseconds.
fn steps(pod: &Pod) -> Vec<(&'static str, i64)> {
    let metadata = pod.metadata.as_ref();
    let status = pod.status.as_ref();
    let ready = condition(status, "Ready").filter(|condition| condition.status == "True");
    let times = [
        ("accepted", metadata.and_then(|metadata| metadata.creation_timestamp)),
        ("placed", status.and_then(|status| status.scheduled_at)),
        ("image", status.and_then(|status| status.images_ready_at)),
        ("network", status.and_then(|status| status.network_ready_at)),
        // Prefer the first start time: the pod may have restarted since.
        ("started", status.and_then(|status| status.start_time.or(status.runtime_ready_at))),
        ("ready", ready.and_then(|condition| condition.last_transition_time)),
    ];
    let completed = times.into_iter().filter_map(|(name, time)| Some((name, time?)));
    completed
        .map(|(name, time)| {
            let micros = time.seconds.saturating_mul(1_000_000);
            (name, micros.saturating_add(i64::from(time.nanos / 1_000)))
        })
        .collect()
}

/// Draws a waterfall chart with the duration and the offset of each step.
fn waterfall(steps: &[(&str, i64)]) -> String {
    let first = steps.first().map_or(0, |(_, at)| *at);
    // The clocks of two machines may differ slightly.
    let since = |at: i64| millis(at.saturating_sub(first).max(0));
    let total = steps.iter().map(|(_, at)| since(*at)).fold(0.0, f64::max);
    let mut previous = 0.0;
    let mut rows = Vec::new();
    for (name, at) in steps {
        let now = since(*at).max(previous);
        let column = |ms: f64| if total > 0.0 { (ms / total * BAR_WIDTH).round() } else { 0.0 };
        let bar = |from: f64, to: f64, sign: &str| sign.repeat((to - from) as usize);
        let end = column(now).max(column(previous) + 1.0);
        let bar = format!("{}{}", bar(0.0, column(previous), " "), bar(column(previous), end, "#"));
        rows.push(vec![(*name).to_owned(), format!("{:.1} ms", now - previous), bar]);
        previous = now;
    }
    rows.push(vec!["total".to_owned(), format!("{total:.1} ms"), String::new()]);
    plain(&["STEP", "TOOK", ""], &rows)
}

fn millis(us: i64) -> f64 {
    us as f64 / 1_000.0
}

fn row(verdict: &NodeVerdict) -> Vec<String> {
    let node = verdict.node.clone();
    let Some(terms) = verdict.terms.filter(|_| verdict.reasons.is_empty()) else {
        let blanks = std::iter::repeat_n("-".to_owned(), 7);
        return [node].into_iter().chain(blanks).chain([verdict.reasons.join("; ")]).collect();
    };
    let ms = |ms: f64| format!("{ms:.1} ms");
    let ready = terms.start_ms + terms.queue_ms + terms.fetch_ms;
    vec![
        node,
        ms(ready),
        ms(terms.start_ms),
        ms(terms.queue_ms),
        ms(terms.fetch_ms),
        format!("{} %", terms.in_use_percent),
        terms.pods.to_string(),
        terms.avoided.to_string(),
        "-".to_owned(),
    ]
}

fn line(text: &mut String, line: &str) {
    writeln!(text, "{line}").expect("writing to a string never fails");
}

#[cfg(test)]
mod tests {
    use boss_proto::{
        manifest,
        v1::{PlacementTerms, object::Body},
    };

    use super::*;

    fn pod(rest: &str) -> Pod {
        let text = format!("apiVersion: boss.dev/v1\nkind: Pod\n{rest}");
        match manifest::from_yaml(&text).unwrap().remove(0).body {
            Some(Body::Pod(pod)) => *pod,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn an_unschedulable_pod_shows_reasons_and_remedies() {
        let rejected = |node: &str, reason: &str| NodeVerdict {
            node: node.to_owned(),
            reasons: vec![reason.to_owned()],
            ..NodeVerdict::default()
        };
        let response = ExplainPlacementResponse {
            pod: Some(pod("metadata: {name: web}")),
            summary: "0/2 nodes fit: 2 lack 4 cpu (free 1)".to_owned(),
            nodes: vec![rejected("n1", "not enough cpu"), rejected("n2", "not ready")],
            remedies: vec!["free 3 cpu on node n1".to_owned()],
            ..ExplainPlacementResponse::default()
        };
        let text = placement(&response);
        for part in ["pods/web has no node: 0/2 nodes fit", "  free 3 cpu on node n1", "not ready"]
        {
            assert!(text.contains(part), "{text}");
        }
        assert!(!text.contains("Startup"), "{text}");
    }

    #[test]
    fn a_running_pod_shows_how_long_each_step_took() {
        let time = |ms: u32| format!("2026-01-01T00:00:01.{ms:03}Z");
        let pod = pod(&format!(
            "metadata: {{name: web, creationTimestamp: '{}'}}
spec: {{nodeName: n1}}
status: {{phase: Running, scheduledAt: '{}', imagesReadyAt: '{}', runtimeReadyAt: '{}', conditions: [{{type: \
             PodScheduled, status: 'True', message: best of 1}}]}}",
            time(0),
            time(2),
            time(802),
            time(810),
        ));
        let terms = PlacementTerms { start_ms: 2.5, fetch_ms: 40.0, ..PlacementTerms::default() };
        let fits =
            NodeVerdict { node: "n1".to_owned(), terms: Some(terms), ..NodeVerdict::default() };
        let response = ExplainPlacementResponse {
            pod: Some(pod),
            nodes: vec![fits],
            ..ExplainPlacementResponse::default()
        };
        let text = placement(&response);
        for part in
            ["is on node n1: best of 1", "2.0 ms", "800.0 ms", "8.0 ms", "810.0 ms", "42.5 ms"]
        {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
