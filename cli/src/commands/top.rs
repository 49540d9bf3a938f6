//! `bossctl top`: shows the current or recorded resource usage of pods and nodes, as measured by the nodes.

use std::{
    collections::BTreeSet,
    time::{Duration, UNIX_EPOCH},
};

use boss_client::{Error, Query};
use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    quantity::Amounts,
    v1::{self, object::Body},
};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, output, terminal};
use futures_util::future::join_all;

const MEBIBYTE: u64 = 1024 * 1024;
const IO_HEADERS: [&str; 4] = ["DISK-READ", "DISK-WRITE", "NET-IN", "NET-OUT"];

pub(super) async fn run(args: &args::Top, session: &Session) -> Result<Exit, Failure> {
    match args {
        args::Top::Pods(args) => pods(args, session).await,
        args::Top::Nodes { since } => nodes(*since, session).await,
    }
}

pub(super) async fn pods(args: &args::TopPods, session: &Session) -> Result<Exit, Failure> {
    let all_namespaces = args.all_namespaces;
    let namespace = if all_namespaces { "" } else { &*session.namespace };
    let query = Query::all(Kind::Pod).in_namespace(namespace);
    let mut pods = if args.pods.is_empty() { list(&query, session).await? } else { Vec::new() };
    for name in &args.pods {
        let pod = session.client.get(&Key::new(Kind::Pod, namespace, name.as_str())).await;
        pods.push(
            pod.map_err(|error| Failure::from_client(format!("cannot get pods/{name}"), &error))?,
        );
    }
    if let Some(history_seconds) = args.since {
        let requests = pods
            .iter()
            .filter_map(|pod| history_request(v1::Pod::from_object(pod)?, history_seconds));
        let (responses, exit) = query_usage(requests.collect(), session).await;
        let pods = responses.into_iter().flat_map(|(_, usage)| usage.pods);
        print_history(pods.map(|pod| (pod.name, pod.history)), &pod_headers(), pod_row);
        return Ok(exit);
    }
    let nodes: BTreeSet<String> = pods
        .iter()
        .filter_map(|pod| Some(v1::Pod::from_object(pod)?.spec.as_ref()?.node_name.clone()))
        .filter(|node| !node.is_empty())
        .collect();
    let (responses, exit) = query_usage(node_requests(nodes, namespace, 0), session).await;
    let mut used: Vec<v1::PodUsage> =
        responses.into_iter().flat_map(|(_, usage)| usage.pods).collect();
    used.retain(|pod| args.pods.is_empty() || args.pods.contains(&pod.name));
    used.sort_by(|left, right| {
        let cpu = |pod: &v1::PodUsage| pod.usage.as_ref().map_or(0, |usage| usage.cpu_millis);
        cpu(right).cmp(&cpu(left)).then_with(|| left.name.cmp(&right.name))
    });
    let mut headers = pod_headers();
    let mut rows: Vec<Vec<String>> = Vec::with_capacity(used.len());
    for pod in used {
        let usage = pod.usage.unwrap_or_default();
        let mut row = pod_row(&pod.name, &usage);
        if all_namespaces {
            row.insert(0, pod.namespace);
        }
        rows.push(row);
    }
    if all_namespaces {
        headers.insert(0, "NAMESPACE");
    }
    terminal::print(&output::plain(&headers, &rows));
    Ok(exit)
}

async fn nodes(since: Option<u32>, session: &Session) -> Result<Exit, Failure> {
    let nodes = list(&Query::all(Kind::Node), session).await?;
    let allocatable_of = |name: &str| {
        let node = nodes.iter().find_map(|node| match &node.body {
            Some(Body::Node(node)) if node.metadata.as_ref()?.name == name => Some(node),
            _ => None,
        });
        let status = node.and_then(|node| node.status.as_ref());
        let amounts = status.and_then(|status| {
            let allocatable = Amounts::try_from(status.allocatable.as_ref()?).ok()?;
            // The allocatable CPU may be overcommitted.
            let cores = status.capacity.as_ref().and_then(|capacity| capacity.cpu.parse().ok());
            Some(Amounts { cpu: cores.unwrap_or(allocatable.cpu), ..allocatable })
        });
        amounts.unwrap_or_default()
    };
    let names = nodes.iter().filter_map(|node| Some(node.metadata()?.name.clone())).collect();
    let (responses, exit) =
        query_usage(node_requests(names, "", since.unwrap_or(0)), session).await;
    let mut headers = vec!["NAME", "CPU", "CPU%", "MEMORY", "MEMORY%"];
    headers.extend(IO_HEADERS);
    let row = |name: &str, used: &v1::Usage| {
        let allocatable = allocatable_of(name);
        let mut row = vec![
            name.to_owned(),
            cpu(used.cpu_millis),
            percent(used.cpu_millis.into(), allocatable.cpu.0),
            memory(used.memory_bytes),
            percent(used.memory_bytes, allocatable.memory.0),
        ];
        row.extend(io_cells(used));
        row
    };
    if since.is_some() {
        let histories = responses.into_iter().map(|(name, usage)| (name, usage.node_history));
        print_history(histories, &headers, row);
    } else {
        let rows: Vec<Vec<String>> = responses
            .iter()
            .map(|(name, usage)| row(name, &usage.node.unwrap_or_default()))
            .collect();
        terminal::print(&output::plain(&headers, &rows));
    }
    Ok(exit)
}

