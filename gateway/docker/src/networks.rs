//! The `/networks` routes. A network is a network group, and a ConfigMap holds its settings.

mod dns;
mod endpoints;
mod network;
pub(crate) mod shared;

use axum::{
    Router,
    body::Body,
    extract::{Path, State},
    response::Response,
    routing::{get, post},
};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Map, Value, json};

pub(crate) use self::endpoints::{
    configure, is_attached, renamed, require_free_addresses, settings,
};
use self::{endpoints::Endpoint, network::Network};
use crate::{
    container::Container,
    engine::Engine,
    error::{Error, Result},
    filters::Filters,
    request::{self, Params},
    response,
};

pub(crate) fn routes() -> Router<Engine> {
    Router::new()
        .route("/networks", get(list))
        .route("/networks/create", post(create))
        .route("/networks/prune", post(prune))
        .route("/networks/{id}", get(inspect).delete(remove))
        .route("/networks/{id}/connect", post(connect))
        .route("/networks/{id}/disconnect", post(disconnect))
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ConnectRequest {
    container: String,
    #[serde(default)]
    endpoint_config: Value,
}

async fn list(State(engine): State<Engine>, params: Params) -> Result<Response> {
    let filters =
        Filters::parse(&params, &["dangling", "driver", "id", "label", "name", "scope", "type"])?;
    let needs_containers = !filters.values("dangling").is_empty();
    let containers = if needs_containers { Container::list(&engine).await? } else { Vec::new() };
    let mut networks = Network::list(&engine).await?;
    networks.retain(|network| {
        let kind = if network.is_predefined() { "builtin" } else { "custom" };
        filters.matches_name(&network.name)
            && filters.matches_labels(&network.labels)
            && filters.matches("id", |id| network.id.starts_with(id))
            && filters.matches("driver", |driver| driver == network.driver())
            && filters.matches("scope", |scope| scope == "local")
            && filters.matches("type", |wanted| wanted == kind)
            && filters.matches("dangling", |wanted| {
                matches!(wanted, "true" | "1") == is_unused(network, &containers)
            })
    });
    Ok(response::ok(&networks.iter().map(Network::describe).collect::<Value>()))
}

async fn create(State(engine): State<Engine>, body: Body) -> Result<Response> {
    let request: Value = request::json(body).await?;
    let network = Network::create(&engine, &request).await?;
    Ok(response::json(StatusCode::CREATED, &json!({"Id": network.id, "Warning": ""})))
}

async fn inspect(State(engine): State<Engine>, Path(id): Path<String>) -> Result<Response> {
    let network = Network::find(&engine, &id).await?;
    let containers = Container::list(&engine).await?;
    let describe = |container: &Container| {
        let settings = endpoints::settings(container);
        let address = settings["Networks"][&network.name]["IPAddress"].as_str();
        let address = address.filter(|ip| !ip.is_empty()).map(|ip| format!("{ip}/32"));
        let endpoint = json!({
            "Name": container.name, "EndpointID": container.id, "MacAddress": "",
            "IPv4Address": address.unwrap_or_default(), "IPv6Address": "",
        });
        (container.id.clone(), endpoint)
    };
    let mut description = network.describe();
    description["Containers"] = Map::from_iter(active(&network, &containers).map(describe)).into();
    Ok(response::ok(&description))
}

async fn remove(State(engine): State<Engine>, Path(id): Path<String>) -> Result<Response> {
    let network = Network::find(&engine, &id).await?;
    let name = &network.name;
    if network.is_predefined() {
        return Err(forbidden(format!("{name} is a pre-defined network and cannot be removed")));
    }
    let containers = Container::list(&engine).await?;
    if let Some(container) = active(&network, &containers).next() {
        let container = &container.name;
        return Err(forbidden(format!(
            "network {name} has active endpoints: stop or disconnect {container}"
        )));
    }
    network.delete(&engine).await?;
    Ok(response::no_content())
}

async fn prune(State(engine): State<Engine>, params: Params) -> Result<Response> {
    let filters = Filters::parse(&params, &["label", "label!", "until"])?;
    let until_ms = filters.until_ms(engine.clock.unix_millis())?.unwrap_or(u64::MAX);
    let networks = Network::list(&engine).await?;
    let containers = Container::list(&engine).await?;
    let mut deleted = Vec::new();
    for network in networks {
        if is_unused(&network, &containers)
            && filters.matches_labels(&network.labels)
            && network.created_ms() < until_ms
        {
            network.delete(&engine).await?;
            deleted.push(network.name);
        }
    }
    Ok(response::ok(&json!({"NetworksDeleted": deleted})))
}

async fn connect(
    State(engine): State<Engine>,
    Path(id): Path<String>,
    body: Body,
) -> Result<StatusCode> {
    let request: ConnectRequest = request::json(body).await?;
    let network = Network::find(&engine, &id).await?;
    let endpoint = Endpoint::parse(&network, &request.endpoint_config)?;
    let container = endpoints::update(&engine, &request.container, |endpoints| {
        match endpoints.insert(network.name.clone(), endpoint.clone()) {
            None => Ok(()),
            Some(_) => Err(forbidden(format!(
                "endpoint with name {} already exists in network {}",
                request.container, network.name
            ))),
        }
    })
    .await?;
    network.emit(&engine, "connect", Some(&container));
    Ok(StatusCode::OK)
}

async fn disconnect(
    State(engine): State<Engine>,
    Path(id): Path<String>,
    body: Body,
) -> Result<StatusCode> {
    let request: ConnectRequest = request::json(body).await?;
    let network = Network::find(&engine, &id).await?;
    let container = endpoints::update(&engine, &request.container, |endpoints| {
        match endpoints.remove(&network.name) {
            Some(_) => Ok(()),
            None => Err(forbidden(format!(
                "container {} is not connected to network {}",
                request.container, network.name
            ))),
        }
    })
    .await?;
    network.emit(&engine, "disconnect", Some(&container));
    Ok(StatusCode::OK)
}

/// Returns the running containers of a network.
fn active<'a>(
    network: &'a Network,
    containers: &'a [Container],
) -> impl Iterator<Item = &'a Container> {
    containers.iter().filter(move |container| {
        container.status().is_running() && is_attached(container, &network.name)
    })
}

fn is_unused(network: &Network, containers: &[Container]) -> bool {
    !network.is_predefined() && active(network, containers).next().is_none()
}

fn forbidden(message: String) -> Error {
    Error::new(StatusCode::FORBIDDEN, message)
}
