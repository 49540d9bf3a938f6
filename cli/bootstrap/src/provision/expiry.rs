//! Replaces the expired certificates of a cluster that runs from its directory. Servers and nodes
//! can renew only valid certificates.

use std::{fs, path::Path};

use boss_base::{
    clock::{Clock, SystemClock},
    pki,
    tls::{Files, PeerCertificate, renewal},
};

use super::{Cluster, Error, identity};

impl Cluster {
    /// Issues a new certificate to each server and node whose certificate has expired, and returns
    /// their names. A running process reloads the files by itself.
    pub fn replace_expired_certificates(&self) -> Result<Vec<&str>, Error> {
        let servers = self.plan.servers.iter();
        let servers = servers.map(|server| (&server.name, self.server_directory(server), "server"));
        let nodes = self.plan.nodes.iter();
        let nodes = nodes.map(|node| (&node.name, self.node_directory(node), "node"));
        let mut replaced = Vec::new();
        for (name, directory, role) in servers.chain(nodes) {
            let files = Files {
                certificate: directory.join(format!("tls/{role}.crt")),
                key: directory.join(format!("tls/{role}.key")),
                ca: directory.join(identity::TRUST_BUNDLE),
            };
            if let Some(expired) = read_if_expired(&files.certificate)
                && let Some(issued) = self.reissue_certificate(&expired.uris)?
            {
                renewal::install_with_fallback(&files, &issued.cert_pem, &issued.key_pem)
                    .map_err(Error::io(&files.certificate))?;
                replaced.push(name.as_str());
            }
        }
        Ok(replaced)
    }
}

/// Returns the certificate in this file if it has expired. An unreadable file is left to the process
/// that loads it, which reports the problem.
#[must_use]
pub fn read_if_expired(path: &Path) -> Option<PeerCertificate> {
    let der = pki::certificate_der(&fs::read_to_string(path).ok()?).ok()?;
    let now = i64::try_from(SystemClock.unix_seconds()).unwrap_or(i64::MAX);
    PeerCertificate::from_der(&der.into()).ok().filter(|certificate| certificate.not_after <= now)
}
