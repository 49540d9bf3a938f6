//! Routes, discovery and version conversion for custom resources. Their objects are served by the
//! same handlers as built-in ones.

use std::{slice, sync::Arc, time::Duration};

use boss_kubernetes::{
    Form,
    custom::{ConversionRequest, CustomForm, discovery},
    openapi,
};
use boss_proto::{
    custom::{self, Definition},
    key::Key,
    kind::Kind,
    selector::FieldSelector,
    v1::Object,
};
use futures_util::future::BoxFuture;
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::{
    ApiState,
    request::ApiRequest,
    response,
    route::{self, Route, Subresource, Target},
    status::Status,
};

/// Without a leader, discovery falls back to this server's definitions after this time.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// The cluster's CustomResourceDefinitions. Callers need no permission to read them.
pub trait Catalog: Send + Sync {
    /// Returns a definition as this server knows it.
    fn get(&self, name: &str) -> Option<Arc<Definition>>;

    /// Returns every definition as this server knows it.
    fn list(&self) -> Vec<Arc<Definition>>;

    /// Waits until this server has every acknowledged write. Returns false without a leader.
    fn refresh(&self) -> BoxFuture<'_, bool>;

    /// Calls a conversion webhook, and returns the `response` of its review.
    fn convert(&self, request: ConversionRequest) -> BoxFuture<'_, Result<Value, String>>;
}

/// Parses the request's path. For a custom object, it also sets `call.custom`.
pub(super) async fn route(call: &mut ApiRequest) -> Result<Route, Status> {
    let built_in = Route::parse(call.parts.uri.path());
    if !matches!(built_in, Err(_) | Ok(Route::Document(_))) {
        return built_in;
    }
    let api = call.api.clone();
    let uri = call.parts.uri.clone();
    let path = uri.path().strip_prefix('/').unwrap_or_default();
    let (Some(catalog), Some(segments)) =
        (api.config.host.catalog(), route::segments(path.strip_suffix('/').unwrap_or(path)))
    else {
        return built_in;
    };
    let segments: Vec<&str> = segments.iter().map(AsRef::as_ref).collect();
    let document = match (&segments[..], &built_in) {
        (["apis"] | ["openapi", "v3"], Ok(Route::Document(index))) => Some(extend_index(
            serde_json::from_slice(index).unwrap_or_default(),
            &served_forms(&api).await,
        )),
        (_, Ok(_)) => None,
        (["apis", group], _) => group_document(&served_forms(&api).await, group),
        (["apis", group, version], _) => {
            forms_in(&api, group, version).await.map(|forms| resource_list(&forms))
        }
        (["openapi", "v3", "apis", group, version], _) => {
            let Some(forms) = forms_in(&api, group, version).await else { return built_in };
            return Ok(Route::Document(
                encode(&api, move || response::line(&openapi::custom_document(&forms)))
                    .await?
                    .into(),
            ));
        }
        (["apis", group, version, rest @ ..], _) if custom::is_group(group) => {
            let find = || find_target(catalog, group, version, rest);
            // Controllers take a 404 as proof of deletion, so it must not come from an outdated catalog.
            let found = match find() {
                None if catalog.refresh().await => find(),
                None => {
                    return Err(Status::new(
                        StatusCode::SERVICE_UNAVAILABLE,
                        "ServiceUnavailable",
                        "the cluster has no leader",
                    ));
                }
                found => found,
            };
            let Some((form, target)) = found else { return built_in };
            select_form(call, form, &target)?;
            return Ok(Route::Objects(target));
        }
        _ => None,
    };
    document.map_or(built_in, |document| Ok(Route::Document(response::line(&document).into())))
}

fn select_form(call: &mut ApiRequest, form: CustomForm, target: &Target) -> Result<(), Status> {
    if let Ok(selector) =
        FieldSelector::parse(target.key.kind, call.params.get("fieldSelector").unwrap_or_default())
    {
        form.check_selector(&selector).map_err(Status::bad_request)?;
    }
    call.warnings.extend(form.deprecation_warning());
    call.custom = Some(form);
    Ok(())
}

