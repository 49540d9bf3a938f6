//! Creates and renames containers. A pod is named after the first name of its container.

use axum::{body::Body, extract::State, response::Response};
use boss_client::{Error as ApiError, PatchOptions, Sandbox, sandbox};
use boss_proto::{intent::SandboxClass, v1};
use http::StatusCode;
use serde_json::{Value, json};

use super::{config, to_completion};
use crate::{
    binds,
    container::{API_LABEL, Container, ID_LABEL, NAME_LABEL, RECORD_ANNOTATION},
    engine::{Engine, FIELD_MANAGER},
    error::{Error, Result},
    events, ids, images, mounts, networks, ports,
    request::{self, Params, is_set},
    response,
};

pub(super) async fn create(
    State(engine): State<Engine>,
    params: Params,
    body: Body,
) -> Result<Response> {
    let mut config: Value = request::json(body).await?;
    config::normalize(&mut config)?;
    let (mut container, chosen_by, warnings) = translate(&engine, &params, config).await?;
    let created = json!({ "Id": container.id, "Warnings": warnings });
    to_completion(
        engine.clone(),
        Box::pin(async move {
            let name = engine.containers.names.get(&container.name);
            let _reserved = name.lock().await;
            if params.get("name").is_some() {
                require_unused(&engine, &container.name).await?;
            }
            if let Err(error) = configure_and_store(&engine, &mut container, &chosen_by).await {
                let _ = mounts::remove_anonymous(&engine, &container).await;
                return Err(suggest_microvm(&engine, &container, error));
            }
            Ok(response::json(StatusCode::CREATED, &created))
        }),
    )
    .await
}

/// Returns the container that the request describes, who has chosen its image, and the warnings.
async fn translate(
    engine: &Engine,
    params: &Params,
    mut config: Value,
) -> Result<(Container, images::ChosenBy, Vec<&'static str>)> {
    let reference = config["Image"].as_str().filter(|image| !image.is_empty());
    let reference = reference.ok_or_else(|| Error::invalid("Image: no image specified"))?;
    let id = ids::random(&*engine.clock);
    let name = match params.get("name") {
        Some(name) => parse_name(name)?,
        None => format!("{}{}", sandbox::name_of(reference, engine.clock.random_u64()), &id[..5]),
    };
    let image = images::resolve(engine, reference, params.get("platform")).await?;
    config::merge(&mut config, &image.config);
    if !is_set(&config["Hostname"]) && config["HostConfig"]["NetworkMode"] != "host" {
        config["Hostname"] = json!(ids::short(&id));
    }
    let (mut spec, warnings) = config::pod_spec(&config, &image.config)?;
    spec.sandbox_class = engine.class.to_string();
    if engine.class != SandboxClass::Container || !spec.runtime_class_name.is_empty() {
        // Other providers cannot run the program as PID 1.
        spec.containers[0].init = None;
    }
    let pod_name = ids::object_name(&name);
    let labels = [API_LABEL, (ID_LABEL, ids::short(&id)), (NAME_LABEL, pod_name.as_str())];
    let metadata = v1::ObjectMeta {
        labels: labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
        namespace: engine.namespace.clone(),
        name: pod_name,
        ..Default::default()
    };
    let mut pod = v1::Pod { metadata: Some(metadata), spec: Some(spec), ..Default::default() };
    image.configure(&mut pod);
    Ok((
        Container { id, name, image_id: image.id, config, pod: Box::new(pod) },
        image.chosen_by,
        warnings,
    ))
}

async fn configure_and_store(
    engine: &Engine,
    container: &mut Container,
    chosen_by: &images::ChosenBy,
) -> Result<()> {
    networks::configure(engine, container).await?;
    let binds = mounts::configure(engine, container).await?;
    ports::configure(engine, container).await?;
    chosen_by.check(engine, container).await?;
    let sandbox = match store(engine, container).await {
        Err(error) if matches!(error.api(), Some(ApiError::AlreadyExists(_))) => {
            // The pod that has the name may be a renamed container, or no container at all.
            require_unused(engine, &container.name).await?;
            container.pod.metadata.get_or_insert_default().name =
                ids::object_name(&format!("{}-{}", container.name, ids::short(&container.id)));
            store(engine, container).await?
        }
        stored => stored?,
    };
    let mut result = images::require_resolved_image(engine, container).await;
    if result.is_ok() && !binds.is_empty() {
        result = binds::record(engine, &sandbox.pod().await?, &binds);
    }
    if result.is_err() {
        sandbox.remove(Some(0)).await?;
    }
    result
}

async fn store(engine: &Engine, container: &Container) -> Result<Sandbox, sandbox::Error> {
    let mut pod = container.pod.clone();
    let annotations = &mut pod.metadata.get_or_insert_default().annotations;
    annotations.insert(RECORD_ANNOTATION.to_owned(), container.record());
    Sandbox::create_as(&engine.client, *pod, FIELD_MANAGER).await
}

fn suggest_microvm(engine: &Engine, container: &Container, mut error: Error) -> Error {
    let host = &container.config["HostConfig"];
    let option = ["Privileged", "CapAdd", "SecurityOpt"].into_iter().find(|o| is_set(&host[*o]));
    if let Some(option) = option
        && error.status == StatusCode::FORBIDDEN
        && engine.class == SandboxClass::Container
    {
        error.message += &format!(
            "; for HostConfig.{option}, give each container its own kernel: bossctl serve --class microvm"
        );
    }
    error
}

pub(super) async fn rename(
    State(engine): State<Engine>,
    mut container: Container,
    params: Params,
) -> Result<Response> {
    let name = parse_name(params.get("name").unwrap_or_default())?;
    let lock = engine.containers.names.get(&name);
    let _reserved = lock.lock().await;
    require_unused(&engine, &name).await?;
    let old = std::mem::replace(&mut container.name, name);
    let patch = json!({ "metadata": {
        "labels": { NAME_LABEL: ids::object_name(&container.name) },
        "annotations": { RECORD_ANNOTATION: container.record() },
    } });
    let uid = container.pod.metadata.as_ref().map(|metadata| metadata.uid.clone());
    let preconditions = Some(v1::Preconditions { uid, resource_version: None });
    let options = PatchOptions { preconditions, ..Default::default() };
    engine.client.patch(container.sandbox(&engine).key(), &patch, &options).await?;
    let container = Container::find(&engine, &container.id).await?;
    networks::renamed(&engine, &container).await?;
    events::container(&engine, &container, "rename", &[("oldName", &format!("/{old}"))]);
    Ok(response::no_content())
}

fn parse_name(text: &str) -> Result<String> {
    let name = text.strip_prefix('/').unwrap_or(text);
    if !ids::is_valid_name(name) {
        return Err(Error::invalid(format!(
            "Invalid container name ({}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed",
            name.escape_debug()
        )));
    }
    Ok(name.to_owned())
}

async fn require_unused(engine: &Engine, name: &str) -> Result<()> {
    let Some(Container { id, .. }) = Container::named(engine, name).await? else { return Ok(()) };
    Err(Error::conflict(format!(
        "Conflict. The container name \"/{name}\" is already in use by container \"{id}\". Remove or rename that container."
    )))
}
