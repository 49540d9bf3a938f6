//! `bossctl cluster`: manages the control plane, and creates new clusters.

mod add;
mod changes;
mod hashes;
mod join;
pub(crate) mod join_tokens;
mod status;
#[cfg(target_os = "linux")]
mod up;

use std::path::Path;

use boss_base::files;
use boss_proto::v1;
use bossctl_args::{self as args, ReportFormat};
use bossctl_bootstrap::provision::{self, Cluster, Node, Plan, Server};
use bossctl_runtime::{Exit, Failure, Global, Session, output, terminal};

/// The default health and metrics address, used when a machine runs only one server.
const HTTP_DEFAULT: &str = "127.0.0.1:7402";

pub(super) async fn run(args: args::Cluster, global: &Global) -> Result<Exit, Failure> {
    match args {
        #[cfg(target_os = "linux")]
        args::Cluster::Up(args) => up::up(&args, global).await,
        #[cfg(target_os = "linux")]
        args::Cluster::Down(args) => up::down(&args).await,
        args::Cluster::Status { output } => status::run(output, &Session::open(global)?).await,
        args::Cluster::Members { output } => members(output, &Session::open(global)?).await,
        args::Cluster::TransferLeader { to } => {
            changes::transfer_leader(to, &Session::open(global)?).await
        }
        args::Cluster::Join(args) => join::run(&args, global).await,
        args::Cluster::Add(args) => add::add(&args, &Session::open(global)?).await,
        args::Cluster::Replace(args) => add::replace(&args, &Session::open(global)?).await,
        args::Cluster::Remove(args) => changes::remove(&args, &Session::open(global)?).await,
        args::Cluster::Change { number, wait } => {
            changes::show(number, wait, &Session::open(global)?).await
        }
        args::Cluster::CancelChange { number } => {
            changes::cancel(number, &Session::open(global)?).await
        }
        args::Cluster::JoinToken(args) => join_tokens::run(args, &Session::open(global)?).await,
        args::Cluster::Compact { revision } => {
            changes::compact(revision, &Session::open(global)?).await
        }
        args::Cluster::CheckHashes { output } => hashes::run(output, &Session::open(global)?).await,
        args::Cluster::Snapshot(args) => super::snapshot::run(args, global).await,
        args::Cluster::Init(args) => init(&args),
        args::Cluster::Token(args) => token(&args),
    }
}

async fn members(format: ReportFormat, session: &Session) -> Result<Exit, Failure> {
    let members = terminal::with_spinner("querying", session.client.members()).await;
    let members = members
        .map_err(|error| Failure::from_client("cannot list the cluster's members", &error))?;
    terminal::print(&match format {
        ReportFormat::Json => format!("{:#}\n", serde_json::json!(members)),
        ReportFormat::Table => members_table(&members),
    });
    session.discover_servers().await;
    Ok(Exit::Ok)
}

/// Formats the members and any membership change in progress, including the change number that
/// other commands take as an argument.
fn members_table(members: &v1::MembersResponse) -> String {
    let row = |member: &v1::Member| {
        let role = if member.id == members.leader_id {
            "leader"
        } else if member.voter {
            "voter"
        } else {
            "learner"
        };
        vec![
            member.id.to_string(),
            member.name.clone(),
            role.to_owned(),
            member.api_address.clone(),
            member.peer_address.clone(),
        ]
    };
    let rows: Vec<_> = members.members.iter().map(row).collect();
    let change = members.change.as_ref().map(|change| format!("\n{}", changes::describe(change)));
    output::plain(&["ID", "NAME", "ROLE", "API", "PEER"], &rows) + &change.unwrap_or_default()
}

fn init(args: &args::Init) -> Result<Exit, Failure> {
    let http = args.http.as_deref().unwrap_or(HTTP_DEFAULT);
    let servers = args.server.iter().zip(1..).map(|(text, id)| parse_server(text, id, http));
    let mut servers: Vec<Server> = servers.collect::<Result<_, _>>()?;
    if args.http.is_none() {
        provision::assign_http_ports(&mut servers);
    }
    let node =
        |name: &String| Node::for_servers(name.clone(), servers.iter().map(|server| &*server.api));
    let plan = Plan {
        cluster_id: provision::random_cluster_id(),
        profile: args.profile.clone(),
        nodes: args.node.iter().map(node).collect(),
        servers,
        context: args.name.clone(),
    };
    let cluster = provision::create(&args.dir, &plan)?;
    terminal::print(&next_steps(&cluster));
    Ok(Exit::Ok)
}

