//! `bossctl snapshot` and `bossctl fork`, and the option `--from` of `run`.

use std::time::Duration;

use boss_client::{
    Sandbox,
    sandbox::{Error, Progress, SnapshotOptions},
};
use boss_proto::{
    image::Reference,
    intent::SandboxClass,
    key::Key,
    kind::Kind,
    object::Resource,
    snapshots::{self, Phase},
    v1,
};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, output, target, terminal};
use futures_util::{StreamExt, stream};

use super::{image, stop};

/// The time that a pod has to start. The snapshot may have to be copied to another node.
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// The number of forks that are awaited concurrently. Each needs a watch.
const CONCURRENT_WATCHES_MAX: usize = 16;

pub(super) async fn run(args: args::PodSnapshot, session: &Session) -> Result<Exit, Failure> {
    match args {
        args::PodSnapshot::Create(args) => create(&args, session).await,
        args::PodSnapshot::Restore { pod, name, container } => {
            let sandbox = find(&pod, session).await?.container(container);
            restore(&sandbox, &name).await
        }
        args::PodSnapshot::Push { name, reference } => push(name, &reference, session).await,
    }
}

async fn create(args: &args::CreateSnapshot, session: &Session) -> Result<Exit, Failure> {
    let sandbox = find(&args.pod, session).await?.container(&*args.container);
    let sandbox = sandbox.on_progress(|progress| {
        if let Progress::Waiting(reason) = progress {
            terminal::note(&format!("waiting: {}", output::clean(reason)));
        }
    });
    let key = Key::new(Kind::PodSnapshot, &*sandbox.key().namespace, &*args.name);
    let options = SnapshotOptions {
        replicas: args.replicas,
        location: args.bucket.then_some(boss_proto::storage_snapshots::Location::Bucket),
        ttl: args.expires,
        no_wait: args.no_wait,
        memory: args.memory,
        ..SnapshotOptions::default()
    };
    let creating = Box::pin(sandbox.snapshot(&args.name, options));
    let result = terminal::with_spinner(&format!("waiting for {key}"), creating).await;
    let snapshot = result.map_err(|error| {
        Failure::from_sandbox(format!("cannot take a snapshot of {}", sandbox.key()), &error)
    })?;
    let copies = snapshot
        .status
        .as_ref()
        .map_or(0, |status| status.nodes.len() + usize::from(status.in_bucket));
    if Phase::of(&snapshot) == Phase::Ready && copies == 1 && args.replicas != Some(1) {
        terminal::note(
            "warning: no other node can store a copy: the snapshot is lost with its node",
        );
    }
    terminal::print(&format!("{}/{} created\n", key.kind.plural(), key.name));
    Ok(Exit::Ok)
}

async fn restore(sandbox: &Sandbox, name: &str) -> Result<Exit, Failure> {
    let key = sandbox.key();
    let restoring = async { wait_started(&sandbox.restore(name).await?).await };
    let restored = terminal::with_spinner(&format!("waiting for {key}"), Box::pin(restoring)).await;
    restored.map_err(|error| Failure::from_sandbox(format!("cannot restore {key}"), &error))?;
    terminal::print(&format!("pods/{} restored\n", key.name));
    Ok(Exit::Ok)
}

pub(super) async fn push(
    name: String,
    reference: &str,
    session: &Session,
) -> Result<Exit, Failure> {
    let action = format!("cannot push snapshot {name}");
    let destination: Reference =
        reference.parse().map_err(|problem| Failure::bad_input(&*action, problem))?;
    let mut logins = vec![image::registry_credentials(&destination).await];
    if let Some(base) = private_base(&fetch(&name, session).await?) {
        logins.push(image::registry_credentials(&base).await);
    }
    let request = v1::PushSnapshotRequest {
        namespace: session.namespace.clone(),
        name,
        image: destination.to_string(),
        docker_config: merge_docker_configs(&logins).into(),
    };
    let pushed =
        terminal::with_spinner("pushing", Box::pin(session.client.push_snapshot(request))).await;
    let digest = pushed.map_err(|error| Failure::from_sandbox(action, &Error::Api(error)))?;
    terminal::print(&format!("{destination}@{digest}\n"));
    Ok(Exit::Ok)
}

/// Merges the credentials of several Docker config.json files into one. Returns nothing if there
/// are none.
pub(super) fn merge_docker_configs(configs: &[Vec<u8>]) -> Vec<u8> {
    let mut auths = serde_json::Map::new();
    for config in configs.iter().rev() {
        let config: serde_json::Value = serde_json::from_slice(config).unwrap_or_default();
        auths.extend(config["auths"].as_object().cloned().unwrap_or_default());
    }
    if auths.is_empty() {
        return Vec::new();
    }
    serde_json::json!({ "auths": auths }).to_string().into_bytes()
}