/// Prints one row for each sample, with its time first.
fn print_history(
    histories: impl Iterator<Item = (String, Vec<v1::UsageSample>)>,
    headers: &[&str],
    row: impl Fn(&str, &v1::Usage) -> Vec<String>,
) {
    let mut rows: Vec<Vec<String>> = Vec::new();
    for (name, samples) in histories {
        for sample in samples {
            // The formatter fails for years after 9999.
            let time = UNIX_EPOCH + Duration::from_secs(sample.unix_seconds.min(u32::MAX.into()));
            let mut cells = vec![humantime::format_rfc3339_seconds(time).to_string()];
            cells.extend(row(&name, &sample.usage.unwrap_or_default()));
            rows.push(cells);
        }
    }
    if rows.is_empty() {
        terminal::note("no samples in this period: the first is recorded within 10s of a start");
    }
    let mut headers = headers.to_vec();
    headers.insert(0, "TIME");
    terminal::print(&output::plain(&headers, &rows));
}

/// Returns `None` for a pod that is not scheduled.
fn history_request(pod: &v1::Pod, history_seconds: u32) -> Option<v1::UsageRequest> {
    let metadata = pod.metadata.as_ref()?;
    let spec = pod.spec.as_ref().filter(|spec| !spec.node_name.is_empty())?;
    Some(v1::UsageRequest {
        node_name: spec.node_name.clone(),
        namespace: metadata.namespace.clone(),
        pod_uid: metadata.uid.clone(),
        history_seconds,
        ..v1::UsageRequest::default()
    })
}

fn node_requests(
    nodes: BTreeSet<String>,
    namespace: &str,
    history_seconds: u32,
) -> Vec<v1::UsageRequest> {
    let request = |node_name| v1::UsageRequest {
        node_name,
        namespace: namespace.to_owned(),
        history_seconds,
        ..v1::UsageRequest::default()
    };
    nodes.into_iter().map(request).collect()
}

async fn list(query: &Query, session: &Session) -> Result<Vec<v1::Object>, Failure> {
    let listed = terminal::with_spinner("loading", session.client.list(query)).await;
    let failed =
        |error: Error| Failure::from_client(format!("cannot list {}", query.kind.plural()), &error);
    Ok(listed.map_err(failed)?.objects)
}

/// Queries all nodes concurrently, because each measurement takes a second. Nodes that fail are
/// reported and set the exit code.
async fn query_usage(
    requests: Vec<v1::UsageRequest>,
    session: &Session,
) -> (Vec<(String, v1::UsageResponse)>, Exit) {
    let requests = requests.into_iter().map(async |request: v1::UsageRequest| {
        (request.node_name.clone(), session.client.usage(request).await)
    });
    let mut responses = Vec::new();
    let mut exit = Exit::Ok;
    for (node, response) in terminal::with_spinner("measuring", join_all(requests)).await {
        match response {
            Ok(usage) => responses.push((node, usage)),
            Err(error) => {
                let failure = Failure::from_client(format!("cannot query nodes/{node}"), &error);
                terminal::note(&failure.to_string());
                exit = failure.exit;
            }
        }
    }
    (responses, exit)
}

fn pod_headers() -> Vec<&'static str> {
    ["NAME", "CPU", "MEMORY", "THROTTLED"].into_iter().chain(IO_HEADERS).collect()
}

fn pod_row(name: &str, usage: &v1::Usage) -> Vec<String> {
    let throttled = format!("{}%", usage.cpu_throttled_percent);
    let cells = [name.to_owned(), cpu(usage.cpu_millis), memory(usage.memory_bytes), throttled];
    cells.into_iter().chain(io_cells(usage)).collect()
}

fn io_cells(usage: &v1::Usage) -> [String; 4] {
    [
        usage.disk_read_bytes_per_second,
        usage.disk_write_bytes_per_second,
        usage.network_receive_bytes_per_second,
        usage.network_transmit_bytes_per_second,
    ]
    .map(throughput)
}

fn throughput(bytes_per_second: u64) -> String {
    if bytes_per_second < 10 * MEBIBYTE {
        format!("{}Ki/s", bytes_per_second.div_ceil(1024))
    } else {
        format!("{}/s", memory(bytes_per_second))
    }
}

fn cpu(millis: u32) -> String {
    format!("{millis}m")
}

fn memory(bytes: u64) -> String {
    format!("{}Mi", bytes.div_ceil(MEBIBYTE))
}

fn percent(used: u64, total: u64) -> String {
    match total {
        0 => String::new(),
        total => format!("{}%", used.saturating_mul(100) / total),
    }
}
