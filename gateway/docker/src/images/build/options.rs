//! Translates the parameters of `/build`.

use std::collections::BTreeMap;

use boss_client::build::BuildRequest;
use boss_proto::v1;
use serde_json::json;

use crate::{
    engine::Engine,
    error::{Error, Result},
    images::{catalog, names, store},
    request::{self, Params},
};

const UNSUPPORTED: [&str; 10] = [
    "cgroupparent",
    "cpusetcpus",
    "cpusetmems",
    "cpushares",
    "isolation",
    "memswap",
    "outputs",
    "securityopt",
    "squash",
    "ulimits",
];
/// What clients send for options that are not set.
const UNSET: [&str; 7] = ["0", "-1", "false", "False", "null", "[]", "default"];
const CPU_PERIOD_DEFAULT: u64 = 100_000;

/// Returns the request without its Dockerfile and context.
pub(in crate::images) fn request(engine: &Engine, params: &Params) -> Result<Box<BuildRequest>> {
    if params.get("version") == Some("2") {
        return Err(Error::unsupported("BuildKit without buildx", "set DOCKER_BUILDKIT=0"));
    }
    refuse(params, &["remote"], "download the context, and build from its directory")?;
    refuse(params, &UNSUPPORTED, "leave it out")?;
    let mut request = store::request(engine, params.get("platform"))?;
    let spec = &mut request.spec;
    for tag in params.all("t") {
        spec.tags.push(names::familiar(&names::parse(tag)?));
    }
    spec.ttl_seconds_after_finished = spec.tags.is_empty().then_some(store::UNTAGGED_TTL_SECONDS);
    spec.tag_labels = catalog::tag_labels();
    spec.build_args = string_map(params, "buildargs")?;
    spec.image_labels = string_map(params, "labels")?;
    params.get("target").unwrap_or_default().clone_into(&mut spec.target);
    spec.no_cache = params.flag("nocache");
    spec.pull = params.flag("pull");
    let pod = spec.template.get_or_insert_default().spec.get_or_insert_default();
    set_network(params, pod)?;
    set_resources(params, pod)?;
    Ok(request)
}

/// Refuses the first of these options that is set.
pub(super) fn refuse(params: &Params, options: &[&str], next_step: &str) -> Result<()> {
    let set =
        options.iter().find(|name| params.get(name).is_some_and(|value| !UNSET.contains(&value)));
    set.map_or(Ok(()), |name| Err(Error::unsupported(name, next_step)))
}

/// Parses a JSON object of strings, and leaves out the keys without a value.
fn string_map(params: &Params, name: &str) -> Result<BTreeMap<String, String>> {
    let sent: Option<BTreeMap<String, Option<String>>> =
        serde_json::from_str(params.get(name).unwrap_or("null"))
            .map_err(|_| Error::invalid(format!("{name}: must be a JSON object of strings")))?;
    Ok(sent.into_iter().flatten().filter_map(|(key, value)| Some((key, value?))).collect())
}

fn set_network(params: &Params, pod: &mut v1::PodSpec) -> Result<()> {
    match params.get("networkmode") {
        None | Some("default" | "bridge") => {}
        Some(mode @ ("none" | "host")) => {
            mode.clone_into(&mut pod.network.get_or_insert_default().mode)
        }
        Some(other) => {
            return Err(Error::unsupported(
                format!("networkmode {other:?}"),
                "use default, none or host",
            ));
        }
    }
    for entry in params.all("extrahosts") {
        let (host, address) = entry
            .split_once([':', '='])
            .ok_or_else(|| Error::invalid(format!("extrahosts: {entry:?} is not HOST:IP")))?;
        let ip = address.trim_matches(['[', ']']).to_owned();
        pod.host_aliases.push(v1::HostAlias { ip, hostnames: vec![host.to_owned()] });
    }
    Ok(())
}

fn set_resources(params: &Params, pod: &mut v1::PodSpec) -> Result<()> {
    let positive = |name: &str| -> Result<Option<u64>> {
        Ok(params.number::<i64>(name)?.filter(|value| *value > 0).map(i64::unsigned_abs))
    };
    let step = &mut pod.containers[0];
    let period = positive("cpuperiod")?.unwrap_or(CPU_PERIOD_DEFAULT);
    let millicores =
        positive("cpuquota")?.map(|quota| quota.saturating_mul(1_000).div_ceil(period));
    let limits = v1::ResourceList {
        cpu: millicores.map(|count| format!("{count}m")).unwrap_or_default(),
        memory: positive("memory")?.map(|bytes| bytes.to_string()).unwrap_or_default(),
        ..Default::default()
    };
    if limits != v1::ResourceList::default() {
        step.resources.get_or_insert_default().limits = Some(limits);
    }
    if let Some(bytes) = positive("shmsize")? {
        let volume = json!({ "medium": "Memory", "sizeLimit": bytes.to_string() });
        pod.volumes.push(request::parse(&json!({ "name": "shm", "emptyDir": volume }))?);
        step.volume_mounts
            .push(request::parse(&json!({ "name": "shm", "mountPath": "/dev/shm" }))?);
    }
    Ok(())
}
