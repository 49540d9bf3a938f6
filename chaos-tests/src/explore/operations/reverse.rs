//! Starts a reverse forward for all pods of a tenant. It must work after every later step.

use super::{Done, Operation};
use crate::{
    bossctl_run::RunningCommand,
    echo_server::EchoServer,
    explore::{
        checks::{PROBE, eventually, target},
        fault::Guarantee,
        model::tenant,
        step::Step,
        world::World,
    },
};

const PORT: u16 = 18_000;

pub(super) const OPERATIONS: &[Operation] =
    &[operation!("reverse-forward", |model, slot| model.is_running(slot), start)];

/// `bossctl port-forward --reverse` and its target.
pub(in crate::explore) type Forward = (RunningCommand, EchoServer);

async fn start(world: &mut World, step: Step) -> Done {
    let tenant = tenant(step.slot);
    world.reverse_forwards.remove(tenant);
    let echo = EchoServer::start().expect("loopback has a free port");
    let line = format!("port-forward --reverse --proxy-protocol -l !none {PORT}:{}", echo.port);
    let command = world.spawn(tenant, &line, None);
    world.reverse_forwards.insert(tenant, (command, echo));
    check(world, step.slot).await
}

/// Checks that a running sandbox reaches the target, which echoes the header with its name.
pub(in crate::explore) async fn check(world: &mut World, slot: usize) -> Done {
    // A restore of the cluster may revoke the client's credential.
    if world.model.was_restored || !world.reverse_forwards.contains_key(tenant(slot)) {
        return Ok(());
    }
    let line = format!("exec {} -- {PROBE} call {PORT}", target(world, slot).await);
    let count = world.commands.len();
    eventually(async || {
        world.commands.truncate(count);
        let output = world.run(tenant(slot), &line).await?;
        if output.stdout.contains(&world.name(slot)) {
            return Ok(());
        }
        let detail = format!("{output:?} {}", world.reverse_forwards[tenant(slot)].0.stderr());
        Err(Guarantee::DoesWhatItSays.violated("a reverse forward does not work", detail))
    })
    .await
}
