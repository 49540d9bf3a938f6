//! `bossctl expose`: creates a Service for the pods of a workload, for one pod, or from another
//! Service.

use std::collections::BTreeMap;

use boss_client::WriteOptions;
use boss_proto::{
    key::Key,
    object::Resource,
    v1::{
        LabelSelector, Object, ObjectMeta, PodSpec, PodTemplateSpec, Service, ServicePort,
        ServiceSpec, object::Body,
    },
};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, target, terminal};

use super::rollout;

pub(super) async fn run(args: &args::Expose, session: &Session) -> Result<Exit, Failure> {
    let key = rollout::key_of(&args.workload.references, session)?;
    let action = || format!("cannot expose {key}");
    let exposed = terminal::with_spinner("querying", target::fetch(&key, session)).await?;
    let service = service(args, &key, &exposed)
        .map_err(|(reason, hint)| Failure::bad_input(action(), reason).with_hint(hint))?;
    let name = service.metadata.as_ref().map(|metadata| metadata.name.clone()).unwrap_or_default();
    let options =
        WriteOptions { dry_run: args.dry_run.is_enabled(), field_manager: "bossctl".to_owned() };
    let created = session.client.create_with(service.into_object(), &options);
    terminal::with_spinner("writing", created)
        .await
        .map_err(|error| Failure::from_client(action(), &error))?;
    terminal::print(&format!("services/{name} exposed{}\n", args.dry_run.suffix()));
    Ok(Exit::Ok)
}

/// An error message and a suggested fix.
type Problem = (String, &'static str);

fn service(args: &args::Expose, key: &Key, exposed: &Object) -> Result<Service, Problem> {
    let backends = Backends::from_object(exposed).ok_or_else(|| {
        let reason = format!("a {} has no pods", key.kind);
        (reason, "specify a deployment, replica set, stateful set, daemon set, job, pod or service")
    })?;
    if backends.labels.is_empty() {
        let hint = "label them: bossctl label pod NAME app=NAME";
        return Err(("its pods have no labels for a service to select".to_owned(), hint));
    }
    let numbers = if args.port.is_empty() { backends.ports } else { args.port.clone() };
    if numbers.is_empty() {
        let hint = "specify one: --port 80";
        return Err(("its containers declare no port".to_owned(), hint));
    }
    let is_single = numbers.len() == 1;
    let port = |port: &u32| ServicePort {
        name: if is_single { String::new() } else { format!("port-{port}") },
        port: *port,
        protocol: args.protocol.to_uppercase(),
        target_port: args.target_port.clone(),
        ..ServicePort::default()
    };
    let spec = ServiceSpec {
        selector: backends.labels,
        ports: numbers.iter().map(port).collect(),
        r#type: args.r#type.clone(),
        cluster_ip: args.cluster_ip.clone(),
        session_affinity: args.session_affinity.clone(),
        ..ServiceSpec::default()
    };
    let metadata = ObjectMeta {
        name: args.name.clone().unwrap_or_else(|| key.name.clone()),
        namespace: key.namespace.clone(),
        labels: exposed.metadata().map(|metadata| metadata.labels.clone()).unwrap_or_default(),
        ..ObjectMeta::default()
    };
    Ok(Service { metadata: Some(metadata), spec: Some(spec), ..Service::default() })
}

/// The labels that select an object's pods, and the ports that their containers declare.
struct Backends {
    labels: BTreeMap<String, String>,
    ports: Vec<u32>,
}

impl Backends {
    fn from_object(object: &Object) -> Option<Self> {
        match object.body.as_ref()? {
            Body::Pod(pod) => {
                let labels = pod
                    .metadata
                    .as_ref()
                    .map(|metadata| metadata.labels.clone())
                    .unwrap_or_default();
                Some(Self { labels, ports: ports(pod.spec.as_ref()) })
            }
            Body::Service(service) => {
                let spec = service.spec.clone().unwrap_or_default();
                let ports = spec.ports.iter().map(|port| port.port).collect();
                Some(Self { labels: spec.selector, ports })
            }
            Body::CronJob(_) | Body::ControllerRevision(_) => None,
            _ => Some(Self::from_workload(object.selector(), Some(object.template()?))),
        }
    }

    /// A Service selects by label equality only, so the template's labels are used if the
    /// workload's selector has expressions.
    fn from_workload(selector: Option<&LabelSelector>, template: Option<&PodTemplateSpec>) -> Self {
        let template_labels = template
            .and_then(|template| template.metadata.as_ref())
            .map(|metadata| metadata.labels.clone());
        let exact = selector.filter(|selector| selector.match_expressions.is_empty());
        let labels =
            exact.map(|selector| selector.match_labels.clone()).filter(|labels| !labels.is_empty());
        Self {
            labels: labels.or(template_labels).unwrap_or_default(),
            ports: ports(template.and_then(|template| template.spec.as_ref())),
        }
    }
}

fn ports(spec: Option<&PodSpec>) -> Vec<u32> {
    let containers = spec.into_iter().flat_map(|spec| &spec.containers);
    let mut ports: Vec<u32> =
        containers.flat_map(|container| &container.ports).map(|port| port.container_port).collect();
    ports.dedup();
    ports
}

#[cfg(test)]
mod tests {
    use boss_proto::{kind::Kind, manifest};
    use bossctl_args::{Cli, Command};
    use clap::Parser;

    use super::*;

    const WEB: &str = "apiVersion: boss.dev/v1\nkind: Deployment\nmetadata: {name: web}
spec:
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{ports: [{containerPort: 8080}, {containerPort: 9090}]}]}";

    fn expose(options: &str, manifest: &str) -> Result<ServiceSpec, Problem> {
        let line = format!("bossctl expose deployment web {options}");
        let cli = Cli::try_parse_from(line.split_whitespace()).unwrap();
        let Command::Expose(args) = cli.command else { panic!("expected the expose command") };
        let object = manifest::from_yaml(manifest).unwrap().remove(0);
        let key = Key::new(Kind::Deployment, "default", "web");
        service(&args, &key, &object).map(|service| service.spec.unwrap())
    }

    #[test]
    fn a_service_is_created_with_kubectl_syntax() {
        let spec = expose("--port 80 --target-port 8080 --type NodePort", WEB).unwrap();
        assert_eq!(spec.selector["app"], "web");
        assert_eq!((&*spec.r#type, &*spec.ports[0].protocol), ("NodePort", "TCP"));
        assert_eq!((spec.ports[0].port, &*spec.ports[0].target_port), (80, "8080"));
        let spec = expose("", WEB).unwrap();
        let ports: Vec<_> = spec.ports.iter().map(|port| (&*port.name, port.port)).collect();
        assert_eq!(
            ports,
            [("port-8080", 8080), ("port-9090", 9090)],
            "the default ports are the containers' ports"
        );
    }

    #[test]
    fn an_object_without_pods_or_ports_is_not_exposed() {
        let node = "apiVersion: boss.dev/v1\nkind: Node\nmetadata: {name: web}";
        assert!(expose("--port 80", node).unwrap_err().0.contains("has no pods"));
        let without_ports = WEB
            .replace("ports", "x")
            .replace("{x: [{containerPort: 8080}, {containerPort: 9090}]}", "{}");
        assert_eq!(expose("", &without_ports).unwrap_err().1, "specify one: --port 80");
        let without_labels = WEB.replace("{app: web}", "{}");
        assert!(expose("--port 80", &without_labels).unwrap_err().0.contains("no labels"));
    }
}
