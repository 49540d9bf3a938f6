//! `bossctl cluster join`: creates a server's directory on the machine that it will run on. The
//! private key is generated locally and never sent, and the servers are trusted only under the CA
//! that the token names. Starts no process.

use std::path::{Path, PathBuf};

use boss_base::sealing::KeyRing;
use boss_proto::v1::{JoinRequest, JoinResponse, JoinTokenContents};
use bossctl_args as args;
use bossctl_bootstrap::provision::{AcceptedJoin, Joining, Server};
use bossctl_runtime::{Exit, Failure, Global, output, terminal};

use super::parse_server;
use crate::joining::{ACTION, client, join_failure, read_token};

pub(super) async fn run(args: &args::Join, global: &Global) -> Result<Exit, Failure> {
    // The id 0 is a placeholder until the join response assigns the real id.
    let server = parse_server(&args.new_server, 0, &args.http)?;
    server.check().map_err(|problem| Failure::bad_input(ACTION, problem))?;
    let token = read_token(&args.token_file)?;
    if token.for_nodes {
        let reason = "the token is for nodes, not for a server";
        return Err(Failure::bad_input(ACTION, reason)
            .with_hint("run bossctl node join on the node's machine"));
    }
    let sealing_keys = args.sealing_keys.as_deref();
    let (server, response, config) =
        enroll(server, &token, &args.dir, sealing_keys, global).await?;
    if sealing_keys.is_none() {
        terminal::note(
            "without the cluster's sealing keys this server cannot decrypt Secrets: copy pki/sealing.keys of the cluster's \
             directory to tls/sealing.keys here and put [sealing] keys = \"tls/sealing.keys\" into server.toml",
        );
    }
    terminal::print(&next_steps(&token, &response, &server, &config));
    Ok(Exit::Ok)
}

/// Joins the cluster and writes the server's files. Returns the server with its assigned id, the
/// response, and the path of its configuration.
pub(super) async fn enroll(
    server: Server,
    token: &JoinTokenContents,
    directory: &Path,
    sealing_keys: Option<&Path>,
    global: &Global,
) -> Result<(Server, JoinResponse, PathBuf), Failure> {
    if let Some(path) = sealing_keys {
        // Validate the keys before the token is consumed.
        KeyRing::load(path).map_err(|problem| Failure::bad_input(ACTION, problem))?;
    }
    let client = client(token, global)?;
    let joining = Joining::begin(directory, &token.cluster_id, &server.name)?;
    let request = JoinRequest {
        token_id: token.token_id.clone(),
        secret: token.secret.clone(),
        certificate_request: joining.certificate_request().to_vec().into(),
        name: server.name.clone(),
        peer_address: server.peer.clone(),
        api_address: server.api.clone(),
        cluster_id: token.cluster_id.clone(),
    };
    let response = match terminal::with_spinner("joining", client.join(request)).await {
        Ok(response) => response,
        Err(error) => return Err(join_failure(joining, &error)),
    };
    let server = Server { id: response.server_id, ..server };
    let config = joining.finish(&AcceptedJoin {
        token,
        response: &response,
        server: &server,
        sealing_keys,
    })?;
    Ok((server, response, config))
}

fn next_steps(
    token: &JoinTokenContents,
    response: &JoinResponse,
    server: &Server,
    config: &Path,
) -> String {
    format!(
        "server {} ({}) joins cluster {} with change {}\n\n\
         Start it here:                    boss-server --config {}\n\
         It votes once it has caught up:   bossctl cluster change {}, with the context of an administrator\n",
        server.id,
        server.name,
        output::clean(&token.cluster_id),
        response.change_number,
        config.display(),
        response.change_number,
    )
}
