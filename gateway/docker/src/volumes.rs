//! The `/volumes` routes.

mod volume;

use std::collections::BTreeMap;

use axum::{
    Router,
    body::Body,
    extract::{Path, State},
    response::Response,
    routing::{get, post},
};
use http::StatusCode;
use serde_json::{Value, json};

pub(crate) use self::volume::{Settings, Volume};
use crate::{
    container::Container,
    engine::Engine,
    error::{Error, Result},
    filters::Filters,
    mounts,
    request::{self, Params},
    response,
};

pub(crate) fn routes() -> Router<Engine> {
    Router::new()
        .route("/volumes", get(list))
        .route("/volumes/create", post(create))
        .route("/volumes/prune", post(prune))
        .route("/volumes/{name}", get(inspect).delete(remove))
}

/// Describes all volumes with their reference counts. Their sizes are unknown.
pub(crate) async fn all(engine: &Engine) -> Result<Vec<Value>> {
    let users = users(engine).await?;
    let volumes = Volume::list(engine).await?;
    let describe = |volume: &Volume| {
        let mut description = volume.describe();
        let count = users.get(&volume.settings.name).map_or(0, Vec::len);
        description["UsageData"] = json!({"Size": -1, "RefCount": count});
        description
    };
    Ok(volumes.iter().map(describe).collect())
}

/// Returns the ids of the containers that mount each volume.
pub(crate) async fn users(engine: &Engine) -> Result<BTreeMap<String, Vec<String>>> {
    let mut users = BTreeMap::<String, Vec<String>>::new();
    for container in Container::list(engine).await? {
        for name in mounts::volume_names(&container) {
            users.entry(name).or_default().push(container.id.clone());
        }
    }
    Ok(users)
}

async fn list(State(engine): State<Engine>, params: Params) -> Result<Response> {
    let filters = Filters::parse(&params, &["dangling", "driver", "label", "name"])?;
    let users = if filters.values("dangling").is_empty() {
        BTreeMap::new()
    } else {
        users(&engine).await?
    };
    let mut volumes = Volume::list(&engine).await?;
    volumes.retain(|Volume { settings, .. }| {
        filters.matches_name(&settings.name)
            && filters.matches_labels(&settings.labels)
            && filters.matches("driver", |driver| driver == volume::DRIVER)
            && filters
                .matches("dangling", |wanted| is_true(wanted) != users.contains_key(&settings.name))
    });
    let volumes: Vec<Value> = volumes.iter().map(Volume::describe).collect();
    Ok(response::ok(&json!({"Volumes": volumes, "Warnings": null})))
}

async fn create(State(engine): State<Engine>, body: Body) -> Result<Response> {
    let mut settings: Settings = request::json(body).await?;
    settings.name_if_anonymous(&engine);
    settings.validate()?;
    let volume = Volume::ensure(&engine, &settings).await?;
    Ok(response::json(StatusCode::CREATED, &volume.describe()))
}

async fn inspect(State(engine): State<Engine>, Path(name): Path<String>) -> Result<Response> {
    let volume = Volume::find(&engine, &name).await?.ok_or_else(|| not_found(&name))?;
    Ok(response::ok(&volume.describe()))
}

async fn remove(
    State(engine): State<Engine>,
    Path(name): Path<String>,
    params: Params,
) -> Result<Response> {
    let Some(volume) = Volume::find(&engine, &name).await? else {
        return if params.flag("force") {
            Ok(response::no_content())
        } else {
            Err(not_found(&name))
        };
    };
    if let Some(ids) = users(&engine).await?.get(&name) {
        return Err(Error::conflict(format!(
            "remove {name}: volume is in use - [{}]",
            ids.join(", ")
        )));
    }
    volume.delete(&engine).await?;
    Ok(response::no_content())
}

async fn prune(State(engine): State<Engine>, params: Params) -> Result<Response> {
    let filters = Filters::parse(&params, &["all", "label", "label!"])?;
    let includes_named = filters.values("all").iter().any(|value| is_true(value));
    let volumes = Volume::list(&engine).await?;
    let users = users(&engine).await?;
    let mut deleted = Vec::new();
    for volume in volumes {
        let settings = &volume.settings;
        if (includes_named || settings.is_anonymous())
            && filters.matches_labels(&settings.labels)
            && !users.contains_key(&settings.name)
        {
            volume.delete(&engine).await?;
            deleted.push(volume.settings.name);
        }
    }
    Ok(response::ok(&json!({"VolumesDeleted": deleted, "SpaceReclaimed": 0})))
}

fn is_true(value: &str) -> bool {
    matches!(value, "true" | "1")
}

fn not_found(name: &str) -> Error {
    Error::not_found(format!("get {name}: no such volume"))
}
