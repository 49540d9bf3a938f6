//! `bossctl top`: shows the current resource usage of pods and nodes, as measured by the nodes.

use std::collections::BTreeSet;

use boss_client::{Error, Query};
use boss_proto::{
    key::Key,
    kind::Kind,
    quantity::Amounts,
    v1::{self, object::Body},
};
use futures_util::future::join_all;

use super::observe::pod_of;
use crate::{
    args,
    failure::{Exit, Failure},
    output,
    session::Session,
    terminal,
};

const MEBIBYTE: u64 = 1024 * 1024;

pub(super) async fn run(args: &args::Top, session: &Session) -> Result<Exit, Failure> {
    match args {
        args::Top::Pods(args) => pods(args, session).await,
        args::Top::Nodes => nodes(session).await,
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
    let nodes: BTreeSet<String> = pods
        .iter()
        .filter_map(|pod| Some(pod_of(pod)?.spec.as_ref()?.node_name.clone()))
        .filter(|node| !node.is_empty())
        .collect();
    let (responses, exit) = query_usage(nodes, namespace, session).await;
    let mut used: Vec<v1::PodUsage> =
        responses.into_iter().flat_map(|(_, usage)| usage.pods).collect();
    used.retain(|pod| args.pods.is_empty() || args.pods.contains(&pod.name));
    used.sort_by(|left, right| {
        let cpu = |pod: &v1::PodUsage| pod.usage.as_ref().map_or(0, |usage| usage.cpu_millis);
        cpu(right).cmp(&cpu(left)).then_with(|| left.name.cmp(&right.name))
    });
    let mut headers = vec!["NAME", "CPU", "MEMORY"];
    let mut rows: Vec<Vec<String>> = Vec::with_capacity(used.len());
    for pod in used {
        let usage = pod.usage.unwrap_or_default();
        let mut row = vec![pod.name, cpu(usage.cpu_millis), memory(usage.memory_bytes)];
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

async fn nodes(session: &Session) -> Result<Exit, Failure> {
    let nodes = list(&Query::all(Kind::Node), session).await?;
    let allocatable_of = |name: &str| {
        let node = nodes.iter().find_map(|node| match &node.body {
            Some(Body::Node(node)) if node.metadata.as_ref()?.name == name => Some(node),
            _ => None,
        });
        let resources = node.and_then(|node| node.status.as_ref()?.allocatable.as_ref());
        resources.and_then(|quantities| Amounts::try_from(quantities).ok()).unwrap_or_default()
    };
    let names = nodes.iter().filter_map(|node| Some(node.metadata()?.name.clone())).collect();
    let (responses, exit) = query_usage(names, "", session).await;
    let rows: Vec<Vec<String>> = responses
        .into_iter()
        .map(|(name, usage)| {
            let used = usage.node.unwrap_or_default();
            let allocatable = allocatable_of(&name);
            vec![
                name,
                cpu(used.cpu_millis),
                percent(used.cpu_millis.into(), allocatable.cpu.0),
                memory(used.memory_bytes),
                percent(used.memory_bytes, allocatable.memory.0),
            ]
        })
        .collect();
    terminal::print(&output::plain(&["NAME", "CPU", "CPU%", "MEMORY", "MEMORY%"], &rows));
    Ok(exit)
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
    nodes: BTreeSet<String>,
    namespace: &str,
    session: &Session,
) -> (Vec<(String, v1::UsageResponse)>, Exit) {
    let requests = nodes.into_iter().map(async |node_name| {
        let request = v1::UsageRequest {
            node_name: node_name.clone(),
            namespace: namespace.to_owned(),
            window_seconds_max: 0,
            ..v1::UsageRequest::default()
        };
        (node_name, session.client.usage(request).await)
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