/// Parses `NAME=PEER_HOST:PORT,API_HOST:PORT`.
fn parse_server(text: &str, id: u64, http: &str) -> Result<Server, Failure> {
    let parts =
        text.split_once('=').and_then(|(name, addresses)| Some((name, addresses.split_once(',')?)));
    let Some((name, (peer, api))) = parts else {
        let reason = format!("{text:?} is not NAME=PEER_HOST:PORT,API_HOST:PORT");
        return Err(Failure::bad_input("cannot read the server", reason)
            .with_hint("boss-1=10.0.0.1:7401,10.0.0.1:7400"));
    };
    Ok(Server {
        id,
        name: name.to_owned(),
        folder: format!("servers/{name}"),
        api: api.to_owned(),
        peer: peer.to_owned(),
        http: http.to_owned(),
        listen_as_advertised: false,
    })
}

fn print_force_warning() {
    terminal::note(
        "warning: forced: if the remaining servers cannot form a majority, the cluster becomes unavailable",
    );
}

fn next_steps(cluster: &Cluster) -> String {
    let path_of = |name: &str| cluster.directory().join(name).display().to_string();
    let mut text = format!(
        "created cluster {} in {}\n\n",
        cluster.plan().cluster_id,
        cluster.directory().display()
    );
    text.push_str("Copy each directory to its machine and start there, the first server with --initialize once:\n");
    for (index, server) in cluster.plan().servers.iter().enumerate() {
        let initialize = if index == 0 { " --initialize" } else { "" };
        text.push_str(&format!(
            "  {}   boss-server --config server.toml{initialize}\n",
            path_of(&server.folder)
        ));
    }
    for node in &cluster.plan().nodes {
        text.push_str(&format!("  {}   boss-node --config node.toml\n", path_of(&node.folder)));
    }
    let context = cluster.context_path();
    text.push_str(&format!(
        "\nKeep {} safe: anyone with ca.key or token.key is the administrator.\nThen check: bossctl --config {} cluster status\n",
        path_of("pki"),
        context.display()
    ));
    text
}

fn token(args: &args::Token) -> Result<Exit, Failure> {
    let cluster = Cluster::open(&args.dir)?;
    let Some(user) = &args.user else {
        cluster.renew_admin_token()?;
        let days = provision::ADMIN_TOKEN_LIFETIME.as_secs() / (24 * 3_600);
        terminal::note(&format!(
            "{} is valid for {days} days from now on",
            cluster.admin_token_path().display()
        ));
        return Ok(Exit::Ok);
    };
    let groups: Vec<&str> = args.group.iter().map(String::as_str).collect();
    let token = cluster.issue_token(user, &groups, args.lifetime)?;
    match &args.out {
        None => terminal::print(&format!("{token}\n")),
        Some(path) => write_private(path, &token)?,
    }
    Ok(Exit::Ok)
}

fn write_private(path: &Path, text: &str) -> Result<(), Failure> {
    let written = match path.metadata() {
        // Write to a pipe or device instead of replacing it. For a symlink, replace its target.
        Ok(metadata) if !metadata.is_file() => std::fs::write(path, text),
        Ok(_) => path
            .canonicalize()
            .and_then(|path| files::write_atomic(&path, text.as_bytes(), files::PRIVATE)),
        Err(_) => files::write_atomic(path, text.as_bytes(), files::PRIVATE),
    };
    written.map_err(|error| {
        Failure::new(Exit::Failed, format!("cannot write {}", path.display()), error)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_members_table_shows_the_change_in_progress() {
        let member =
            v1::Member { id: 1, name: "server-1".into(), voter: true, ..v1::Member::default() };
        let members = v1::MembersResponse { members: vec![member], leader_id: 1, change: None };
        let table = members_table(&members);
        assert_eq!(table.lines().count(), 2, "{table}");
        let change = v1::MembershipChange {
            number: 7,
            remove_id: 3,
            phase: "Running".into(),
            ..Default::default()
        };
        let with_change = members_table(&v1::MembersResponse { change: Some(change), ..members });
        assert!(
            with_change.starts_with(&table)
                && with_change.contains("\n\nchange 7: remove 3: Running"),
            "{with_change}"
        );
    }

    #[test]
    fn a_server_is_its_name_and_two_addresses() {
        let server =
            parse_server("boss-1=10.0.0.1:7401,boss-1.example.com:7400", 1, "127.0.0.1:7402")
                .unwrap();
        assert_eq!((&*server.name, &*server.folder), ("boss-1", "servers/boss-1"));
        assert_eq!(
            server.addresses(),
            ["boss-1.example.com:7400", "10.0.0.1:7401", "127.0.0.1:7402"]
        );
        for bad in ["", "boss-1", "boss-1=10.0.0.1:7401", "10.0.0.1:7401,10.0.0.1:7400"] {
            assert_eq!(parse_server(bad, 1, "x").unwrap_err().exit, Exit::BadInput, "{bad}");
        }
    }
}