fn find_target(
    catalog: &dyn Catalog,
    group: &str,
    version: &str,
    segments: &[&str],
) -> Option<(CustomForm, Target)> {
    let (namespace, segments) = match segments {
        ["namespaces", namespace, rest @ ..] if !rest.is_empty() => (*namespace, rest),
        _ => ("", segments),
    };
    let (plural, name, subresource) = match *segments {
        [plural] => (plural, "", None),
        [plural, name] => (plural, name, None),
        [plural, name, "status"] => (plural, name, Some(Subresource::Status)),
        [plural, name, "scale"] => (plural, name, Some(Subresource::Scale)),
        _ => return None,
    };
    let definition = catalog.get(&format!("{plural}.{group}"))?;
    let form = CustomForm::find(&definition, &format!("{group}/{version}"))?;
    let kind = definition.kind();
    let is_in_scope = if kind.is_namespaced() {
        name.is_empty() || !namespace.is_empty()
    } else {
        namespace.is_empty()
    };
    let exists = is_in_scope
        && form.version().served
        && subresource.is_none_or(|subresource| form.has_subresource(subresource.as_str()));
    exists.then(|| {
        (
            form,
            Target {
                form: Form::preferred(kind),
                key: Key::new(kind, namespace, name),
                subresource,
            },
        )
    })
}

/// Returns every served version of every custom resource.
pub(super) async fn served_forms(api: &ApiState) -> Vec<CustomForm> {
    let Some(catalog) = api.config.host.catalog() else { return Vec::new() };
    catch_up(api).await;
    discovery::served_forms(&catalog.list())
}

async fn catch_up(api: &ApiState) {
    if let Some(catalog) = api.config.host.catalog() {
        let _ = tokio::time::timeout(REFRESH_TIMEOUT, catalog.refresh()).await;
    }
}

async fn forms_in(api: &ApiState, group: &str, version: &str) -> Option<Vec<CustomForm>> {
    let mut forms = served_forms(api).await;
    forms.retain(|form| form.definition().group == group && form.version().name == version);
    (!forms.is_empty()).then_some(forms)
}

/// Encodes a document of many megabytes off the runtime's threads, and only a few at a time.
pub(super) async fn encode(
    api: &ApiState,
    work: impl FnOnce() -> Vec<u8> + Send + 'static,
) -> Result<Vec<u8>, Status> {
    let _permit = api.encoders.acquire().await;
    api.config
        .tasks
        .run_blocking("encode-openapi", work)
        .await
        .map_err(|_| Status::internal("failed to encode the document"))
}

/// Adds the custom groups to the APIGroupList or to the index of OpenAPI v3.
fn extend_index(mut index: Value, forms: &[CustomForm]) -> Value {
    if let Some(Value::Array(groups)) = index.get_mut("groups") {
        groups.extend(discovery::groups(forms));
        // Clients resolve `sandboxpool` to the first group that has it, and fast-sandbox's scripts
        // mean their own.
        groups.sort_by_key(|group| group["name"] != "sandbox.fast.io");
        return index;
    }
    for form in forms {
        let path = format!("apis/{}", form.api_version());
        index["paths"][&path] = json!({ "serverRelativeURL": format!("/openapi/v3/{path}") });
    }
    index
}

fn group_document(forms: &[CustomForm], name: &str) -> Option<Value> {
    let mut group = discovery::groups(forms).into_iter().find(|group| group["name"] == name)?;
    group["kind"] = "APIGroup".into();
    group["apiVersion"] = "v1".into();
    Some(group)
}

fn resource_list(forms: &[CustomForm]) -> Value {
    let resources: Vec<_> = forms.iter().flat_map(discovery::resources).collect();
    json!({ "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": forms[0].api_version(), "resources": resources })
}

/// Returns the same version in the current definition, unless it is no longer served.
pub(super) fn current_form(api: &ApiState, form: &CustomForm) -> Option<CustomForm> {
    let definition = api.config.host.catalog()?.get(&form.definition().name())?;
    CustomForm::find(&definition, &form.api_version()).filter(|form| form.version().served)
}

/// Converts stored objects to the requested version. Does nothing for built-in kinds.
pub(super) async fn convert(
    api: &ApiState,
    form: Option<&CustomForm>,
    objects: &mut [Object],
) -> Result<(), Status> {
    let (Some(form), Some(catalog)) = (form, api.config.host.catalog()) else { return Ok(()) };
    // An older schema would prune the fields of objects that were written since the request began.
    let form = current_form(api, form).unwrap_or_else(|| form.clone());
    let Some(request) = form.start_conversion(objects) else { return Ok(()) };
    let response = catalog.convert(request).await;
    form.finish_conversion(objects, response.as_ref()).map_err(Status::internal)
}

/// Converts the object of a response. A Scale is read from the stored version.
pub(super) async fn convert_response(
    call: &ApiRequest,
    target: &Target,
    object: &mut Object,
) -> Result<(), Status> {
    // A follower must not prune the next object by the definition that this write has replaced.
    if target.key.kind == Kind::CRD && call.parts.method != Method::GET {
        catch_up(&call.api).await;
    }
    let form = call.custom.as_ref().filter(|_| target.subresource != Some(Subresource::Scale));
    convert(&call.api, form, slice::from_mut(object)).await
}
