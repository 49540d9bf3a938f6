//! The commands of `bossctl` that administer a cluster: its machines, servers and nodes, credentials,
//! backups and diagnostics. This crate knows nothing of the commands for workloads and sandboxes.

#![warn(missing_docs)]
#![cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, reason = "some shared code serves only the commands that need Linux")
)]

mod audit;
mod auth;
mod bench;
mod certs;
mod cluster;
mod context;
mod cordon;
mod doctor;
mod drain;
mod id_prefix;
mod joining;
mod kubeconfig;
mod login;
mod machine;
mod node;
mod policy;
mod profile;
mod secret;
mod snapshot;
mod taint;
mod token;
mod verify;

use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Global, Session};
use futures_util::future::LocalBoxFuture;

use self::cordon::Scheduling;
pub use self::{context::run as context, policy::run as policy};

/// A running command. It is boxed, because the crate that polls an `async fn` compiles it, with all
/// it awaits.
pub type CommandFuture<'a> = LocalBoxFuture<'a, Result<Exit, Failure>>;

/// Reads or verifies the audit log.
pub fn audit(args: args::Audit, global: &Global) -> CommandFuture<'_> {
    Box::pin(audit::run(args, global))
}

/// Inspects permissions, or manages authentication.
pub fn auth(args: args::Auth, global: &Global) -> CommandFuture<'_> {
    Box::pin(auth::run(args, global))
}

/// Benchmarks the cluster's API.
pub fn bench(args: args::Bench, global: &Global) -> CommandFuture<'_> {
    Box::pin(bench::run(args, global))
}

/// Manages certificates and the cluster's CA.
pub fn certs(args: args::Certs, global: &Global) -> CommandFuture<'_> {
    Box::pin(certs::run(args, global))
}

/// Creates a control plane, or manages its servers and snapshots.
pub fn cluster(args: args::Cluster, global: &Global) -> CommandFuture<'_> {
    Box::pin(cluster::run(args, global))
}

/// Marks nodes as unschedulable.
pub fn cordon<'a>(args: &'a args::Cordon, session: &'a Session) -> CommandFuture<'a> {
    Box::pin(cordon::run(args, session, Scheduling::Disabled))
}

/// Marks nodes as schedulable.
pub fn uncordon<'a>(args: &'a args::Cordon, session: &'a Session) -> CommandFuture<'a> {
    Box::pin(cordon::run(args, session, Scheduling::Enabled))
}

/// Checks this machine and the cluster.
pub fn doctor<'a>(args: &'a args::Doctor, global: &'a Global) -> CommandFuture<'a> {
    Box::pin(doctor::run(args, global))
}

/// Cordons nodes, and evicts or moves their pods.
pub fn drain<'a>(args: &'a args::Drain, session: &'a Session) -> CommandFuture<'a> {
    Box::pin(drain::run(args, session))
}

/// Obtains a token, and saves it for the context.
pub fn login<'a>(args: &'a args::Login, global: &'a Global) -> CommandFuture<'a> {
    Box::pin(login::login(args, global))
}

/// Revokes the context's credential.
pub fn logout(global: &Global) -> CommandFuture<'_> {
    Box::pin(login::logout(global))
}

/// Manages the nodes of the cluster.
pub fn node(args: args::Node, global: &Global) -> CommandFuture<'_> {
    Box::pin(node::run(args, global))
}

/// Saves a CPU or heap profile of a server or an agent.
pub fn profile(args: args::Profile, global: &Global) -> CommandFuture<'_> {
    Box::pin(profile::run(args, global))
}

/// Creates Secrets, or manages their encryption keys.
pub fn secret(args: args::Secrets, global: &Global) -> CommandFuture<'_> {
    Box::pin(secret::run(args, global))
}

/// Adds or removes taints of nodes.
pub fn taint<'a>(args: &'a args::Taint, session: &'a Session) -> CommandFuture<'a> {
    Box::pin(taint::run(args, session))
}

/// Manages bearer tokens and join tokens.
pub fn token(args: args::Tokens, session: &Session) -> CommandFuture<'_> {
    Box::pin(token::run(args, session))
}

/// Checks the cluster's consistency guarantees.
pub fn verify<'a>(args: &'a args::Verify, global: &'a Global) -> CommandFuture<'a> {
    Box::pin(verify::run(args, global))
}

/// Prints the authenticated identity.
pub fn whoami<'a>(args: &'a args::Whoami, session: &'a Session) -> CommandFuture<'a> {
    Box::pin(auth::whoami(args, session))
}
