//! TokenRequest: tokens for service accounts.

use axum::body::Body;
use boss_client::Error;
use boss_proto::{
    key::Key,
    limits::TOKEN_LIFETIME_MAX,
    v1::{CreateTokenRequest, TokenServiceAccount, create_token_request::Subject},
};
use http::{Response, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{body, options, request::ApiRequest, response, status::Status};

/// The audiences by which clients refer to the API server itself.
const API_AUDIENCES: [&str; 2] =
    ["https://kubernetes.default.svc", "https://kubernetes.default.svc.cluster.local"];

#[derive(Deserialize)]
struct TokenRequest {
    spec: Option<Spec>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    audiences: Option<Vec<String>>,
    expiration_seconds: Option<u64>,
    bound_object_ref: Option<BoundObject>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct BoundObject {
    kind: String,
    name: String,
    uid: String,
}

pub(super) async fn create(call: &ApiRequest, account: &Key) -> Result<Response<Body>, Status> {
    let mut spec = body::deserialize::<TokenRequest>(call)?.spec.unwrap_or_default();
    if options::dry_run("CreateOptions", call.params.all("dryRun"))? {
        return Err(Status::bad_request("dry run is not supported for TokenRequest"));
    }
    let created =
        call.client.create_token(request(&spec, account)?).await.map_err(|error| match error {
            // The missing object may be the pod rather than the account.
            Error::NotFound(_) if spec.bound_object_ref.is_some() => Status::from_error(&error),
            _ => Status::for_object(&error, account),
        })?;
    let expires = created.expires_at.map_or(0, |time| time.seconds);
    spec.audiences = spec
        .audiences
        .filter(|audiences| !audiences.is_empty())
        .or_else(|| Some(vec![API_AUDIENCES[0].to_owned()]));
    let now = response::time(call.api.config.clock.unix_seconds().cast_signed());
    let token_request = json!({
        "kind": "TokenRequest", "apiVersion": "authentication.k8s.io/v1",
        "metadata": { "name": account.name, "namespace": account.namespace, "creationTimestamp": now },
        "spec": spec,
        "status": { "token": created.token, "expirationTimestamp": response::time(expires) },
    });
    Ok(response::json(StatusCode::CREATED, &token_request))
}

fn request(spec: &Spec, account: &Key) -> Result<CreateTokenRequest, Status> {
    let invalid = |field, problem| {
        Status::invalid("authentication.k8s.io", "TokenRequest", &account.name, &[(field, problem)])
    };
    let audience = match spec.audiences.as_deref().unwrap_or_default() {
        [] => "",
        [audience] if API_AUDIENCES.contains(&audience.as_str()) => "",
        [audience] => audience,
        _ => {
            return Err(invalid(
                "spec.audiences",
                "only one audience is supported: request a token for each",
            ));
        }
    };
    let pod = match &spec.bound_object_ref {
        None => &BoundObject::default(),
        Some(bound) if bound.kind == "Pod" && !bound.name.is_empty() => bound,
        Some(_) => return Err(invalid("spec.boundObjectRef", "must refer to a Pod")),
    };
    // As in Kubernetes, a lifetime above the limit is shortened.
    let lifetime = spec.expiration_seconds.unwrap_or_default().min(TOKEN_LIFETIME_MAX.as_secs());
    Ok(CreateTokenRequest {
        subject: Some(Subject::ServiceAccount(TokenServiceAccount {
            namespace: account.namespace.clone(),
            name: account.name.clone(),
            pod_name: pod.name.clone(),
            pod_uid: pod.uid.clone(),
        })),
        lifetime_seconds: lifetime.try_into().unwrap_or(u32::MAX),
        audience: audience.to_owned(),
    })
}

/// Returns the status of a TokenReview.
pub(super) async fn review(client: &boss_client::Client, spec: &Value) -> Result<Value, Status> {
    let token = spec["token"].as_str().filter(|token| !token.is_empty());
    let token = token.ok_or_else(|| {
        Status::bad_request("token is required for TokenReview in authentication")
    })?;
    let mut audiences: Vec<&str> =
        spec["audiences"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    if audiences.is_empty() {
        audiences.push(API_AUDIENCES[0]);
    }
    let own_name = |audience: &&str| {
        if API_AUDIENCES.contains(audience) { String::new() } else { (*audience).to_owned() }
    };
    let request = boss_proto::v1::ReviewTokenRequest {
        token: token.to_owned(),
        audiences: audiences.iter().map(own_name).collect(),
    };
    let review = client.review_token(request).await.map_err(|error| Status::from_error(&error))?;
    if !review.error.is_empty() {
        return Ok(json!({ "user": {}, "error": review.error }));
    }
    audiences.retain(|audience| own_name(audience) == review.audience);
    let bound = |kind: &str| review.bound_to.iter().find(|object| object.kind == kind);
    let uid = bound("ServiceAccount").map_or(&review.uid, |account| &account.uid);
    let mut user = json!({ "username": review.username, "uid": uid, "groups": review.groups });
    if let Some(pod) = bound("Pod") {
        user["extra"]["authentication.kubernetes.io/pod-name"] = json!([pod.name]);
        user["extra"]["authentication.kubernetes.io/pod-uid"] = json!([pod.uid]);
    }
    Ok(json!({ "authenticated": true, "user": user, "audiences": audiences }))
}