pub(super) async fn fork(args: &args::Fork, session: &Session) -> Result<Exit, Failure> {
    let source = find(&args.pod, session).await?;
    let action = format!("cannot fork {}", source.key());
    let options = boss_client::sandbox::ForkOptions { memory: args.memory, ..Default::default() };
    let forks =
        terminal::with_spinner("forking", Box::pin(source.fork_with(args.count, &options))).await;
    let forks = forks.map_err(|error| Failure::from_sandbox(action, &error))?;
    // Print the names first, because the forks exist even if the wait fails or is interrupted.
    forks.iter().for_each(|fork| terminal::print(&format!("{}\n", fork.key().name)));
    let mut starts = Vec::new();
    for fork in forks.iter().filter(|_| !args.no_wait) {
        starts.push(Box::pin(async move { (fork.key(), wait_started(fork).await) }));
    }
    let starts = stream::iter(starts).buffered(CONCURRENT_WATCHES_MAX).collect::<Vec<_>>();
    let starts = terminal::with_spinner("waiting for the forks", starts).await;
    for (key, start) in starts {
        start.map_err(|error| {
            Failure::from_sandbox(format!("{key} has not started"), &error)
                .with_hint(format!("bossctl describe pod {}", key.name))
        })?;
    }
    Ok(Exit::Ok)
}

/// Rewrites `run --from NAME` to run the snapshot's image, with the class and the limits of its
/// source unless others are given.
pub(super) async fn fill_run(args: &mut args::Run, session: &Session) -> Result<(), Failure> {
    let Some(name) = &args.from else { return Ok(()) };
    let snapshot = fetch(name, session).await?;
    if let Some(obstacle) = snapshots::obstacle(&snapshot) {
        return Err(Failure::bad_input("cannot use --from", obstacle));
    }
    args.image_and_command.insert(0, snapshots::image(name));
    let status = snapshot.status.unwrap_or_default();
    // A snapshot without memory runs in any class.
    let has_memory = status.content.is_some_and(|content| !content.files.is_empty());
    if has_memory && args.class == SandboxClass::Container.as_str() {
        args.class = status.class;
    }
    let limits = status.resources.and_then(|resources| resources.limits).unwrap_or_default();
    for (option, inherited) in
        [(&mut args.cpus, limits.cpu), (&mut args.memory, as_bytes(&limits.memory))]
    {
        if option.is_none() && !inherited.is_empty() {
            *option = Some(inherited);
        }
    }
    Ok(())
}

/// Returns the image whose credentials a pod needs to run `image`: for a snapshot, its base image
/// if that is private.
pub(super) async fn image_to_pull(image: &str, session: &Session) -> Option<Reference> {
    match snapshots::name_of(image) {
        Some(name) => private_base(&fetch(name, session).await.ok()?),
        None => image.parse().ok(),
    }
}

/// Converts a quantity to a byte count, because `--memory` follows Docker and would read `64M` as
/// 64 MiB.
fn as_bytes(quantity: &str) -> String {
    quantity
        .parse::<boss_proto::quantity::Bytes>()
        .map(|bytes| bytes.0.to_string())
        .unwrap_or_default()
}

fn private_base(snapshot: &v1::PodSnapshot) -> Option<Reference> {
    let base = &snapshot.status.as_ref()?.content.as_ref()?.private_base;
    base.parse().ok().filter(|_| !base.is_empty())
}

async fn fetch(name: &str, session: &Session) -> Result<v1::PodSnapshot, Failure> {
    let key = Key::new(Kind::PodSnapshot, &*session.namespace, name);
    let object = session.client.get(&key).await.map_err(|error| {
        Failure::from_sandbox(format!("cannot get {key}"), &Error::Api(error))
            .with_hint("bossctl get snapshots")
    })?;
    Ok(v1::PodSnapshot::try_from_object(object).unwrap_or_default())
}

async fn wait_started(sandbox: &Sandbox) -> Result<(), Error> {
    let timed_out = || Error::TimedOut("the pod exists, but is not running yet".to_owned());
    let started = tokio::time::timeout(START_TIMEOUT, Box::pin(sandbox.wait_started())).await;
    started.map_err(|_elapsed| timed_out())?.map(drop)
}

async fn find(pod: &str, session: &Session) -> Result<Sandbox, Failure> {
    Ok(session.sandbox_of(&target::fetch_pod(&stop::key(pod, session)?, session).await?))
}
