//! `bossctl autoscale`: creates a horizontal pod autoscaler for a workload.

use boss_client::WriteOptions;
use boss_proto::{
    autoscaling,
    key::Key,
    object::Resource,
    v1::{
        HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec, MetricSpec, MetricTarget, ObjectMeta,
        ScaleTarget,
    },
};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, target, terminal};

use super::rollout;

pub(super) async fn run(args: &args::Autoscale, session: &Session) -> Result<Exit, Failure> {
    let key = rollout::key_of(&args.workload.references, session)?;
    let action = || format!("cannot autoscale {key}");
    if !key.kind.has_scale() {
        let failure = Failure::bad_input(action(), format!("a {} has no replicas", key.kind));
        return Err(failure.with_hint("specify a deployment, replica set or stateful set"));
    }
    terminal::with_spinner("querying", target::fetch(&key, session)).await?;
    let name = args.name.as_ref().unwrap_or(&key.name);
    let options =
        WriteOptions { dry_run: args.dry_run.is_enabled(), field_manager: "bossctl".to_owned() };
    let created = session.client.create_with(autoscaler(args, &key, name).into_object(), &options);
    terminal::with_spinner("writing", created)
        .await
        .map_err(|error| Failure::from_client(action(), &error))?;
    let suffix = args.dry_run.suffix();
    terminal::print(&format!("horizontalpodautoscalers/{name} autoscaled{suffix}\n"));
    Ok(Exit::Ok)
}

fn autoscaler(args: &args::Autoscale, key: &Key, name: &str) -> HorizontalPodAutoscaler {
    let cpu = args.cpu.clone().or(args.cpu_percent.map(|percent| format!("{percent}%")));
    let targets = [("cpu", cpu), ("memory", args.memory.clone())].into_iter();
    let spec = HorizontalPodAutoscalerSpec {
        scale_target_ref: Some(ScaleTarget {
            api_version: "apps/v1".to_owned(),
            kind: key.kind.to_string(),
            name: key.name.clone(),
        }),
        min_replicas: args.min,
        max_replicas: args.max,
        metrics: targets.filter_map(|(resource, text)| Some(metric(resource, text?))).collect(),
        ..HorizontalPodAutoscalerSpec::default()
    };
    let name = name.to_owned();
    let namespace = key.namespace.clone();
    let metadata = Some(ObjectMeta { name, namespace, ..ObjectMeta::default() });
    HorizontalPodAutoscaler { metadata, spec: Some(spec), ..HorizontalPodAutoscaler::default() }
}

/// Builds a metric target. As in kubectl, a number without a unit means millicores or MiB. The
/// server rejects invalid quantities.
fn metric(resource: &str, text: String) -> MetricSpec {
    let percent = text.strip_suffix('%').and_then(|percent| percent.parse().ok());
    let mut metric = autoscaling::utilization(resource, percent.unwrap_or_default());
    if let (None, Some(source)) = (percent, &mut metric.resource) {
        let unit = if resource == "cpu" { "m" } else { "Mi" };
        let average_value = if text.parse::<f64>().is_ok() { text + unit } else { text };
        let r#type = "AverageValue".to_owned();
        source.target = Some(MetricTarget { r#type, average_value, ..MetricTarget::default() });
    }
    metric
}
