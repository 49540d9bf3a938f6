//! `bossctl run --pool`: claims running sandboxes in place of creating a pod.

use boss_client::{
    Sandbox,
    sandbox::{ClaimOptions, Claimed, Error},
};
use boss_proto::v1::{OwnerReference, PodSpec};
use bossctl_args::{self as args, Cli, Command};
use bossctl_runtime::{Exit, Failure, Session, output, terminal};

use super::manifest::{self, RunContext};
use crate::commands::{exec, signals, variables};

pub(super) async fn run(
    pool: &str,
    args: &args::Run,
    owner: Option<OwnerReference>,
    session: &Session,
) -> Result<Exit, Failure> {
    let action = format!("cannot claim from sandboxpools/{}", output::clean(pool));
    check_usage(args).map_err(|reason| Failure::bad_input(&*action, reason))?;
    let options = ClaimOptions { owners: owner.into_iter().collect(), ..options(args, &action)? };
    let namespace = &*session.namespace;
    let count = args.from_pool.count.unwrap_or(1);
    let claims = Sandbox::claim_many(&session.client, namespace, pool, count, &options);
    let claims = terminal::with_spinner("claiming", Box::pin(claims)).await.map_err(|error| {
        let mut failure = Failure::from_sandbox(&*action, &error);
        if matches!(error.api(), Some(boss_client::Error::NotFound(_))) {
            let hint = "a pool serves only its own namespace: find it with bossctl get pools -A, and select its namespace with -n";
            failure.hint = Some(hint.to_owned());
        }
        failure
    })?;
    let cold = claims.claimed.iter().filter(|claimed| !claimed.is_warm).count();
    match cold {
        0 => {}
        1 => terminal::note(&format!("sandboxpools/{pool} is empty: starting a new sandbox")),
        _ => {
            terminal::note(&format!("sandboxpools/{pool} is empty: starting {cold} new sandboxes"))
        }
    }
    let mut failure = claims.shortfall.map(|reason| {
        let action = format!("claimed only {} of {count}", claims.claimed.len());
        Failure::new(Exit::Conflict, action, output::clean(&reason))
    });
    for claimed in &claims.claimed {
        match wait_until_started(claimed).await {
            Err(error) => failure = failure.or(Some(error)),
            Ok(()) if args.detach => terminal::print(&format!("{}\n", claimed.sandbox.key().name)),
            Ok(()) => return run_command(&claimed.sandbox, args, session).await,
        }
    }
    failure.map_or(Ok(Exit::Ok), Err)
}

fn check_usage(args: &args::Run) -> Result<(), &'static str> {
    match (args.detach, args.image_and_command.is_empty()) {
        (true, false) => {
            Err("the pool defines the image and command: do not specify them with --detach")
        }
        (true, true) if args.rm || args.interactive || args.tty => {
            Err("--rm, --interactive and --tty are for a COMMAND, without --detach")
        }
        (false, true) => Err("specify a COMMAND to run in the sandbox, or use --detach"),
        _ => Ok(()),
    }
}

/// Builds the claim options. The command line is parsed as for a new pod, and any option that
/// cannot apply to a running pod is rejected.
fn options(args: &args::Run, action: &str) -> Result<ClaimOptions, Failure> {
    let env_lines = variables::read_files(&args.env_file)?;
    let env = variables::merge(&env_lines, &args.env, &variables::from_process)?;
    let context = RunContext {
        variable: &variables::from_process,
        env_lines: Vec::new(),
        random: 0,
        has_networks: false,
    };
    let Command::Run(defaults) = parse(["run", "--detach", "image"])? else {
        return Err(invalid_environment());
    };
    let requested = args::Run {
        detach: true,
        rm: false,
        interactive: false,
        tty: false,
        env: Vec::new(),
        image_and_command: defaults.image_and_command.clone(),
        ..args.clone()
    };
    let pod = manifest::pod(&requested, &context)?;
    let mut spec = pod.spec.unwrap_or_default();
    let options = ClaimOptions {
        request_id: args.from_pool.request_id.clone(),
        labels: pod.metadata.unwrap_or_default().labels,
        env: env.into_iter().collect(),
        expiry: spec.expiry.take(),
        idle: spec.idle.take(),
        recovery: spec.recovery.take(),
        ..ClaimOptions::default()
    };
    let default_spec: PodSpec = manifest::pod(&defaults, &context)?.spec.unwrap_or_default();
    if spec != default_spec {
        let reason = "the pool's sandboxes are already running: a claim sets only variables, labels and the lifetime";
        return Err(Failure::bad_input(action, reason)
            .with_hint("put the other options into the pool's template"));
    }
    Ok(options)
}

/// Waits for a cold sandbox to start. One that fails is deleted, because the user never learns its
/// name.
async fn wait_until_started(claimed: &Claimed) -> Result<(), Failure> {
    if claimed.is_warm {
        return Ok(());
    }
    let name = &claimed.sandbox.key().name;
    let started = Box::pin(claimed.sandbox.wait_started());
    let Err(error) =
        terminal::with_spinner(&format!("waiting until pods/{name} runs"), started).await
    else {
        return Ok(());
    };
    if matches!(error, Error::NotStarted(_)) {
        remove(&claimed.sandbox).await;
    }
    Err(Failure::from_sandbox(format!("cannot start pods/{name}"), &error))
}

async fn run_command(
    sandbox: &Sandbox,
    args: &args::Run,
    session: &Session,
) -> Result<Exit, Failure> {
    let name = &*sandbox.key().name;
    if !args.rm && args.lifetime.lease.is_none() {
        terminal::note(&format!("claimed pods/{name}"));
    }
    let Command::Exec(mut command) = parse(["exec", name, "--", "true"])? else {
        return Err(invalid_environment());
    };
    command.command.clone_from(&args.image_and_command);
    command.stdin = args.interactive;
    command.tty = args.tty;
    if args.rm {
        signals::delete_on_forced_exit(sandbox);
    }
    let result = exec::run(command, session).await;
    if args.rm {
        remove(sandbox).await;
    }
    result
}

async fn remove(sandbox: &Sandbox) {
    if let Err(error) = sandbox.delete(Some(0)).await {
        terminal::note(&format!("failed to delete pods/{}: {error}", sandbox.key().name));
    }
}

/// Parses a command line, to obtain a command with default options.
fn parse<const N: usize>(args: [&str; N]) -> Result<Command, Failure> {
    let parsed = Cli::parse_line(["bossctl"].into_iter().chain(args).map(Into::into).collect());
    parsed.map(|cli| cli.command).map_err(|_| invalid_environment())
}

fn invalid_environment() -> Failure {
    Failure::bad_input("cannot use --pool", "a BOSS_ environment variable has an invalid value")
}
