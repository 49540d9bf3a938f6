//! `bossctl cordon` and `bossctl uncordon`: mark a node as unschedulable or schedulable. Its
//! existing pods keep running.

use boss_client::{PatchOptions, WriteOptions};
use boss_proto::{key::Key, kind::Kind, v1::object::Body};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, target, terminal};
use serde_json::json;

/// The desired scheduling state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scheduling {
    Disabled,
    Enabled,
}

impl Scheduling {
    fn past_tense(self) -> &'static str {
        match self {
            Scheduling::Disabled => "cordoned",
            Scheduling::Enabled => "uncordoned",
        }
    }
}

pub(super) async fn run(
    args: &args::Cordon,
    session: &Session,
    desired: Scheduling,
) -> Result<Exit, Failure> {
    for node in &args.nodes {
        let key = Key::cluster(Kind::Node, target::named(Kind::Node, node)?);
        set(&key, desired, args, session).await?;
    }
    Ok(Exit::Ok)
}

async fn set(
    key: &Key,
    desired: Scheduling,
    args: &args::Cordon,
    session: &Session,
) -> Result<(), Failure> {
    let node = terminal::with_spinner("querying", target::fetch(key, session)).await?;
    let is_cordoned = match &node.body {
        Some(Body::Node(node)) => node.spec.as_ref().is_some_and(|spec| spec.unschedulable),
        _ => false,
    };
    let verb = desired.past_tense();
    if is_cordoned == (desired == Scheduling::Disabled) {
        terminal::print(&format!("nodes/{} already {verb}\n", key.name));
        return Ok(());
    }
    let patch = json!({ "spec": { "unschedulable": desired == Scheduling::Disabled } });
    let write = WriteOptions {
        dry_run: args.dry_run.is_enabled(),
        field_manager: "bossctl-cordon".to_owned(),
    };
    let options = PatchOptions { write, ..PatchOptions::default() };
    let patched =
        terminal::with_spinner("patching", session.client.patch(key, &patch, &options)).await;
    patched.map_err(|error| Failure::from_client(format!("cannot change {key}"), &error))?;
    terminal::print(&format!("nodes/{} {verb}{}\n", key.name, args.dry_run.suffix()));
    Ok(())
}
