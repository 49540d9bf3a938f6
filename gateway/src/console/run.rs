//! The `run` method: creates a pod from the fields of a form, as `bossctl run -dit` does.

use std::collections::BTreeMap;

use boss_client::{Client, Sandbox, sandbox};
use boss_compat::pods::{escape_literal, variables};
use boss_proto::{
    ids::Uid,
    intent::{NetworkMode, RestartPolicy, SandboxClass},
    v1,
};
use serde::Deserialize;
use serde_json::json;

use super::{
    calls::{FIELD_MANAGER, MethodResult},
    params::Params,
    problem::Problem,
};
use crate::options;

/// Seconds between the stop signal and SIGKILL, as with `bossctl run`.
const GRACE_SECONDS: u32 = 10;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Form {
    image: String,
    class: String,
    command: Vec<String>,
    /// The lines of an env file.
    env: String,
    cpu: String,
    memory: String,
    lifetime: String,
    idle: String,
    egress: Vec<String>,
    network: String,
    ports: Vec<u16>,
}

pub(super) async fn run(client: &Client, mut params: Params, random: u64) -> MethodResult {
    let mut form: Form = params.take_args()?;
    let class = match form.class.as_str() {
        "" => SandboxClass::Container,
        class => SandboxClass::from_user(class)
            .map_err(|error| Problem::invalid(format!("class: {error}")))?,
    };
    if form.image.is_empty() && class != SandboxClass::Process {
        return Err(Problem::invalid("image: is missing"));
    }
    let is_image_based =
        matches!(class, SandboxClass::Container | SandboxClass::Microvm | SandboxClass::Vm);
    if form.network.is_empty()
        && (!form.egress.is_empty() || (is_image_based && client.has_pod_networks().await))
    {
        form.network = NetworkMode::Nat.to_string();
    }
    let name = match params.name.as_str() {
        "" => sandbox::name_of(&form.image, random),
        name => name.to_owned(),
    };
    let mut pod = sandbox::pod(&params.namespace, &name, &form.image, Vec::<String>::new());
    fill(pod.spec.get_or_insert_default(), form, class, is_image_based)?;
    let created = Sandbox::create_as(client, pod, FIELD_MANAGER).await?;
    let uid = created.uid().map(Uid::as_str);
    Ok(json!({ "namespace": params.namespace, "name": name, "uid": uid }))
}

fn fill(
    spec: &mut v1::PodSpec,
    form: Form,
    class: SandboxClass,
    is_image_based: bool,
) -> Result<(), Problem> {
    spec.sandbox_class = form.class;
    spec.restart_policy = RestartPolicy::Never.to_string();
    spec.termination_grace_period_seconds = Some(GRACE_SECONDS);
    let network = v1::Network { mode: form.network, egress: form.egress, ..Default::default() };
    spec.network = Some(network).filter(|network| !network.mode.is_empty());
    spec.expiry = seconds("lifetime", &form.lifetime)?
        .map(|after_seconds| v1::Expiry { after_seconds, ..v1::Expiry::default() });
    spec.idle = seconds("idle", &form.idle)?
        .map(|after_seconds| v1::IdlePolicy { after_seconds, ..Default::default() });
    let Some(container) = spec.containers.first_mut() else { return Ok(()) };
    let words: Vec<String> = form.command.iter().map(|word| escape_literal(word)).collect();
    // The default command of most base images is a shell, which exits without input.
    let is_interactive = is_image_based && words.is_empty();
    (container.stdin, container.tty) = (is_interactive, is_interactive);
    if class == SandboxClass::Process {
        container.command = words;
    } else {
        container.args = words;
        "IfNotPresent".clone_into(&mut container.image_pull_policy);
    }
    container.env = variables(&environment(&form.env)?);
    let port = |port: u16| v1::ContainerPort { container_port: port.into(), ..Default::default() };
    container.ports = form.ports.into_iter().map(port).collect();
    let limits = v1::ResourceList {
        cpu: options::cores(&form.cpu),
        memory: memory(&form.memory)?,
        ..Default::default()
    };
    if limits != v1::ResourceList::default() {
        container.resources = Some(v1::Resources { limits: Some(limits), requests: None });
    }
    Ok(())
}

/// Parses a duration field, which may be empty.
pub(super) fn seconds(field: &str, text: &str) -> Result<Option<u32>, Problem> {
    let parsed = (!text.is_empty()).then(|| options::seconds(text)).transpose();
    parsed.map_err(|reason| {
        Problem::invalid(format!("{field}: {reason}"))
            .with_hint("write a time such as 90s, 30m, 2h or 7d")
    })
}

fn memory(text: &str) -> Result<String, Problem> {
    // A bare number means bytes, which the user of a form hardly intends.
    if text.parse::<f64>().is_ok() {
        return Err(Problem::invalid("memory: write a unit, as in 512Mi or 2Gi"));
    }
    Ok(options::bytes(text))
}

fn environment(text: &str) -> Result<BTreeMap<String, String>, Problem> {
    let parse = |entry: &str| match options::variable(entry) {
        Ok((name, Some(value))) => Ok((name.to_owned(), value.to_owned())),
        // `bossctl` would look the name up in its environment. A server's must stay private.
        Ok((_, None)) => Err(Problem::invalid("env: write NAME=VALUE on each line")),
        Err(reason) => Err(Problem::invalid(format!("env: {reason}"))),
    };
    text.lines().filter_map(options::env_file_entry).map(parse).collect()
}
