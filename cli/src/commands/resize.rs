//! `bossctl resize`: changes the CPU and memory of a pod.

use boss_client::sandbox::ResizeOptions;
use boss_gateway::options::{bytes, cores};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, terminal};

use super::lifetime::find;

pub(super) async fn run(args: &args::Resize, session: &Session) -> Result<Exit, Failure> {
    let container = args.container.as_deref().unwrap_or_default();
    let sandbox = find(&args.pod, session).await?.container(container);
    let key = sandbox.key();
    let options = ResizeOptions {
        cpu: args.cpus.as_deref().map(cores),
        memory: args.memory.as_deref().map(bytes),
        cpu_request: args.cpu_request.as_deref().map(cores),
        memory_request: args.memory_request.as_deref().map(bytes),
    };
    let resized = sandbox.resize(options).await;
    resized.map_err(|error| Failure::from_sandbox(format!("cannot resize {key}"), &error))?;
    terminal::print(&format!("pods/{} resized\n", key.name));
    Ok(Exit::Ok)
}
