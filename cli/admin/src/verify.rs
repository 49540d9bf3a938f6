//! `bossctl verify`: runs test clients against a live cluster in scratch namespaces, and checks
//! their history.

mod canary;
mod faults;
mod show;

use std::{path::Path, sync::Arc, time::Duration};

use boss_base::{
    clock::{Clock, SystemClock},
    pki::IssuedCert,
    signals,
};
use boss_client::{Client, Config, Credentials, Source};
use boss_verify::{
    api::{Api, Credential, ObservedRevision},
    checkers::Verdict,
    history::Recorder,
    run::{self, Plan, Report, Scratch, Target},
    workload::Stop,
};
use bossctl_args::{self as args, Faults};
use bossctl_runtime::{Exit, Failure, Global, Session, terminal};

use self::faults::{ApiObserver, Hook};

/// The longest single run. The clients' history is kept in memory.
const DURATION_MAX: Duration = Duration::from_secs(10 * 60);
/// The default request rate of a canary.
const CANARY_RATE: f64 = 5.0;
/// The name prefix of scratch namespaces.
const PREFIX: &str = "boss-verify";

/// Runs the command. Ctrl-C and SIGTERM stop the clients; the check and the cleanup still run.
pub(super) async fn run(args: &args::Verify, global: &Global) -> Result<Exit, Failure> {
    let global =
        &Global { server: [&args.endpoints[..], &global.server].concat(), ..global.clone() };
    validate_args(args)
        .map_err(|problem| Failure::bad_input("cannot run the verification", problem))?;
    let session = Session::open(global)?;
    if args.endpoints.is_empty() {
        session.discover_servers().await;
    }
    let target = target(&session)?;
    Scratch::remove_leftovers(&session.client, PREFIX, session.now()).await;
    let stop = Stop::default();
    let interrupted = stop_on_signal(&stop)?;
    let exit = match args.canary {
        Some(address) => canary::run(args, &session, &target, address, &stop).await?,
        None => run_once(args, &session, &target, &stop).await?,
    };
    let was_interrupted = interrupted.is_finished();
    interrupted.abort();
    Ok(if was_interrupted { Exit::Interrupted } else { exit })
}

fn validate_args(args: &args::Verify) -> Result<(), String> {
    if args.duration > DURATION_MAX || args.duration < Duration::from_secs(1) {
        return Err(format!("--duration must be from 1 s to {} s", DURATION_MAX.as_secs()));
    }
    Ok(())
}

async fn run_once(
    args: &args::Verify,
    session: &Session,
    target: &Target,
    stop: &Stop,
) -> Result<Exit, Failure> {
    let recorder = match &args.history {
        Some(path) => {
            Recorder::create(path).map_err(|error| history_write_failure(path, &error))?
        }
        None => Recorder::in_memory(),
    };
    let seed = args.seed.unwrap_or_else(|| SystemClock.random_u64());
    let hook = args.hook.clone().filter(|_| args.faults != Faults::None);
    let servers = session.client.servers().iter().map(ToString::to_string).collect();
    let hook = hook.map(|program| Hook { program, servers, faults: args.faults });
    let faults = hook.as_ref().map_or(0, Hook::len);
    let plan =
        Plan { seed, duration: args.duration, clients: args.clients, rate: args.rate, faults };
    let paced = plan.rate.map_or_else(|| stop.clone(), |rate| stop.with_rate(rate));
    let report = verify(session, target, &plan, (&Arc::new(recorder), &paced), hook).await?;
    terminal::print(&show::report(&report, &plan, args.output));
    Ok(match report.verdict() {
        Verdict::Valid => Exit::Ok,
        Verdict::Invalid(_) => Exit::Failed,
        Verdict::Unknown(_) => Exit::Unavailable,
    })
}

