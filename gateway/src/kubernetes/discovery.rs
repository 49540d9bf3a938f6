//! Discovery, OpenAPI and the version: documents that are the same for every caller.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use axum::body::Body;
use boss_kubernetes::{Form, custom::CustomForm, openapi, openapi_v2};
use boss_proto::kind::Kind;
use bytes::Bytes;
use http::{Response, StatusCode, header::ACCEPT};
use serde_json::{Map, Value, json};

use super::{
    custom, metrics,
    request::ApiRequest,
    response,
    reviews::Review,
    route::{PodStream, Subresource},
    status::Status,
};

/// The Kubernetes minor version whose API is served.
const MINOR: &str = "34";
const OPENAPI_V2_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// The kinds that `kubectl get all` shows.
const CATEGORY_ALL: [Kind; 9] = [
    Kind::Pod,
    Kind::Service,
    Kind::DaemonSet,
    Kind::Deployment,
    Kind::ReplicaSet,
    Kind::StatefulSet,
    Kind::HorizontalPodAutoscaler,
    Kind::CronJob,
    Kind::Job,
];

type Documents = BTreeMap<String, Bytes>;

/// Returns the document at a path, given without its outer slashes.
pub(super) fn document(path: &str) -> Option<Bytes> {
    static DISCOVERY: LazyLock<Documents> = LazyLock::new(|| encode(discovery()));
    static OPENAPI: LazyLock<Documents> = LazyLock::new(|| encode(openapi_v3()));
    let documents = if path.starts_with("openapi/v3") { &OPENAPI } else { &DISCOVERY };
    documents.get(path).cloned()
}

/// Returns the version document. Boss's own version is build metadata, because as a pre-release it
/// would fail the `kubeVersion` check of Helm charts.
pub(super) fn version() -> Value {
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    json!({
        "major": "1", "minor": MINOR, "gitVersion": git_version(), "gitCommit": boss_base::version::commit(),
        "gitTreeState": "", "buildDate": "", "goVersion": "", "compiler": "rustc", "platform": format!("linux/{architecture}"),
    })
}

fn git_version() -> String {
    format!("v1.{MINOR}.0+boss.{}", env!("CARGO_PKG_VERSION"))
}

/// Returns the OpenAPI v2 document, as JSON or protobuf.
pub(super) async fn openapi_v2(call: &ApiRequest) -> Result<Response<Body>, Status> {
    let forms = custom::served_forms(&call.api).await;
    if call.header(&ACCEPT).contains("protobuf") {
        let work = move || openapi_v2::protobuf::encode(git_version(), v2_definitions(&forms));
        let body = Body::from(custom::encode(&call.api, work).await?);
        return Ok(response::with_type(StatusCode::OK, OPENAPI_V2_PROTOBUF, body));
    }
    let encoded = custom::encode(&call.api, move || encode_openapi_v2(&forms)).await?;
    Ok(response::encoded(StatusCode::OK, encoded))
}

/// Yields one custom schema at a time, because parsed schemas take ten times the memory of their text.
fn v2_definitions(forms: &[CustomForm]) -> impl Iterator<Item = (String, Value)> {
    let documents =
        openapi::documents().into_values().chain(forms.chunks(1).map(openapi::custom_document));
    let mut names = BTreeSet::new();
    documents.flat_map(openapi_v2::definitions).filter(move |(name, _)| names.insert(name.clone()))
}

