//! DELETE of objects and of collections, and evictions.

use axum::body::Body;
use boss_client::CollectionOptions;
use boss_proto::{
    ids::Revision,
    key::Key,
    kind::Kind,
    v1::{CollectedObject, Propagation},
};
use http::{Response, StatusCode};
use serde::Deserialize;
use serde_json::json;

use super::{
    body, custom,
    list::collection_error,
    options,
    representation::Representation,
    request::{ApiRequest, Params},
    response,
    route::Target,
    selectors,
    status::{self, Status},
    write,
};

const OPTIONS: &str = "DeleteOptions";

/// The kinds for which Kubernetes responds with the deleted object instead of a Status. Typed
/// clients rely on it.
const RETURNS_DELETED_OBJECT: [Kind; 6] = [
    Kind::PersistentVolumeClaim,
    Kind::Pod,
    Kind::ResourceQuota,
    Kind::Service,
    Kind::ServiceAccount,
    Kind::StorageClass,
];

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeleteOptions {
    grace_period_seconds: Option<i64>,
    preconditions: Option<Preconditions>,
    orphan_dependents: Option<bool>,
    propagation_policy: Option<String>,
    dry_run: Option<Vec<String>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Preconditions {
    uid: Option<String>,
    resource_version: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Eviction {
    metadata: Named,
    delete_options: Option<DeleteOptions>,
}

#[derive(Deserialize)]
struct Named {
    name: String,
}

impl DeleteOptions {
    fn from_request(call: &ApiRequest) -> Result<boss_client::DeleteOptions, Status> {
        let options: Self =
            if call.body.is_empty() { Self::default() } else { body::deserialize(call)? };
        options.resolve(&call.params)
    }

    /// Merges in the query parameters, which supply what the body omits. A dry run in either place
    /// counts.
    fn resolve(self, params: &Params) -> Result<boss_client::DeleteOptions, Status> {
        let orphan = self.orphan_dependents.unwrap_or_else(|| params.flag("orphanDependents"));
        let propagation =
            match self.propagation_policy.as_deref().or_else(|| params.get("propagationPolicy")) {
                None if orphan => Propagation::Orphan,
                Some(_) if orphan => {
                    return Err(Status::invalid_option(
                        OPTIONS,
                        "propagationPolicy",
                        "Forbidden: cannot be combined with orphanDependents",
                    ));
                }
                None | Some("Background") => Propagation::Background,
                Some("Foreground") => Propagation::Foreground,
                Some("Orphan") => Propagation::Orphan,
                Some(other) => {
                    return Err(options::unsupported(
                        OPTIONS,
                        "propagationPolicy",
                        other,
                        "Foreground, Background, Orphan",
                    ));
                }
            };
        let grace = self.grace_period_seconds.or(params.number("gracePeriodSeconds")?);
        let Preconditions { uid, resource_version } = self.preconditions.unwrap_or_default();
        let version = resource_version.map(|text| text.parse().map(Revision)).transpose();
        let dry_run = self.dry_run.iter().flatten().map(String::as_str).chain(params.all("dryRun"));
        Ok(boss_client::DeleteOptions {
            uid: uid.map(Into::into),
            resource_version: version.map_err(|_| {
                Status::bad_request("preconditions.resourceVersion is not a number")
            })?,
            // Kubernetes takes a negative period as one second.
            grace_period_seconds: grace.map(|seconds| {
                if seconds < 0 { 1 } else { seconds.try_into().unwrap_or(u32::MAX) }
            }),
            propagation,
            dry_run: options::dry_run(OPTIONS, dry_run)?,
            absence_proven: false,
        })
    }
}

pub(super) async fn object(call: &ApiRequest, target: &Target) -> Result<Response<Body>, Status> {
    let representation = Representation::negotiate(call, target.form)?;
    let key = &target.key;
    let deleted = call.client.delete(key, &DeleteOptions::from_request(call)?).await;
    let mut deleted = deleted.map_err(|error| Status::for_object(&error, key))?;
    if !deleted.gone || key.kind == Kind::CRD || RETURNS_DELETED_OBJECT.contains(&key.kind) {
        custom::convert_response(call, target, &mut deleted.object).await?;
        return Ok(response::json(
            StatusCode::OK,
            &write::response_body(call, target, representation, &deleted.object),
        ));
    }
    let mut success = status::success();
    let uid = deleted.object.metadata().map(|metadata| &metadata.uid);
    let (plural, group) = if key.kind.is_custom() {
        status::resource_of(key.kind)
    } else {
        (key.kind.plural(), target.form.group())
    };
    success["details"] = json!({ "name": key.name, "kind": plural, "uid": uid });
    if !group.is_empty() {
        success["details"]["group"] = group.into();
    }
    Ok(response::json(StatusCode::OK, &success))
}

pub(super) async fn collection(
    call: &ApiRequest,
    target: &Target,
) -> Result<Response<Body>, Status> {
    let boss_client::DeleteOptions {
        uid,
        resource_version,
        propagation,
        grace_period_seconds,
        dry_run,
        ..
    } = DeleteOptions::from_request(call)?;
    // Reject preconditions and pagination, because ignoring them would delete more than requested.
    let is_paged = ["limit", "continue"]
        .iter()
        .any(|name| !matches!(call.params.get(name), None | Some("" | "0")));
    if uid.is_some() || resource_version.is_some() || is_paged {
        return Err(Status::bad_request(
            "preconditions, limit and continue are not supported for a collection: use selectors",
        ));
    }
    let representation = Representation::negotiate(call, target.form)?;
    let options = CollectionOptions { propagation, grace_period_seconds, dry_run };
    let deleted =
        call.client.delete_collection(&selectors::query(&target.key, &call.params), &options).await;
    let deleted = deleted.map_err(|error| collection_error(&error, &target.key))?;
    // Return only the names, because the permission to delete does not include reading.
    let item = |object: &CollectedObject| {
        let key = object.key.as_ref()?;
        Some(
            json!({ "metadata": { "name": key.name, "namespace": key.namespace, "uid": object.uid } }),
        )
    };
    let items: Vec<_> = deleted.iter().filter_map(item).collect();
    let kind = representation.list_kind();
    let version = representation.api_version();
    let list = json!({ "kind": kind, "apiVersion": version, "metadata": {}, "items": items });
    Ok(response::json(StatusCode::OK, &list))
}

pub(super) async fn evict(call: &ApiRequest, pod: &Key) -> Result<Response<Body>, Status> {
    let eviction: Eviction = body::deserialize(call)?;
    if eviction.metadata.name != pod.name {
        return Err(Status::bad_request("name in URL does not match name in Eviction object"));
    }
    let options = eviction.delete_options.unwrap_or_default().resolve(&call.params)?;
    // After a move the pod has another uid, which `kubectl drain` takes for its deletion.
    let moved = call.client.try_move_instead_of_evicting(pod, &options).await;
    // As with a disruption budget, `kubectl drain` then tries again.
    if !moved
        .map_err(|error| Status::too_many_requests(format!("cannot move the pod now: {error}")))?
    {
        call.client.evict(pod, &options).await.map_err(|error| Status::for_object(&error, pod))?;
    }
    let mut success = status::success();
    success["code"] = StatusCode::CREATED.as_u16().into();
    Ok(response::json(StatusCode::CREATED, &success))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(body: &str, query: &str) -> Result<boss_client::DeleteOptions, Status> {
        serde_json::from_str::<DeleteOptions>(body).unwrap().resolve(&Params::parse(query))
    }

    #[test]
    fn options_are_read_from_the_body_and_the_query() {
        let options =
            resolve(r#"{"propagationPolicy": "Orphan"}"#, "dryRun=All&gracePeriodSeconds=0")
                .unwrap();
        assert_eq!(
            (options.propagation, options.dry_run, options.grace_period_seconds),
            (Propagation::Orphan, true, Some(0))
        );
        assert!(resolve(r#"{"dryRun": ["All"]}"#, "").unwrap().dry_run);
        assert_eq!(
            resolve("{}", "orphanDependents=true").unwrap().propagation,
            Propagation::Orphan
        );
        for query in ["dryRun=true", "dryRun=", "propagationPolicy=orphan", "gracePeriodSeconds=x"]
        {
            assert!(resolve("{}", query).is_err(), "{query}");
        }
    }
}
