//! `bossctl run`: runs a program in a new pod, in the style of `docker run`.

mod edit;
mod lease;
mod login;
mod manifest;
mod module;
mod new_pod;
mod pool;
mod ports;
mod settings;
mod volumes;

use boss_base::clock::{Clock, SystemClock};
use boss_client::{Error, Sandbox, WriteOptions, sandbox};
use boss_proto::{object::Resource, v1};
use bossctl_args as args;
use bossctl_runtime::{
    Exit, FIELD_MANAGER, Failure, NOT_RUN, Session,
    output::{self, Format},
    terminal,
};

pub(super) use self::manifest::bytes as byte_quantity;
use super::{
    keyboard,
    signals::{self, Signals},
    variables,
};
use lease::Lease;
use login::PullSecret;
use manifest::RunContext;
use new_pod::NewPod;

/// The limit on attempts. Only the node knows which ports are free, so it may reject a port that
/// bossctl chose.
const ATTEMPTS_MAX: usize = 5;

pub(super) async fn run(mut args: args::Run, session: &Session) -> Result<Exit, Failure> {
    let fill = async {
        super::pod_snapshot::fill_run(&mut args, session).await?;
        module::upload(&mut args, session).await
    };
    let filled = fill.await;
    let result = match filled {
        Ok(()) => Box::pin(create_with_lease(&args, session)).await,
        Err(failure) => Err(failure),
    };
    // Failures of bossctl itself exit with `NOT_RUN`, because all other exit codes are reserved for
    // the program.
    result.map_err(|failure| match failure.exit {
        Exit::Program(_) => failure,
        _ => Failure { exit: Exit::Program(NOT_RUN), ..failure },
    })
}

async fn create_with_lease(args: &args::Run, session: &Session) -> Result<Exit, Failure> {
    let Some(seconds) = args.lifetime.lease else {
        return Box::pin(create_and_follow(args, None, session)).await;
    };
    let lease = Lease::acquire(seconds, SystemClock.random_u64(), session).await?;
    let result = Box::pin(create_and_follow(args, Some(&lease), session)).await;
    lease.release().await;
    result
}

async fn create_and_follow(
    args: &args::Run,
    lease: Option<&Lease>,
    session: &Session,
) -> Result<Exit, Failure> {
    if let Some(pool) = &args.from_pool.pool {
        return Box::pin(pool::run(pool, args, lease.map(Lease::owner), session)).await;
    }
    if args.interactive
        && args.tty
        && !args.detach
        && !args.dry_run.is_enabled()
        && !keyboard::is_terminal()
    {
        let reason = "standard input is not a terminal";
        return Err(Failure::bad_input("cannot use --tty", reason).with_hint("omit --tty"));
    }
    let mut environment = gather_environment(args, session).await?;
    let mut pod = manifest::pod(args, &environment)?;
    if args.edit {
        pod = edit::edit(pod)?;
    }
    if args.restart.contains(':') {
        terminal::note(
            "warning: --restart ignores the retry count: it retries until the program succeeds",
        );
    }
    create_volumes(&pod, args, session).await?;
    if args.dry_run.is_enabled() || args.output.is_some() {
        return create_and_print(pod, args, session).await;
    }
    let mut signals = Signals::listen(signals::FORWARDED);
    let mut attempt = 1;
    loop {
        pod.metadata.get_or_insert_default().owner_references.extend(lease.map(Lease::owner));
        let queue_lease = lease::for_queue(&mut pod, session).await?;
        let new = Box::pin(create_with_pull_secret(pod.clone(), args, session)).await?;
        let started = tokio::select! {
            started = new.wait_until_started() => started,
            // Delete the pod, or its program would start later with no client waiting for it.
            number = signals.termination() => {
                new.remove().await;
                return Ok(signals::exit_status(number));
            }
        };
        lease::release_queue(queue_lease).await;
        match started {
            Ok(()) => return new.follow(&mut signals).await,
            Err(failure)
                if attempt < ATTEMPTS_MAX
                    && !args.edit
                    && ports::is_chosen_port_taken(args, &pod, &failure.reason) => {}
            Err(failure) => return Err(failure),
        }
        attempt += 1;
        environment.random = SystemClock.random_u64();
        pod = manifest::pod(args, &environment)?;
    }
}