fn encode_openapi_v2(forms: &[CustomForm]) -> Vec<u8> {
    let info = json!({ "title": "Boss", "version": git_version() });
    let mut bytes =
        format!(r#"{{"swagger":"2.0","info":{info},"paths":{{}},"definitions":{{"#).into_bytes();
    for (index, (name, schema)) in v2_definitions(forms).enumerate() {
        if index > 0 {
            bytes.push(b',');
        }
        response::write(&mut bytes, &Value::from(name));
        bytes.push(b':');
        response::write(&mut bytes, &schema);
    }
    bytes.extend_from_slice(b"}}\n");
    bytes
}

fn encode(documents: Vec<(String, Value)>) -> Documents {
    documents.into_iter().map(|(path, value)| (path, response::line(&value).into())).collect()
}

fn openapi_v3() -> Vec<(String, Value)> {
    let mut index = Map::new();
    let mut documents = Vec::new();
    for (name, document) in openapi::documents() {
        let path = format!("openapi/v3/{name}");
        index.insert(name, json!({ "serverRelativeURL": format!("/{path}") }));
        documents.push((path, document));
    }
    documents.push(("openapi/v3".to_owned(), json!({ "paths": index })));
    documents
}

fn discovery() -> Vec<(String, Value)> {
    let mut documents = Vec::new();
    let mut groups: Vec<(&str, Vec<Value>)> = Vec::new();
    for (api_version, resources) in resources() {
        let list = json!({ "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": api_version, "resources": resources });
        let Some((group, version)) = api_version.split_once('/') else {
            documents.push((format!("api/{api_version}"), list));
            continue;
        };
        documents.push((format!("apis/{api_version}"), list));
        entry(&mut groups, group).push(json!({ "groupVersion": api_version, "version": version }));
    }
    let mut listed = Vec::new();
    for (name, versions) in groups {
        let mut group =
            json!({ "name": name, "preferredVersion": versions[0], "versions": versions });
        listed.push(group.clone());
        group["kind"] = "APIGroup".into();
        group["apiVersion"] = "v1".into();
        documents.push((format!("apis/{name}"), group));
    }
    let core =
        json!({ "kind": "APIVersions", "versions": ["v1"], "serverAddressByClientCIDRs": [] });
    documents.push(("api".to_owned(), core));
    documents.push((
        "apis".to_owned(),
        json!({ "kind": "APIGroupList", "apiVersion": "v1", "groups": listed }),
    ));
    let paths: Vec<_> = documents.iter().map(|(path, _)| format!("/{path}")).collect();
    documents.push((String::new(), json!({ "paths": paths })));
    documents
}

/// Returns the resources of each API version. The order matters: clients prefer the first version
/// of a group, and the first group that has a resource name.
fn resources() -> Vec<(&'static str, Vec<Value>)> {
    let mut versions = Vec::new();
    for form in Form::all() {
        let kind = form.kind();
        let resources = entry(&mut versions, form.api_version());
        resources.push(kind_entry(kind));
        resources.extend(
            Subresource::for_kind(kind).map(|subresource| subresource_entry(kind, subresource)),
        );
        if matches!(kind, Kind::Pod | Kind::Service) {
            let name = format!("{}/proxy", kind.plural());
            let verbs = ["create", "delete", "get", "patch", "update"];
            resources.push(resource(&name, &format!("{kind}ProxyOptions"), true, &verbs));
        }
        if kind == Kind::Pod {
            resources.extend(PodStream::ALL.map(pod_stream_entry));
        }
    }
    for review in Review::ALL {
        entry(&mut versions, review.api_version()).push(resource(
            review.resource(),
            review.kind(),
            false,
            &["create"],
        ));
    }
    entry(&mut versions, metrics::API_VERSION).extend([
        resource("nodes", "NodeMetrics", false, &["get", "list"]),
        resource("pods", "PodMetrics", true, &["get", "list"]),
    ]);
    versions
}

fn kind_entry(kind: Kind) -> Value {
    let mut verbs =
        vec!["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];
    verbs.retain(|verb| kind != Kind::Namespace || *verb != "deletecollection");
    let mut resource = resource(kind.plural(), kind.as_str(), kind.is_namespaced(), &verbs);
    resource["singularName"] = kind.as_str().to_ascii_lowercase().into();
    if !kind.short_names().is_empty() {
        resource["shortNames"] = kind.short_names().into();
    }
    if CATEGORY_ALL.contains(&kind) {
        resource["categories"] = json!(["all"]);
    }
    resource
}

fn subresource_entry(parent: Kind, subresource: Subresource) -> Value {
    let (kind, group, verbs) = match subresource {
        Subresource::Status | Subresource::EphemeralContainers | Subresource::Resize => {
            (parent.as_str(), None, &["get", "patch", "update"][..])
        }
        Subresource::Scale => ("Scale", Some("autoscaling"), &["get", "patch", "update"][..]),
        Subresource::Eviction => ("Eviction", Some("policy"), &["create"][..]),
        Subresource::Token => ("TokenRequest", Some("authentication.k8s.io"), &["create"][..]),
    };
    let name = format!("{}/{}", parent.plural(), subresource.as_str());
    let mut resource = resource(&name, kind, parent.is_namespaced(), verbs);
    if let Some(group) = group {
        resource["group"] = group.into();
        resource["version"] = "v1".into();
    }
    resource
}

fn pod_stream_entry(stream: PodStream) -> Value {
    let (kind, verbs) = match stream {
        PodStream::Log => ("Pod", &["get"][..]),
        PodStream::Exec => ("PodExecOptions", &["create", "get"][..]),
        PodStream::Attach => ("PodAttachOptions", &["create", "get"][..]),
        PodStream::PortForward => ("PodPortForwardOptions", &["create", "get"][..]),
    };
    resource(&format!("pods/{}", stream.as_str()), kind, true, verbs)
}

fn resource(name: &str, kind: &str, namespaced: bool, verbs: &[&str]) -> Value {
    json!({ "name": name, "singularName": "", "kind": kind, "namespaced": namespaced, "verbs": verbs })
}

/// Returns the list for a key in an insertion-ordered map, adding it if needed.
fn entry<'a, 'k>(map: &'a mut Vec<(&'k str, Vec<Value>)>, key: &'k str) -> &'a mut Vec<Value> {
    let index = map.iter().position(|(known, _)| *known == key).unwrap_or_else(|| {
        map.push((key, Vec::new()));
        map.len() - 1
    });
    &mut map[index].1
}

#[cfg(test)]
mod tests {
    use super::{super::route::Route, *};

    #[test]
    fn every_discovered_resource_has_a_route() {
        for (api_version, resources) in resources() {
            let root = if api_version == "v1" { "api" } else { "apis" };
            assert!(document(&format!("{root}/{api_version}")).is_some(), "{api_version}");
            for resource in resources {
                let namespace = if resource["namespaced"] == true { "/namespaces/a" } else { "" };
                let name = resource["name"].as_str().unwrap().replace('/', "/b/");
                let path = format!("/{root}/{api_version}{namespace}/{name}");
                assert!(path.ends_with("/proxy") || Route::parse(&path).is_ok(), "{path}");
            }
        }
    }
}
