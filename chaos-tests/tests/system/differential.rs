//! Sends the same requests to Boss and to a real kube-apiserver, and compares the responses.
//! `make test-long` runs it. differential/requests.yaml has the requests, and every accepted
//! difference with its reason.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use boss_chaos_tests::{
    cluster::{Cluster, Spec},
    kube::{self, Components, Kube},
    kubernetes_clients::Clients,
    net, requirements,
    rest::{Api, RestRequest},
};
use boss_proto::manifest;
use serde::Deserialize;
use serde_json::{Value, json};

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/differential");

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Script {
    /// Names of fields whose values differ from run to run; only their types are compared.
    volatile: BTreeSet<String>,
    accepted: Vec<AcceptedDifference>,
    requests: Vec<Request>,
}

/// Accepts differences at paths that start with one of `paths`, in the responses to requests whose
/// names start with `request`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AcceptedDifference {
    #[serde(default)]
    request: String,
    paths: Vec<String>,
    reason: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    name: String,
    /// Method and path.
    send: String,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    /// A string is sent verbatim, anything else as JSON. `$VERSION` is the last resourceVersion
    /// that the server returned.
    #[serde(default)]
    body: Value,
}

/// Sends the requests in order and returns the responses. A watch's response is the list of its
/// events.
async fn send_all(api: &Api, requests: &[Request]) -> Vec<Value> {
    let mut responses = Vec::new();
    let mut version = String::new();
    for request in requests {
        let send = request.send.replace("$VERSION", &version);
        let (method, path) = send.split_once(' ').expect("a method and a path");
        let body = match &request.body {
            Value::Null => String::new(),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        let headers = request.headers.iter().map(|(name, value)| (&**name, &**value)).collect();
        let call =
            RestRequest { method, path, headers, body: body.replace("$VERSION", &version).into() };
        let response = api
            .connect()
            .await
            .expect("the server accepts connections")
            .send(call)
            .await
            .expect("the server responds");
        let values = serde_json::Deserializer::from_slice(&response.body).into_iter::<Value>();
        let body = match values.collect::<Result<Vec<_>, _>>() {
            Ok(mut documents) if documents.len() == 1 && !path.contains("watch=") => {
                documents.remove(0)
            }
            Ok(events) => events.into(),
            Err(_) => String::from_utf8_lossy(&response.body).into(),
        };
        if let Some(newer) = body["metadata"]["resourceVersion"].as_str() {
            newer.clone_into(&mut version);
        }
        responses.push(json!({"code": response.code, "body": body}));
    }
    responses
}

/// Returns each path at which two values differ, with both values. Paths have `[]` in place of
/// indexes.
fn differences(
    path: &str,
    [boss, kubernetes]: [&Value; 2],
    script: &Script,
) -> Vec<(String, String)> {
    let field = path.rsplit('.').next().unwrap_or_default();
    match (boss, kubernetes) {
        (Value::Object(a), Value::Object(b)) => {
            let keys: BTreeSet<_> = a.keys().chain(b.keys()).collect();
            let differences_at = |key: &String| {
                differences(&format!("{path}.{key}"), [&boss[key], &kubernetes[key]], script)
            };
            keys.into_iter().flat_map(differences_at).collect()
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            let path = format!("{path}[]");
            a.iter().zip(b).flat_map(|pair| differences(&path, pair.into(), script)).collect()
        }
        (Value::String(_), Value::String(_)) if script.volatile.contains(field) => Vec::new(),
        _ if boss == kubernetes => Vec::new(),
        _ => vec![(path.to_owned(), format!("Boss {boss}, Kubernetes {kubernetes}"))],
    }
}

#[test]
fn boss_responds_like_kube_apiserver_except_for_listed_differences() {
    if !requirements::are_met(&[]) {
        return;
    }
    let file = format!("{DIRECTORY}/requests.yaml");
    let script =
        manifest::value_from_yaml(&fs::read_to_string(file).expect("the file is readable"));
    let script: Script = serde_json::from_value(script.expect("the script is valid YAML"))
        .expect("the JSON has the expected shape");
    let (boss, kubernetes) = net::in_new_namespaces(async || {
        kube::prepare_network().expect("the network namespace can be configured");
        let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
        let kube = Kube::start(Components::Api, &[]).await.expect("Kubernetes starts");
        let apis =
            [Api::for_cluster(&cluster), kube.api()].map(|api| api.expect("the cluster has a CA"));
        tokio::join!(send_all(&apis[0], &script.requests), send_all(&apis[1], &script.requests))
    })
    .expect("root can create a network namespace");
    let mut problems = Vec::new();
    let mut used = BTreeSet::new();
    for ((request, boss), kubernetes) in script.requests.iter().zip(&boss).zip(&kubernetes) {
        for (path, values) in differences("", [boss, kubernetes], &script) {
            let accepts = |accepted: &&AcceptedDifference| {
                request.name.starts_with(&accepted.request)
                    && accepted.paths.iter().any(|start| path.starts_with(start))
            };
            match script.accepted.iter().find(accepts) {
                Some(accepted) => drop(used.insert(&accepted.reason)),
                None => problems.push(format!("{}: {path}: {values:.400}", request.name)),
            }
        }
    }
    let unused = script.accepted.iter().filter(|accepted| !used.contains(&accepted.reason));
    problems.extend(unused.map(|accepted| format!("no longer differs: {}", accepted.reason)));
    assert!(problems.is_empty(), "{} differences:\n{}", problems.len(), problems.join("\n"));
}

/// Runs a script with the kubeconfigs of Boss and Kubernetes. Returns its output, or `None` if the
/// test is skipped.
fn run_script(name: &str, nodes: usize) -> Option<String> {
    if !requirements::are_met(&[]) || !Clients::are_installed() {
        return None;
    }
    let script = format!("{DIRECTORY}/{name}");
    let output = net::in_new_namespaces(async move || {
        kube::prepare_network().expect("the network namespace can be configured");
        let cluster = Cluster::start(Spec { servers: 1, nodes, ..Spec::default() }).await;
        let kube = Kube::start(Components::Api, &[]).await.expect("Kubernetes starts");
        let mut python = std::process::Command::new(Clients::path("python"));
        python.args(["-B", &script]);
        let boss = Clients::for_cluster(&cluster).await.kubeconfig();
        python.args([boss, kube.kubeconfig()]).output().expect("Python starts")
    })
    .expect("root can create a network namespace");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn generated_requests_that_kubernetes_accepts_are_accepted_or_listed_in_the_manual() {
    run_script("generated.py", 0);
}

#[test]
fn every_field_of_the_openapi_document_has_its_recorded_verdict() {
    let Some(verdicts) = run_script("walk.py", 1) else { return };
    let path = format!("{DIRECTORY}/verdicts.json");
    if std::env::var_os("BOSS_WRITE_REFERENCE").is_some() {
        fs::write(&path, &verdicts).expect("the file is writable");
    }
    let recorded = fs::read_to_string(path).expect("the file is readable");
    let changed: Vec<_> = verdicts.lines().filter(|line| !recorded.contains(line)).collect();
    assert!(
        verdicts == recorded,
        "record these verdicts with BOSS_WRITE_REFERENCE=1, then run `make reference`:\n{}",
        changed.join("\n")
    );
}