async fn create_volumes(pod: &v1::Pod, args: &args::Run, session: &Session) -> Result<(), Failure> {
    if args.dry_run.is_enabled() {
        return Ok(());
    }
    let missing = volumes::missing(pod, session).await?;
    if !missing.is_empty() {
        // Validate with a dry run first, so that a rejected pod leaves no volume behind. The real
        // write prints the warnings.
        create(pod, true, &session.without_warnings()).await?;
    }
    for name in &missing {
        volumes::create(name, session).await?;
    }
    Ok(())
}

async fn create_and_print(
    mut pod: v1::Pod,
    args: &args::Run,
    session: &Session,
) -> Result<Exit, Failure> {
    let created = create(&pod, args.dry_run.is_enabled(), session).await?;
    // A dry run prints the manifest without the fields that the servers would add, so that it can
    // be reused.
    if session.namespace_given {
        pod.metadata.get_or_insert_default().namespace.clone_from(&session.namespace);
    }
    if let Some(pod) = v1::Pod::from_object(&created).filter(|_| !args.dry_run.is_enabled()) {
        ports::announcements(args, pod).iter().for_each(|line| terminal::note(line));
    }
    let printed = if args.dry_run.is_enabled() { pod.into_object() } else { created };
    terminal::print(&output::format_object(
        &printed,
        args.output.unwrap_or(Format::Name),
        session.now(),
    ));
    Ok(Exit::Ok)
}

async fn create_with_pull_secret<'a>(
    mut pod: v1::Pod,
    args: &'a args::Run,
    session: &Session,
) -> Result<NewPod<'a>, Failure> {
    let pull_secret = PullSecret::create(&mut pod, session).await?;
    let created = Sandbox::create_as(&session.client, with_namespace(&pod, session), FIELD_MANAGER);
    let mut created = terminal::with_spinner("writing", created).await;
    // The default of --hibernate-after must not make --idle fail while the servers are being upgraded.
    let is_too_new = created.as_ref().is_err_and(|error| {
        error.api().is_some_and(|error| error.detail().reason == "UPGRADE_PENDING")
    });
    if let Some(idle) = pod.spec.as_mut().and_then(|spec| spec.idle.as_mut())
        && is_too_new
        && args.lifetime.hibernate_after.is_none()
    {
        idle.hibernate_after_seconds = 0;
        created =
            Sandbox::create_as(&session.client, with_namespace(&pod, session), FIELD_MANAGER).await;
    }
    match (pull_secret, created.as_ref().ok().and_then(Sandbox::origin)) {
        (Some(pull_secret), Some(created)) => {
            pull_secret.set_owner(&created.clone().into_object(), session).await
        }
        (Some(pull_secret), None) => pull_secret.delete(session).await,
        (None, _) => {}
    }
    Ok(NewPod::new(args, created.map_err(|error| create_failure(&pod, &error))?))
}

/// Creates a pod that bossctl does not follow.
async fn create(pod: &v1::Pod, dry_run: bool, session: &Session) -> Result<v1::Object, Failure> {
    let options = WriteOptions { dry_run, field_manager: FIELD_MANAGER.to_owned() };
    let created = session.client.create_with(with_namespace(pod, session).into_object(), &options);
    terminal::with_spinner("writing", created)
        .await
        .map_err(|error| create_failure(pod, &error.into()))
}

fn with_namespace(pod: &v1::Pod, session: &Session) -> v1::Pod {
    let mut namespaced = pod.clone();
    namespaced.metadata.get_or_insert_default().namespace.clone_from(&session.namespace);
    namespaced
}

fn create_failure(pod: &v1::Pod, error: &sandbox::Error) -> Failure {
    let name = pod.metadata.as_ref().map_or("", |metadata| &metadata.name);
    let mut failure = Failure::from_sandbox(format!("cannot run pods/{name}"), error);
    if matches!(error.api(), Some(Error::AlreadyExists(_))) {
        failure.hint = Some(format!("choose another --name, or: bossctl rm {name}"));
    }
    failure
}

/// Collects the inputs of the manifest that do not come from the arguments.
async fn gather_environment(
    args: &args::Run,
    session: &Session,
) -> Result<RunContext<'static>, Failure> {
    let env_lines = variables::read_files(&args.env_file)?;
    let random = SystemClock.random_u64();
    let has_networks = args.network.is_none() && session.client.has_pod_networks().await;
    Ok(RunContext { variable: &variables::from_process, env_lines, random, has_networks })
}
