//! The parameters of a console method: its target object and its method-specific fields.

use boss_client::{Client, Sandbox};
use boss_kubernetes::custom::CustomForm;
use boss_proto::{key::Key, kind::Kind};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::problem::Problem;

/// The parsed parameters. Absent or null strings are empty.
pub(super) struct Params {
    kind: String,
    pub(super) namespace: String,
    pub(super) name: String,
    container: String,
    pub(super) uid: String,
    rest: Map<String, Value>,
}

impl Params {
    /// Parses a JSON body. Empty input counts as an empty object.
    pub(super) fn parse(text: &[u8]) -> Result<Self, Problem> {
        let text = if text.is_empty() { b"{}".as_slice() } else { text };
        let invalid = |error| Problem::invalid(format!("the body must be a JSON object: {error}"));
        Self::from_map(serde_json::from_slice(text).map_err(invalid)?)
    }

    pub(super) fn from_map(mut rest: Map<String, Value>) -> Result<Self, Problem> {
        rest.retain(|_, value| !value.is_null());
        let mut text = |name: &str| match rest.remove(name) {
            None => Ok(String::new()),
            Some(Value::String(text)) => Ok(text),
            Some(_) => Err(Problem::invalid(format!("{name}: must be a string"))),
        };
        let kind = text("kind")?;
        let namespace = text("namespace")?;
        let name = text("name")?;
        let container = text("container")?;
        let uid = text("uid")?;
        Ok(Self { kind, namespace, name, container, uid, rest })
    }

    /// Deserializes the method-specific parameters. Errors name the invalid field.
    pub(super) fn take_args<T: DeserializeOwned>(&mut self) -> Result<T, Problem> {
        let rest = Value::Object(std::mem::take(&mut self.rest));
        serde_path_to_error::deserialize(rest).map_err(|error| Problem::invalid(error.to_string()))
    }

    /// Returns the key of the object, or of the collection if there is no name.
    pub(super) fn key(&self) -> Result<Key, Problem> {
        let unknown = || Problem::invalid(format!("kind: {:?} is unknown", self.kind));
        let kind = Kind::from_user(&self.kind).ok_or_else(unknown)?;
        let namespace = if kind.is_namespaced() { self.namespace.as_str() } else { "" };
        Ok(Key::new(kind, namespace, self.name.as_str()))
    }

    /// Like [`Self::key`], but also accepts the name of a custom resource, and then returns its
    /// storage version.
    pub(super) async fn resolve(
        &self,
        client: &Client,
    ) -> Result<(Key, Option<CustomForm>), Problem> {
        let definitions =
            if self.kind.contains('.') { client.custom_resources().await? } else { Vec::new() };
        let Some(definition) = definitions.iter().find(|definition| definition.name() == self.kind)
        else {
            return Ok((self.key()?, None));
        };
        let namespace = if definition.is_namespaced() { self.namespace.as_str() } else { "" };
        Ok((
            Key::new(definition.kind(), namespace, self.name.as_str()),
            CustomForm::storage(definition),
        ))
    }

    pub(super) fn sandbox(&self, client: &Client) -> Sandbox {
        let sandbox = Sandbox::named(client, &self.namespace, &self.name)
            .container(self.container.as_str())
            .field_manager(super::calls::FIELD_MANAGER);
        if self.uid.is_empty() { sandbox } else { sandbox.with_uid(self.uid.as_str().into()) }
    }
}
