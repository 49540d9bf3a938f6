//! `bossctl certs rotate-ca`: the new CA is first trusted everywhere, then starts signing, and
//! finally becomes the only one. No restart is needed.

use std::path::Path;

use boss_base::pki::{self, CaCertificate};
use boss_proto::v1::{CertificatesStatusResponse, SetTrustRequest};
use bossctl_bootstrap::provision::Cluster;
use bossctl_runtime::{Exit, Failure, Session, terminal};

const ACTION: &str = "cannot replace the CA";

/// The CAs that the cluster currently trusts.
struct TrustState {
    status: CertificatesStatusResponse,
    authorities: Vec<CaCertificate>,
}

impl TrustState {
    async fn fetch(cluster: &Cluster, session: &Session) -> Result<Self, Failure> {
        let failed = |error: &boss_client::Error| Failure::from_client(ACTION, error);
        let status = session.client.certificates().await.map_err(|error| failed(&error))?;
        let bundle = session.client.trust().await.map_err(|error| failed(&error))?.authorities_pem;
        // If the bundle was never changed, it is the one that the cluster was created with.
        let authorities = if bundle.is_empty() {
            cluster.trusted_cas()?
        } else {
            pki::read_bundle(&bundle).map_err(|error| Failure::bad_input(ACTION, error))?
        };
        Ok(Self { status, authorities })
    }

    fn issuing_ca_id(&self) -> String {
        let issuing = self.status.authorities.iter().find(|authority| authority.issuing);
        issuing.map(|authority| authority.id.clone()).unwrap_or_default()
    }

    fn request(&self, authorities: &[CaCertificate], issuing: &str) -> SetTrustRequest {
        SetTrustRequest {
            authorities: authorities.iter().map(|authority| authority.der.clone().into()).collect(),
            issuing_authority: issuing.to_owned(),
            seen: self.status.authorities.iter().map(|authority| authority.id.clone()).collect(),
            force: false,
        }
    }
}

async fn set_trust(session: &Session, request: SetTrustRequest) -> Result<(), Failure> {
    let result =
        terminal::with_spinner("waiting for the leader", session.client.set_trust(request)).await;
    result.map(drop).map_err(|error| Failure::from_client(ACTION, &error))
}

pub(super) async fn begin(dir: &Path, session: &Session) -> Result<Exit, Failure> {
    let cluster = Cluster::open(dir)?;
    let trust = TrustState::fetch(&cluster, session).await?;
    let next = cluster.next_ca()?;
    let mut authorities = trust.authorities.clone();
    authorities.retain(|authority| authority.id != next.id);
    authorities.push(next.clone());
    set_trust(session, trust.request(&authorities, &trust.issuing_ca_id())).await?;
    cluster.set_trusted_cas(&authorities)?;
    terminal::print(&format!(
        "CA {} is trusted in addition to the current one, and does not sign yet\n\n\
         Give pki/ca.crt of {} to users whose context has a copy of it.\n\
         Wait until no alarm says that a server does not trust it, and every agent has fetched it:\n\
         \x20 bossctl certs status      (agents poll every 15 seconds)\n\
         Then replace ca.key with pki/ca-next.key on each server that signs (the next step does it for servers\n\
         whose directories are here), and continue:\n\
         \x20 bossctl certs rotate-ca switch --dir {}\n",
        next.id,
        dir.display(),
        dir.display()
    ));
    Ok(Exit::Ok)
}

pub(super) async fn switch(dir: &Path, session: &Session) -> Result<Exit, Failure> {
    let cluster = Cluster::open(dir)?;
    if !cluster.has_next_ca() {
        let reason = "the directory has no next CA";
        return Err(
            Failure::bad_input(ACTION, reason).with_hint("bossctl certs rotate-ca begin --dir DIR")
        );
    }
    let next = cluster.next_ca()?;
    let trust = TrustState::fetch(&cluster, session).await?;
    if !trust.authorities.iter().any(|authority| authority.id == next.id) {
        let reason = format!("the cluster does not trust the next CA {} yet", next.id);
        let hint = format!("bossctl certs rotate-ca begin --dir {}", dir.display());
        return Err(Failure::bad_input(ACTION, reason).with_hint(hint));
    }
    let status = session.client.cluster_status().await;
    let servers = status.map_err(|error| Failure::from_client(ACTION, &error))?.servers;
    let mut reachable = servers.iter().filter(|server| server.role != "unreachable");
    if let Some(server) = reachable.find(|server| !server.authorities.contains(&next.id)) {
        let reason = format!("server {} does not trust CA {} yet", server.id, next.id);
        return Err(
            Failure::bad_input(ACTION, reason).with_hint("run the command again in a moment")
        );
    }
    cluster.distribute_next_key()?;
    let updated = TrustState::fetch(&cluster, session).await?;
    let signers = updated.status.authorities.iter().find(|authority| authority.id == next.id);
    if signers.is_none_or(|authority| authority.signers.is_empty()) {
        let reason = "no server holds the key of the next CA";
        return Err(Failure::bad_input(ACTION, reason)
            .with_hint("replace ca.key with pki/ca-next.key on a server that signs"));
    }
    set_trust(session, updated.request(&updated.authorities, &next.id)).await?;
    cluster.promote_next_ca()?;
    terminal::print(&format!(
        "CA {} signs from now on; servers and nodes renew at once\n\n\
         Once bossctl certs status shows no certificate of the previous CA:\n\
         \x20 bossctl certs rotate-ca finish --dir {}\n",
        next.id,
        dir.display()
    ));
    Ok(Exit::Ok)
}

pub(super) async fn finish(dir: &Path, session: &Session) -> Result<Exit, Failure> {
    let cluster = Cluster::open(dir)?;
    if cluster.has_next_ca() {
        let reason = "the next CA does not sign yet, and would be dropped";
        let hint = format!(
            "bossctl certs rotate-ca switch --dir {} first; to abandon the next CA, remove pki/ca-next.* there",
            dir.display()
        );
        return Err(Failure::bad_input(ACTION, reason).with_hint(hint));
    }
    let trust = TrustState::fetch(&cluster, session).await?;
    let issuing = trust.issuing_ca_id();
    let retained: Vec<CaCertificate> =
        trust.authorities.iter().filter(|authority| authority.id == issuing).cloned().collect();
    if retained.is_empty() {
        return Err(
            Failure::bad_input(ACTION, "no issuing CA found").with_hint("bossctl certs status")
        );
    }
    set_trust(session, trust.request(&retained, &issuing)).await?;
    cluster.set_trusted_cas(&retained)?;
    cluster.delete_former_ca()?;
    terminal::print(&format!("CA {issuing} is now the only trusted CA\n"));
    Ok(Exit::Ok)
}
