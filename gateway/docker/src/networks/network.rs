//! A network's settings, and the ConfigMap that stores them.

use boss_client::{Api, DeleteOptions, Error as ApiError};
use boss_proto::{ids::Uid, lifetime, network_groups, v1};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::forbidden;
use crate::{
    annotations,
    container::{API_LABEL, Container},
    engine::Engine,
    error::{Error, Result},
    events,
    filters::Labels,
    ids, request, response,
};

pub(super) const BRIDGE: &str = "bridge";
pub(super) const HOST: &str = "host";
pub(super) const NONE: &str = "none";
const PREDEFINED: [&str; 3] = [BRIDGE, HOST, NONE];
const ANNOTATION: &str = "boss.dev/docker-network";
/// The prefix of the driver options that have an effect in Docker. It only stores the others.
pub(super) const DRIVER_OPTION_PREFIX: &str = "com.docker.network.";
pub(super) const USE_NAMES: &str =
    "the cluster assigns addresses; remove the option, and connect to containers by name";

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Network {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) internal: bool,
    pub(super) labels: Labels,
    attachable: bool,
    options: Labels,
    /// Clients read the subnets back, but the cluster assigns the addresses.
    #[serde(rename = "IPAM")]
    ipam: Value,
    #[serde(skip)]
    metadata: Box<v1::ObjectMeta>,
}

impl Network {
    pub(super) async fn create(engine: &Engine, body: &Value) -> Result<Self> {
        let network = Self { id: ids::random(&*engine.clock), ..request::parse::<Self>(body)? };
        network.validate(body)?;
        let name = &network.name;
        let metadata = annotations::metadata(engine, config_map_name(name), ANNOTATION, &network);
        let config_map = v1::ConfigMap { metadata: Some(metadata), ..Default::default() };
        api(engine).create(config_map).await.map_err(|error| match error {
            ApiError::AlreadyExists(_) => {
                Error::conflict(format!("network with name {name} already exists"))
            }
            error => Error::from(error),
        })?;
        network.emit(engine, "create", None);
        Ok(network)
    }

    fn validate(&self, body: &Value) -> Result<()> {
        if self.name.trim().is_empty() {
            return Err(Error::invalid("Name is empty: specify the name of the network"));
        }
        if self.is_predefined() || self.name == network_groups::DEFAULT {
            return Err(forbidden(format!(
                "{} is a pre-defined network: use another name",
                self.name
            )));
        }
        let field = |name: &str| name.split('.').fold(body, |value, key| &value[key]);
        for (name, default) in [("Driver", BRIDGE), ("Scope", "local"), ("IPAM.Driver", "default")]
        {
            let value = field(name);
            if request::is_set(value) && value.as_str() != Some(default) {
                return Err(Error::unsupported(
                    format!("{name} {value}"),
                    format!("use {default}, which spans all nodes"),
                ));
            }
        }
        let unsupported =
            ["IPAM.Options", "EnableIPv6", "Ingress", "ConfigOnly", "ConfigFrom.Network"];
        if let Some(name) = unsupported.into_iter().find(|name| request::is_set(field(name))) {
            return Err(Error::unsupported(name, USE_NAMES));
        }
        match self.options.keys().find(|key| key.starts_with(DRIVER_OPTION_PREFIX)) {
            Some(key) => Err(Error::unsupported(format!("Options[{key:?}]"), "remove it")),
            None => Ok(()),
        }
    }

    pub(super) async fn list(engine: &Engine) -> Result<Vec<Self>> {
        let api = api(engine);
        let stored = api.list_by(&api.query().labels(API_LABEL.0)).await?.items;
        Ok(PREDEFINED
            .into_iter()
            .map(Self::predefined)
            .chain(stored.into_iter().filter_map(Self::of))
            .collect())
    }

    /// Finds a network by its name, or by a unique prefix of its id.
    pub(super) async fn find(engine: &Engine, reference: &str) -> Result<Self> {
        match reference {
            "" | "default" => return Ok(Self::predefined(BRIDGE)),
            BRIDGE | HOST | NONE => return Ok(Self::predefined(reference)),
            _ => {}
        }
        let mut found = Self::list(engine).await?;
        if let Some(index) = found.iter().position(|network| network.name == reference) {
            return Ok(found.swap_remove(index));
        }
        found.retain(|network| network.id.starts_with(reference));
        if found.len() > 1 {
            return Err(Error::invalid(format!(
                "network {reference} is ambiguous: use a longer id"
            )));
        }
        found.pop().ok_or_else(|| Error::not_found(format!("network {reference} not found")))
    }

    pub(super) async fn delete(&self, engine: &Engine) -> Result<()> {
        let options =
            DeleteOptions { uid: Some(Uid::new(&*self.metadata.uid)), ..Default::default() };
        api(engine).delete(&self.metadata.name, &options).await?;
        self.emit(engine, "destroy", None);
        Ok(())
    }

    fn of(config_map: v1::ConfigMap) -> Option<Self> {
        let network: Self = annotations::read(config_map.metadata.as_ref(), ANNOTATION)?;
        Some(Self { metadata: Box::new(config_map.metadata?), ..network })
    }

    fn predefined(name: &str) -> Self {
        Self { id: ids::hash(name), name: name.to_owned(), ..Self::default() }
    }

    pub(super) fn is_predefined(&self) -> bool {
        PREDEFINED.contains(&self.name.as_str())
    }

    pub(super) fn driver(&self) -> &'static str {
        match self.name.as_str() {
            HOST => HOST,
            NONE => "null",
            _ => BRIDGE,
        }
    }

    pub(super) fn created_ms(&self) -> u64 {
        self.metadata.creation_timestamp.as_ref().map_or(0, lifetime::unix_ms)
    }

    pub(super) fn describe(&self) -> Value {
        let subnets = self.ipam["Config"].as_array().cloned().unwrap_or_default();
        json!({
            "Name": self.name, "Id": self.id, "Driver": self.driver(), "Scope": "local",
            "Created": response::rfc3339(self.metadata.creation_timestamp.as_ref()),
            "IPAM": {"Driver": "default", "Options": null, "Config": subnets},
            "EnableIPv6": false,
            "Internal": self.internal, "Attachable": self.attachable, "Ingress": false,
            "ConfigFrom": {"Network": ""}, "ConfigOnly": false,
            "Containers": {}, "Options": self.options, "Labels": self.labels,
        })
    }

    pub(super) fn emit(&self, engine: &Engine, action: &str, container: Option<&Container>) {
        let mut attributes = events::attributes(&[("name", &self.name), ("type", self.driver())]);
        attributes
            .extend(container.map(|container| ("container".to_owned(), container.id.clone())));
        events::emit(engine, "network", action, &self.id, attributes);
    }
}

fn api(engine: &Engine) -> Api<v1::ConfigMap> {
    engine.client.api(&engine.namespace)
}

fn config_map_name(name: &str) -> String {
    format!("docker-network.{}", ids::object_name(name))
}
