//! `bossctl create deployment` and similar commands: create single-container workloads and their
//! supporting objects without a manifest.

mod config_map;

use boss_client::WriteOptions;
use boss_proto::{
    intent::NetworkMode,
    kind::Kind,
    object::Resource,
    v1::{
        Container, ContainerPort, CronJob, CronJobSpec, Deployment, DeploymentSpec, Job, JobSpec,
        JobTemplateSpec, Network, Object, ObjectMeta, PodSpec, PodTemplateSpec, SandboxPool,
        SandboxPoolSpec,
    },
};
use bossctl_args::{CreateWorkload, DryRun, Program};
use bossctl_runtime::{Exit, Failure, Session, output, target, terminal};

use super::get;

pub(super) async fn run(args: &CreateWorkload, session: &Session) -> Result<Exit, Failure> {
    let (kind, new, program) = match args {
        CreateWorkload::Deployment { new, program, .. } => (Kind::Deployment, new, Some(program)),
        CreateWorkload::Job { new, program, .. } => (Kind::Job, new, Some(program)),
        CreateWorkload::CronJob { new, program, .. } => (Kind::CronJob, new, Some(program)),
        CreateWorkload::Pool { new, program, .. } => (Kind::SandboxPool, new, Some(program)),
        CreateWorkload::Namespace(new) => (Kind::Namespace, new, None),
        CreateWorkload::ServiceAccount(new) => (Kind::ServiceAccount, new, None),
        CreateWorkload::ConfigMap { new, .. } => (Kind::ConfigMap, new, None),
        CreateWorkload::Secret { .. } => {
            let reason =
                "secrets have their own command, because other users can read command lines";
            return Err(Failure::bad_input("cannot create a secret this way", reason).with_hint(
                "bossctl secret create NAME --from-file [KEY=]FILE, or --from-stdin KEY",
            ));
        }
    };
    let action = || format!("cannot create {:?}", new.name);
    kind.check_name(&new.name)
        .map_err(|problem| Failure::bad_input(action(), format!("the name {problem}")))?;
    let is_local = new.dry_run == DryRun::Client;
    let has_image = program.is_some_and(|program| program.image.is_some());
    let has_networks = has_image && (is_local || session.client.has_pod_networks().await);
    let mut object = match args {
        CreateWorkload::Job { from: Some(from), .. } => job_from_cron_job(from, session).await?,
        args => object(args, has_networks.then_some(NetworkMode::Nat))
            .map_err(|reason| Failure::bad_input(action(), reason))?,
    };
    if let Some(metadata) = object.metadata_mut() {
        metadata.name.clone_from(&new.name);
        // A printed manifest has no namespace, unless one was given.
        if kind.is_namespaced() && (!is_local || session.namespace_given) {
            metadata.namespace.clone_from(&session.namespace);
        }
    }
    if !is_local {
        let options =
            WriteOptions { dry_run: new.dry_run.is_enabled(), field_manager: "bossctl".to_owned() };
        let created = session.client.create_with(object, &options);
        let created = terminal::with_spinner("writing", Box::pin(created)).await;
        object = created.map_err(|error| Failure::from_client(action(), &error))?;
        get::ManagedFields::Hidden.filter(&mut object);
    }
    terminal::print(&match new.output {
        Some(format) => output::format_object(&object, format, session.now()),
        None => format!("{}/{} created{}\n", kind.plural(), new.name, new.dry_run.suffix()),
    });
    Ok(Exit::Ok)
}

