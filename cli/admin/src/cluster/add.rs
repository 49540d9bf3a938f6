//! `bossctl cluster add|replace`: adds a server and creates its directory on the workstation that
//! has the CA key. The operator then copies the directory to its machine and starts the server.

use std::path::Path;

use boss_proto::{ids::Uid, v1};
use bossctl_args as args;
use bossctl_bootstrap::provision::{Cluster, Server};
use bossctl_runtime::{Exit, Failure, Session, output, terminal};

use super::parse_server;

/// The hint for an error that has none of its own.
const MEMBERS_HINT: &str = "bossctl cluster members shows the servers and the change in progress";

pub(super) async fn add(args: &args::Add, session: &Session) -> Result<Exit, Failure> {
    let prepared = prepare(args)?;
    let action = format!("cannot add server {}", prepared.server.name);
    let request = v1::AddServerRequest {
        server: Some(to_member(&prepared.server)),
        request_id: Uid::random().to_string(),
        force: args.force,
    };
    let started =
        terminal::with_spinner("waiting for the leader", session.client.add_server(request)).await;
    let change =
        started.map_err(|error| Failure::from_client(&*action, &error).with_hint(MEMBERS_HINT))?;
    create_directory(prepared, &change, session)
        .await
        .map_err(|failure| with_cancel_hint(failure, &change))
}

pub(super) async fn replace(args: &args::Replace, session: &Session) -> Result<Exit, Failure> {
    let prepared = prepare(&args.add)?;
    let action = format!("cannot replace server {}", args.old);
    let request = v1::ReplaceServerRequest {
        old_server_id: args.old,
        server: Some(to_member(&prepared.server)),
        request_id: Uid::random().to_string(),
        force: args.add.force,
    };
    let started =
        terminal::with_spinner("waiting for the leader", session.client.replace_server(request))
            .await;
    let change =
        started.map_err(|error| Failure::from_client(&*action, &error).with_hint(MEMBERS_HINT))?;
    create_directory(prepared, &change, session)
        .await
        .map_err(|failure| with_cancel_hint(failure, &change))
}

/// The inputs that were validated before contacting the cluster.
struct Prepared {
    cluster: Cluster,
    server: Server,
}

fn prepare(args: &args::Add) -> Result<Prepared, Failure> {
    let cluster = Cluster::open(&args.dir)?;
    // The cluster assigns the ID in its response.
    let mut server = parse_server(&args.new_server, 0, &args.http)?;
    server.listen_as_advertised = cluster.is_local();
    server
        .check()
        .map_err(|problem| Failure::bad_input("cannot create the server's directory", problem))?;
    cluster.check_can_sign()?;
    if args.force {
        super::print_force_warning();
    }
    Ok(Prepared { cluster, server })
}

async fn create_directory(
    prepared: Prepared,
    change: &v1::MembershipChange,
    session: &Session,
) -> Result<Exit, Failure> {
    let Prepared { mut cluster, server } = prepared;
    let id = change.add.as_ref().map_or(0, |member| member.id);
    let server = Server { id, folder: format!("servers/{}-{id}", server.name), ..server };
    let members = session.client.members().await;
    let members = members
        .map_err(|error| Failure::from_client("cannot list the cluster's members", &error))?;
    cluster.add_server(server.clone(), &members.members)?;
    terminal::print(&next_steps(&cluster.server_directory(&server), &server, change));
    Ok(Exit::Ok)
}

/// Adds a hint to cancel the change, which would otherwise wait for a server that has no directory.
fn with_cancel_hint(failure: Failure, change: &v1::MembershipChange) -> Failure {
    Failure {
        hint: Some(format!("bossctl cluster cancel-change {}, then retry", change.number)),
        ..failure
    }
}

fn to_member(server: &Server) -> v1::Member {
    let Server { name, peer, api, .. } = server.clone();
    v1::Member { name, peer_address: peer, api_address: api, ..v1::Member::default() }
}

fn next_steps(dir: &Path, server: &Server, change: &v1::MembershipChange) -> String {
    let replaced = match change.remove_id {
        0 => String::new(),
        old => format!(" in place of server {old}"),
    };
    format!(
        "server {} ({}) is being added{replaced} by change {}\n\n\
         Copy its directory to its machine:   {}\n\
         Start it there:                      boss-server --config server.toml\n\
         It votes once it has caught up:      bossctl cluster change {}\n",
        server.id,
        output::clean(&server.name),
        change.number,
        dir.display(),
        change.number,
    )
}
