//! `bossctl certs issue`: issues a new server certificate on the workstation that has the CA key.
//! The cluster is queried only for a server that neither the cluster directory nor the command line
//! describes.

use std::{fs, path::Path};

use boss_base::{
    files, pki,
    tls::{Files, PeerCertificate, renewal},
};
use boss_proto::labels;
use bossctl_args as args;
use bossctl_bootstrap::provision::{Cluster, Server};
use bossctl_runtime::{Exit, Failure, Global, Session, chain, output, terminal};

const ACTION: &str = "cannot issue the certificate";

pub(super) async fn run(args: &args::IssueCertificate, global: &Global) -> Result<Exit, Failure> {
    let cluster = Cluster::open(&args.dir)?;
    let from_plan =
        || cluster.plan().servers.iter().find(|server| server.id == args.server_id).cloned();
    let server = match server_from_args(args)?.or_else(from_plan) {
        Some(server) => server,
        None => server_from_cluster(args.server_id, &Session::open(global)?).await?,
    };
    let issued = cluster.issue_server_certificate(&server)?;
    let new_certificate = parse_certificate(&issued.cert_pem)?;
    let [certificate, key, ca] =
        ["server.crt", "server.key", "ca.crt"].map(|name| args.out.join(name));
    check_destination(&certificate, &new_certificate)?;
    files::create_private_directory(&args.out)
        .and_then(|()| {
            renewal::install(&Files { certificate, key, ca }, &issued.cert_pem, &issued.key_pem)
        })
        .map_err(|error| issue_failure(&error).with_hint("choose another directory with --out"))?;
    terminal::print(&format!(
        "certificate {} of server {} is valid until {}\n\n\
         Copy server.crt and server.key from {} over those in tls/ of the server's directory.\n\
         The server loads the new certificate within ten seconds:   bossctl certs status\n",
        new_certificate.serial,
        server.id,
        output::rfc3339(new_certificate.not_after),
        args.out.display(),
    ));
    Ok(Exit::Ok)
}

/// Returns the server that the command line describes. A server restored from a snapshot cannot be
/// queried until it has its certificate.
fn server_from_args(args: &args::IssueCertificate) -> Result<Option<Server>, Failure> {
    let (Some(name), Some(peer), Some(api)) = (&args.name, &args.peer, &args.api) else {
        return Ok(None);
    };
    labels::check_name(name)
        .map_err(|problem| Failure::bad_input(ACTION, format!("the name {name:?} {problem}")))?;
    Ok(Some(server_with_addresses(args.server_id, name.clone(), peer.clone(), api.clone())))
}

/// Looks up a server that joined with a token, whose addresses only the cluster knows.
async fn server_from_cluster(id: u64, session: &Session) -> Result<Server, Failure> {
    let members = terminal::with_spinner("querying", session.client.members()).await;
    let members = members.map_err(|error| Failure::from_client(ACTION, &error))?.members;
    let member = members.into_iter().find(|member| member.id == id).ok_or_else(|| {
        let reason = format!("server {id} is not a member of the cluster");
        Failure::new(Exit::NotFound, ACTION, reason).with_hint(
            "bossctl cluster status; for a server that is not a member yet, pass --name, --peer and --api",
        )
    })?;
    Ok(server_with_addresses(id, member.name, member.peer_address, member.api_address))
}

/// Builds a server with only the fields that its certificate needs.
fn server_with_addresses(id: u64, name: String, peer: String, api: String) -> Server {
    let folder = String::new();
    let http = String::new();
    Server { id, name, folder, api, peer, http, listen_as_advertised: false }
}

/// Refuses to overwrite a certificate that belongs to another holder.
fn check_destination(certificate: &Path, new: &PeerCertificate) -> Result<(), Failure> {
    let Ok(pem) = fs::read_to_string(certificate) else { return Ok(()) };
    if parse_certificate(&pem)?.uris == new.uris {
        return Ok(());
    }
    let reason = format!("{} belongs to another holder", certificate.display());
    Err(Failure::new(Exit::Conflict, ACTION, reason)
        .with_hint("choose another directory with --out"))
}

fn parse_certificate(pem: &str) -> Result<PeerCertificate, Failure> {
    let der = pki::certificate_der(pem).map_err(|error| issue_failure(&error))?;
    PeerCertificate::from_der(&der.into()).map_err(|error| issue_failure(&error))
}

fn issue_failure(error: &dyn std::error::Error) -> Failure {
    Failure::new(Exit::Failed, ACTION, chain(error))
}
