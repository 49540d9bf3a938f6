//! Dispatches the command line to the implementation of each command.

use bossctl_admin as admin;
use bossctl_args::{Cli, Command, Image};
use bossctl_runtime::{Exit, Failure, Session, reject_blank_namespace, terminal};
use clap::CommandFactory;
use futures_util::future::LocalBoxFuture;

mod apply;
mod attach;
mod autoscale;
mod build;
mod command;
mod cp;
mod create;
mod create_workload;
mod delete;
mod describe;
#[cfg(target_os = "linux")]
mod dev;
mod df;
mod diff;
mod edit;
mod egress;
mod events;
mod exec;
mod explain;
mod expose;
mod file;
mod gc;
mod get;
mod history;
mod image;
mod keyboard;
mod kill;
mod label;
mod lifetime;
#[cfg(target_os = "linux")]
mod lock;
mod logs;
mod mcp;
mod patch;
mod pod_snapshot;
mod port_forward;
mod ps;
mod queue;
mod reconnect;
mod resize;
mod rollout;
mod run;
mod sandbox_classes;
mod scale;
mod serve;
mod set;
mod signals;
mod ssh;
mod stop;
mod top;
mod txn;
mod ui;
mod url;
mod usage;
mod variables;
mod version;
mod volume;
mod wait;
mod watch;
mod why;

/// Runs a command line. Ctrl-C cancels it, except for commands that handle signals themselves in
/// order to clean up.
///
/// The future is boxed, because the crate that polls an `async fn` compiles it, with all it awaits.
pub fn run(cli: Cli) -> LocalBoxFuture<'static, Result<Exit, Failure>> {
    Box::pin(run_until_interrupted(cli))
}

async fn run_until_interrupted(cli: Cli) -> Result<Exit, Failure> {
    if !cli.command.is_read_only() {
        reject_blank_namespace(&cli.global)?;
    }
    #[cfg(target_os = "linux")]
    {
        dev::auto_start::run(&cli)?;
        if matches!(cli.command, Command::Dev(_) | Command::Lock(_)) {
            return Box::pin(dispatch(cli)).await.map(terminal::exit);
        }
    }
    if cli.command.stays_attached()
        || matches!(
            cli.command,
            Command::Bench(_)
                | Command::Build(_)
                | Command::Verify(_)
                | Command::Mcp(_)
                | Command::Ssh(_)
        )
    {
        return Box::pin(dispatch(cli)).await.map(terminal::exit);
    }
    if modifies_objects_incrementally(&cli.command) {
        terminal::continue_on_closed_stdout();
    }
    tokio::select! {
        result = Box::pin(dispatch(cli)) => result.map(terminal::exit),
        _ = tokio::signal::ctrl_c() => Ok(Exit::Interrupted),
    }
}

/// Returns whether the command changes objects one by one, so that exiting on a closed stdout would
/// leave its work half done.
fn modifies_objects_incrementally(command: &Command) -> bool {
    matches!(
        command,
        Command::Create(_)
            | Command::Replace(_)
            | Command::Apply(_)
            | Command::Delete(_)
            | Command::Patch(_)
            | Command::Label(_)
            | Command::Annotate(_)
            | Command::Stop(_)
            | Command::Start(_)
            | Command::Restart(_)
            | Command::Suspend(_)
            | Command::Resume(_)
            | Command::Move(_)
            | Command::Resize(_)
            | Command::Reset(_)
            | Command::Fork(_)
            | Command::Kill(_)
            | Command::Rm(_)
            | Command::Gc(_)
            | Command::Cordon(_)
            | Command::Uncordon(_)
            | Command::Taint(_)
            | Command::Drain(_)
            | Command::Scale(_)
            | Command::Set(_)
    )
}

