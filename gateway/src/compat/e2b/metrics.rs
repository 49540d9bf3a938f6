//! The resource usage of an E2B sandbox over time.

use boss_compat::pods::rfc3339;
use boss_proto::{lifetime, v1};
use http::StatusCode;
use serde_json::json;

use super::{Reply, RestRequest, number, query, sandboxes, warm};
use crate::compat::{body, pods};

/// Returns the samples that the node has recorded and a current one, within the requested range.
pub(super) async fn get(call: &RestRequest, id: &str) -> Reply {
    let query = query(&call.parts);
    let start = number(&query, "start")?.map_or(0, |seconds| seconds as u64);
    let end = number(&query, "end")?.map_or(u64::MAX, |seconds| seconds as u64);
    let unix_seconds = call.api.clock().unix_seconds();
    let pod = sandboxes::find(call, id).await?.pod;
    let start = start.max(warm::claimed_at_ms(&pod) / 1_000);
    let (cpu_millis, memory_mib) = pods::limits(&pod);
    let request = v1::UsageRequest {
        node_name: pod.spec.unwrap_or_default().node_name,
        namespace: call.caller.namespace.clone(),
        window_seconds_max: 30,
        pod_uid: pod.metadata.unwrap_or_default().uid,
        ..v1::UsageRequest::default()
    };
    let response = call.caller.client.usage(request).await?;
    let v1::PodUsage { usage, mut history, disk_bytes, disk_capacity_bytes, .. } =
        response.pods.into_iter().find(|pod| pod.name == id).unwrap_or_default();
    history.retain(|sample| sample.unix_seconds < unix_seconds);
    history.push(v1::UsageSample { unix_seconds, usage, disk_bytes });
    history.retain(|sample| (start..=end).contains(&sample.unix_seconds));
    let samples = history.iter().filter_map(|sample| {
        let usage = sample.usage?;
        Some(json!({
            "timestamp": rfc3339(&lifetime::timestamp(sample.unix_seconds * 1_000)),
            "timestampUnix": sample.unix_seconds,
            "cpuCount": cpu_millis.div_ceil(1_000),
            "cpuUsedPct": f64::from(usage.cpu_millis) * 100.0 / cpu_millis.max(1) as f64,
            "memUsed": usage.memory_bytes,
            "memTotal": memory_mib << 20,
            "memCache": 0,
            "diskUsed": sample.disk_bytes,
            "diskTotal": disk_capacity_bytes,
        }))
    });
    Ok(body::reply(StatusCode::OK, &samples.collect::<Vec<_>>()))
}