/// Builds the object, without its name. Its pods use `network`, or else the default network of
/// their class.
fn object(args: &CreateWorkload, network: Option<NetworkMode>) -> Result<Object, String> {
    let job = |program: &Program| {
        let template = PodTemplateSpec { metadata: None, spec: Some(pod(program, None, network)?) };
        Ok::<_, String>(Some(JobSpec { template: Some(template), ..JobSpec::default() }))
    };
    Ok(match args {
        CreateWorkload::Deployment { new, program, replicas, port } => {
            let labels = [("app".to_owned(), new.name.clone())].into();
            let metadata = Some(ObjectMeta { labels, ..ObjectMeta::default() });
            let spec = Some(pod(program, *port, network)?);
            let template = Some(PodTemplateSpec { metadata: metadata.clone(), spec });
            let spec = DeploymentSpec { replicas: Some(*replicas), template, ..Default::default() };
            Deployment { metadata, spec: Some(spec), ..Deployment::default() }.into_object()
        }
        CreateWorkload::Job { program, .. } => {
            Job { spec: job(program)?, ..Job::default() }.into_object()
        }
        CreateWorkload::CronJob { program, schedule, .. } => {
            let job_template = Some(JobTemplateSpec { metadata: None, spec: job(program)? });
            let spec =
                CronJobSpec { schedule: schedule.clone(), job_template, ..Default::default() };
            CronJob { spec: Some(spec), ..CronJob::default() }.into_object()
        }
        CreateWorkload::Pool { program, settings, .. } => {
            // Reject a blank image, because pods without an image would run as host processes on
            // the nodes.
            if program.image.as_ref().is_some_and(|image| image.trim().is_empty()) {
                return Err("--image is blank: is a shell variable unset?".to_owned());
            }
            let mut pod = pod(program, None, network)?;
            pod.runtime_class_name = settings.provider.runtime.clone().unwrap_or_default();
            pod.isolation = settings.provider.isolation.clone().unwrap_or_default();
            if program.image.is_some() {
                // Use the same pull policy as `run`, so that refilling the pool does not wait for
                // an image registry.
                pod.containers[0].image_pull_policy = "IfNotPresent".to_owned();
            }
            // If the class is empty, the servers choose it.
            pod.sandbox_class = settings.class.clone().unwrap_or_default();
            let spec = SandboxPoolSpec {
                template: Some(PodTemplateSpec { metadata: None, spec: Some(pod) }),
                buffer: Some(settings.size),
                min: settings.min,
                max: settings.max.unwrap_or_default(),
                images: settings.keep_image.clone(),
            };
            SandboxPool { spec: Some(spec), ..SandboxPool::default() }.into_object()
        }
        CreateWorkload::Namespace(_) => Object::empty(Kind::Namespace),
        CreateWorkload::ServiceAccount(_) => Object::empty(Kind::ServiceAccount),
        CreateWorkload::Secret { .. } => Object::empty(Kind::Secret),
        CreateWorkload::ConfigMap { from_literal, from_file, .. } => {
            config_map::build(from_literal, from_file)?.into_object()
        }
    })
}

fn pod(
    program: &Program,
    port: Option<u16>,
    network: Option<NetworkMode>,
) -> Result<PodSpec, String> {
    if program.image.is_none() && program.command.is_empty() {
        return Err("nothing to run: specify --image, or a program after --".to_owned());
    }
    let port = port.map(|port| ContainerPort { container_port: port.into(), ..Default::default() });
    let container = Container {
        name: "main".to_owned(),
        image: program.image.clone().unwrap_or_default(),
        command: program.command.clone(),
        ports: port.into_iter().collect(),
        ..Container::default()
    };
    let class = if program.image.is_some() { "container" } else { "process" };
    Ok(PodSpec {
        sandbox_class: class.to_owned(),
        containers: vec![container],
        network: network.map(|mode| Network { mode: mode.to_string(), ..Network::default() }),
        ..PodSpec::default()
    })
}

/// Builds a Job from a CronJob's template. The Job has no owner, so that the CronJob neither counts
/// nor deletes it.
async fn job_from_cron_job(from: &str, session: &Session) -> Result<Object, Failure> {
    let key = target::key(session, Kind::CronJob, &target::named(Kind::CronJob, from)?);
    let cron = terminal::with_spinner("querying", target::fetch(&key, session)).await?;
    let template = CronJob::from_object(&cron)
        .and_then(|cron_job| cron_job.spec.as_ref()?.job_template.clone());
    let JobTemplateSpec { metadata, spec } = template.unwrap_or_default();
    let ObjectMeta { labels, annotations, .. } = metadata.unwrap_or_default();
    let metadata = Some(ObjectMeta { labels, annotations, ..ObjectMeta::default() });
    Ok(Job { metadata, spec, ..Job::default() }.into_object())
}

#[cfg(test)]
mod tests {
    use bossctl_args::{Cli, Command};
    use clap::Parser;

    use super::*;

    fn parse(line: &str) -> Option<Object> {
        let cli = Cli::try_parse_from(line.split_whitespace()).ok()?;
        let Command::Create(args) = cli.command else { return None };
        object(&args.workload?, None).ok()
    }

    #[test]
    fn workloads_are_created_with_kubectl_syntax() {
        let created = parse("bossctl create deployment web --image=nginx --replicas=3").unwrap();
        let spec = Deployment::from_object(&created).unwrap().spec.clone().unwrap();
        assert_eq!(spec.replicas, Some(3));
        assert_eq!(spec.template.unwrap().spec.unwrap().containers[0].image, "nginx");
        let created = parse("bossctl create job one -- /bin/sleep 1").unwrap();
        let spec = Job::from_object(&created).unwrap().spec.clone().unwrap().template.unwrap();
        assert_eq!(spec.spec.unwrap().containers[0].command, ["/bin/sleep", "1"]);
        assert!(
            parse("bossctl create deployment web").is_none(),
            "an image or a command is required"
        );
        assert!(Cli::try_parse_from(["bossctl", "create", "-f", "x.yaml"]).is_ok());
        assert!(Cli::try_parse_from(["bossctl", "create"]).is_err());
    }

    #[test]
    fn a_pool_with_a_blank_image_is_refused() {
        assert!(parse("bossctl create pool warm --image=debian -- sleep 1").is_some());
        assert!(parse("bossctl create pool warm --image= -- sleep 1").is_none());
    }
}
