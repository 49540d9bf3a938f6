//! `bossctl profile`: saves a CPU or heap profile of a server or an agent.

use std::{fs, io, path::Path};

use boss_client::{Client, Config, Endpoint, Error};
use boss_proto::v1::CollectProfileRequest;
use bossctl_args::Profile;
use bossctl_runtime::{Exit, Failure, Global, Session, terminal};

const ACTION: &str = "cannot collect the profile";
/// Far above the size of any real profile.
const PROFILE_BYTES_MAX: usize = 256 << 20;

pub(super) async fn run(args: Profile, global: &Global) -> Result<Exit, Failure> {
    let Profile { kind, node, seconds, output } = args;
    let path = output.unwrap_or_else(|| format!("{kind}.pprof").into());
    let write_failure =
        |error: io::Error| Failure::bad_input(format!("cannot write {}", path.display()), error);
    check_writable(&path).map_err(write_failure)?;
    let session = Session::open(global)?;
    let (client, target) = match (&node, &global.server[..]) {
        (Some(node), _) => (session.client.clone(), format!("node {node}")),
        (None, [server]) => (session.client.clone(), format!("server {server}")),
        (None, _) => connect_to_leader(&session).await?,
    };
    let description = format!("{kind} profile of {target}");
    let request = CollectProfileRequest { kind, seconds, node_name: node.unwrap_or_default() };
    let profile = terminal::with_spinner("sampling", receive(&client, request)).await?;
    fs::write(&path, profile).map_err(write_failure)?;
    terminal::note(&format!("saved the {description} to {}", path.display()));
    Ok(Exit::Ok)
}

/// Fails before the sampling, which may take an hour. Leaves the path as it was.
fn check_writable(path: &Path) -> io::Result<()> {
    if path.exists() {
        return fs::File::options().write(true).open(path).map(drop);
    }
    fs::File::create_new(path)?;
    fs::remove_file(path)
}

/// Returns a client that calls only the leader, and the leader's description.
async fn connect_to_leader(session: &Session) -> Result<(Client, String), Failure> {
    let cluster = session.client.members().await.map_err(client_failure)?;
    let leader = cluster.members.iter().find(|member| member.id == cluster.leader_id);
    let endpoint = leader.and_then(|leader| leader.api_address.parse::<Endpoint>().ok());
    let endpoint = endpoint.ok_or_else(|| {
        Failure::new(Exit::Unavailable, ACTION, "the cluster has no leader")
            .with_hint("choose a server with --server HOST:PORT")
    })?;
    let config = Config { servers: vec![endpoint], ..session.config.clone() };
    let client = Client::connect(config).map_err(client_failure)?;
    Ok((client, format!("server {}", cluster.leader_id)))
}

async fn receive(client: &Client, request: CollectProfileRequest) -> Result<Vec<u8>, Failure> {
    let mut chunks = client.collect_profile(request).await.map_err(client_failure)?;
    let mut profile = Vec::new();
    while let Some(chunk) =
        chunks.message().await.map_err(|status| client_failure(Error::from_status(&status)))?
    {
        profile.extend_from_slice(&chunk.data);
        if profile.len() > PROFILE_BYTES_MAX {
            let reason = format!("it is larger than {} MiB", PROFILE_BYTES_MAX >> 20);
            return Err(Failure::new(Exit::Failed, ACTION, reason));
        }
    }
    Ok(profile)
}

fn client_failure(error: Error) -> Failure {
    Failure::from_client(ACTION, &error)
}