async fn dispatch(cli: Cli) -> Result<Exit, Failure> {
    let global = &cli.global;
    match cli.command {
        Command::Run(args) => run::run(*args, &Session::open(global)?).await,
        Command::Attach(args) => attach::run(args, &Session::open(global)?).await,
        Command::Kill(args) => kill::run(&args, &Session::open(global)?).await,
        Command::Top(args) => top::run(&args, &Session::open(global)?).await,
        Command::History(args) => history::run(&args, &Session::open(global)?).await,
        Command::Df(args) => df::run(&args, global, &Session::open(global)?).await,
        Command::Usage(args) => usage::run(&args, &Session::open(global)?).await,
        Command::Stats(args) => top::pods(&args, &Session::open(global)?).await,
        Command::Ps(args) => ps::run(&args, &Session::open(global)?).await,
        Command::Stop(args) => stop::stop(&args, &Session::open(global)?).await,
        Command::Start(args) => stop::start(&args, &Session::open(global)?).await,
        Command::Restart(args) => stop::restart(&args, &Session::open(global)?).await,
        Command::Suspend(args) => lifetime::suspend(&args, &Session::open(global)?).await,
        Command::Resume(args) => lifetime::resume(&args, &Session::open(global)?).await,
        Command::Move(args) => lifetime::move_pod(&args, &Session::open(global)?).await,
        Command::Resize(args) => resize::run(&args, &Session::open(global)?).await,
        Command::Extend(args) => lifetime::extend(&args, &Session::open(global)?).await,
        Command::Snapshot(args) => pod_snapshot::run(args, &Session::open(global)?).await,
        Command::Egress(args) => egress::run(&args, &Session::open(global)?).await,
        Command::Fork(args) => pod_snapshot::fork(&args, &Session::open(global)?).await,
        Command::Reset(args) => lifetime::reset(&args, &Session::open(global)?).await,
        Command::Rm(args) => stop::remove(&args, &Session::open(global)?).await,
        Command::Gc(args) => gc::run(&args, &Session::open(global)?).await,
        Command::Inspect(args) => get::inspect(&args, &Session::open(global)?).await,
        Command::Apply(args) => apply::run(&args, &Session::open(global)?).await,
        Command::Create(args) => match &args.workload {
            Some(workload) => create_workload::run(workload, &Session::open(global)?).await,
            None => {
                create::run(&args.manifests, &Session::open(global)?, create::WriteMode::Create)
                    .await
            }
        },
        Command::Replace(args) => {
            create::run(&args, &Session::open(global)?, create::WriteMode::Replace).await
        }
        Command::Patch(args) => patch::run(&args, &Session::open(global)?).await,
        Command::Label(args) => {
            label::run(&args, &Session::open(global)?, label::MetadataMap::Label).await
        }
        Command::Annotate(args) => {
            label::run(&args, &Session::open(global)?, label::MetadataMap::Annotation).await
        }
        Command::Edit(args) => edit::run(&args, &Session::open(global)?).await,
        Command::Wait(args) => wait::run(&args, &Session::open(global)?).await,
        Command::Cordon(args) => admin::cordon(&args, &Session::open(global)?).await,
        Command::Uncordon(args) => admin::uncordon(&args, &Session::open(global)?).await,
        Command::Taint(args) => admin::taint(&args, &Session::open(global)?).await,
        Command::Drain(args) => admin::drain(&args, &Session::open(global)?).await,
        Command::Explain(args) => explain::run(&args),
        Command::ApiResources => Ok(explain::print_kinds()),
        Command::Rollout(args) => rollout::run(&args, &Session::open(global)?).await,
        Command::Scale(args) => scale::run(&args, &Session::open(global)?).await,
        Command::Autoscale(args) => autoscale::run(&args, &Session::open(global)?).await,
        Command::Expose(args) => expose::run(&args, &Session::open(global)?).await,
        Command::Set(args) => set::run(&args, &Session::open(global)?).await,
        Command::Txn(args) => txn::run(&args, &Session::open(global)?).await,
        Command::Get(args) => get::run(&args, &Session::open(global)?).await,
        Command::Diff(args) => diff::run(&args, &Session::open(global)?).await,
        Command::Describe(args) => describe::run(&args, &Session::open(global)?).await,
        Command::Queue(args) => queue::run(&args, &Session::open(global)?).await,
        Command::Why(args) => why::run(&args, &Session::open(global)?).await,
        Command::Delete(args) => delete::run(&args, &Session::open(global)?).await,
        Command::Watch(args) => watch::run(&args, &Session::open(global)?).await,
        Command::Logs(args) => logs::run(&args, &Session::open(global)?).await,
        Command::Exec(args) => exec::run(args, &Session::open(global)?).await,
        Command::Commands(args) => command::run(args, &Session::open(global)?).await,
        Command::File(args) => file::run(&args, &Session::open(global)?).await,
        Command::Cp(args) => cp::run(args, &Session::open(global)?).await,
        Command::PortForward(args) => port_forward::run(args, global).await,
        Command::Serve(args) => serve::run(args, &Session::open(global)?).await,
        Command::Ui(args) => ui::run(&args, &Session::open(global)?).await,
        Command::Url(args) => url::run(&args, &Session::open(global)?).await,
        Command::Ssh(args) => ssh::run(args, global).await,
        Command::Mcp(args) => mcp::run(&args, &Session::open(global)?).await,
        #[cfg(target_os = "linux")]
        Command::Lock(args) => lock::run(args, &Session::open(global)?).await,
        #[cfg(target_os = "linux")]
        Command::LockGuard(args) => lock::guard::run(args).await,
        Command::Events(args) => events::run(&args, &Session::open(global)?).await,
        Command::Cluster(args) => admin::cluster(args, global).await,
        Command::Certs(args) => admin::certs(args, global).await,
        Command::Node(args) => admin::node(args, global).await,
        Command::Build(args) => build::run(&args, &Session::open(global)?).await,
        Command::Image(args) => image::run(args, &Session::open(global)?).await,
        Command::Images(args) => image::run(Image::Ls(args), &Session::open(global)?).await,
        Command::Pull(args) => image::run(Image::Pull(args), &Session::open(global)?).await,
        Command::Rmi(args) => image::run(Image::Rm(args), &Session::open(global)?).await,
        Command::Volume(args) => volume::run(args, &Session::open(global)?).await,
        Command::Whoami(args) => admin::whoami(&args, &Session::open(global)?).await,
        Command::Secret(args) => admin::secret(args, global).await,
        Command::Token(args) => admin::token(args, &Session::open(global)?).await,
        Command::Login(args) => admin::login(&args, global).await,
        Command::Logout => admin::logout(global).await,
        Command::Bench(args) => admin::bench(args, global).await,
        Command::Verify(args) => admin::verify(&args, global).await,
        Command::Auth(args) => admin::auth(args, global).await,
        Command::Audit(args) => admin::audit(args, global).await,
        Command::Profile(args) => admin::profile(args, global).await,
        Command::Policy(args) => admin::policy(args),
        Command::Context(args) => admin::context(args, global),
        Command::Doctor(args) => admin::doctor(&args, global).await,
        #[cfg(target_os = "linux")]
        Command::Dev(args) => dev::run(args, global).await,
        Command::Completion { shell } => Ok(completion(shell)),
        Command::Version { client } => version::run(client, global).await,
    }
}

fn completion(shell: clap_complete::Shell) -> Exit {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "bossctl", &mut script);
    terminal::print(&String::from_utf8_lossy(&script));
    Exit::Ok
}