/// Performs one run, creating its namespaces before and deleting them afterwards.
async fn verify(
    session: &Session,
    target: &Target,
    plan: &Plan,
    work: (&Arc<Recorder>, &Stop),
    hook: Option<Hook>,
) -> Result<Report, Failure> {
    let scratch = Scratch::with_prefix(&format!("{PREFIX}-{:08x}", SystemClock.random_u64() >> 32));
    let inject_faults = async {
        if let Some(hook) = hook {
            let observers =
                target.servers.iter().map(|api| ApiObserver { api, namespace: &scratch.registers });
            let observers: Vec<ApiObserver<'_>> = observers.collect();
            hook.inject_faults(work.0, work.1, plan.duration, &observers).await;
        }
    };
    let running = Box::pin(run::run(target, &scratch, plan, work, inject_faults));
    let result = terminal::with_spinner("verifying", running).await;
    let removal = scratch.remove(&session.client, session.config.deadlines.overall);
    for (name, reason) in terminal::with_spinner("removing the objects", removal).await {
        terminal::note(&format!("failed to remove namespace {name}: {reason}"));
    }
    result.map_err(|error| match &error {
        run::RunError::Refused(refused) => {
            Failure::from_client("cannot create the scratch namespaces", refused)
        }
        _ => Failure::new(Exit::Failed, "cannot verify", &error),
    })
}

/// Builds a direct client for each server, and a failover client that starts at each server.
fn target(session: &Session) -> Result<Target, Failure> {
    let servers = session.client.servers();
    let invalid_context = |error: &dyn std::fmt::Display| {
        Failure::new(Exit::BadInput, "cannot use the context", error)
    };
    let ca = read(&session.config.ca)?;
    let credential = credential(&session.config.credentials)?;
    let observed_revision = ObservedRevision::default();
    let apis = servers.iter().map(|server| {
        Ok(Api::new(server.as_str(), &ca, credential.clone())?
            .with_observed_revision(&observed_revision))
    });
    let apis: Result<Vec<Api>, boss_verify::api::ClientBuildError> = apis.collect();
    let clients = (0..servers.len()).map(|first| {
        let mut servers = servers.clone();
        servers.rotate_left(first);
        Client::connect(Config { servers, begin_at_first: true, ..session.config.clone() })
    });
    let clients: Result<Vec<Client>, boss_client::Error> = clients.collect();
    Ok(Target {
        servers: apis.map_err(|error| invalid_context(&error))?,
        clients: clients.map_err(|error| Failure::from_client("cannot use the context", &error))?,
    })
}

fn credential(credentials: &Credentials) -> Result<Credential, Failure> {
    Ok(match credentials {
        Credentials::Anonymous => Credential::Anonymous,
        Credentials::Token(source) => Credential::Token(read(source)?.trim().to_owned()),
        Credentials::Certificate { certificate, key } => {
            let file = |path: &Path| read(&Source::File(path.to_owned()));
            Credential::Certificate(IssuedCert {
                cert_pem: file(certificate)?,
                key_pem: file(key)?,
            })
        }
    })
}

fn read(source: &Source) -> Result<String, Failure> {
    match source {
        Source::Inline(text) => Ok(text.clone()),
        Source::File(path) => std::fs::read_to_string(path).map_err(|error| {
            Failure::bad_input("cannot use the context", format!("{}: {error}", path.display()))
        }),
    }
}

fn history_write_failure(path: &Path, error: &std::io::Error) -> Failure {
    Failure::bad_input("cannot write the history", format!("{}: {error}", path.display()))
}

/// Spawns a task that sets `stop` at the first signal and then finishes.
fn stop_on_signal(stop: &Stop) -> Result<tokio::task::JoinHandle<()>, Failure> {
    let listener = signals::Listener::install();
    let mut listener =
        listener.map_err(|error| Failure::new(Exit::Failed, "cannot wait for signals", error))?;
    let stop = stop.clone();
    #[expect(
        clippy::disallowed_methods,
        reason = "the task ends with the command and has nothing to clean up"
    )]
    let task = tokio::spawn(async move {
        listener.next().await;
        stop.set();
    });
    Ok(task)
}
