//! Updates the files of a cluster directory during a CA rotation.

use std::fs;

use boss_base::{
    files,
    pki::{self, CaCertificate, CertificateAuthority},
};

use super::{Cluster, Error, identity};

const NEXT_CERTIFICATE: &str = "pki/ca-next.crt";
const NEXT_KEY: &str = "pki/ca-next.key";
const FORMER_KEY: &str = "pki/ca-former.key";

impl Cluster {
    /// Returns the next CA, generating it if needed.
    pub fn next_ca(&self) -> Result<CaCertificate, Error> {
        if !self.directory.join(NEXT_CERTIFICATE).exists() {
            let next = CertificateAuthority::generate(&format!("boss {}", self.plan.cluster_id))?;
            self.write(NEXT_KEY, next.key_pem().as_bytes(), files::PRIVATE)?;
            self.write(NEXT_CERTIFICATE, next.cert_pem().as_bytes(), files::PUBLIC)?;
        }
        let next =
            CertificateAuthority::load(&self.read(NEXT_CERTIFICATE)?, &self.read(NEXT_KEY)?)?;
        Ok(next.certificate()?)
    }

    /// Whether a next CA has been generated but does not sign yet.
    #[must_use]
    pub fn has_next_ca(&self) -> bool {
        self.directory.join(NEXT_KEY).exists()
    }

    /// Returns the CAs that this directory's contexts trust.
    pub fn trusted_cas(&self) -> Result<Vec<CaCertificate>, Error> {
        Ok(pki::read_bundle(&self.read(identity::CA_CERTIFICATE)?)?)
    }

    /// Replaces the CA bundle of this directory's contexts, servers and nodes, so that a cluster
    /// restored from these files trusts the current CAs.
    pub fn set_trusted_cas(&self, authorities: &[CaCertificate]) -> Result<(), Error> {
        let pem = pki::bundle_pem(authorities.iter().map(|authority| &*authority.der));
        let servers = self.plan.servers.iter().map(|server| &server.folder);
        let dirs = servers.chain(self.plan.nodes.iter().map(|node| &node.folder));
        for name in dirs.map(|dir| format!("{dir}/{}", identity::TRUST_BUNDLE)) {
            if self.directory.join(&name).exists() {
                self.write(&name, pem.as_bytes(), files::PUBLIC)?;
            }
        }
        self.write(identity::CA_CERTIFICATE, pem.as_bytes(), files::PUBLIC)
    }

    /// Copies the next CA's key to every server in this directory that has the current one. Returns
    /// the number of servers.
    pub fn distribute_next_key(&self) -> Result<usize, Error> {
        let key = self.read(NEXT_KEY)?;
        let mut count = 0;
        for server in &self.plan.servers {
            let name = format!("{}/{}", server.folder, identity::SERVER_CA_KEY);
            if self.directory.join(&name).exists() {
                self.write(&name, key.as_bytes(), files::PRIVATE)?;
                count += 1;
            }
        }
        Ok(count)
    }

    /// Promotes the next CA to the current one, and reissues the administrator's certificate with
    /// it.
    pub fn promote_next_ca(&self) -> Result<(), Error> {
        let key = self.read(NEXT_KEY)?;
        let certificate = self.read(NEXT_CERTIFICATE)?;
        let next = CertificateAuthority::load(&certificate, &key)?;
        identity::create_admin_credentials(self, &next)?;
        let current = self.read(identity::CA_KEY)?;
        self.write(FORMER_KEY, current.as_bytes(), files::PRIVATE)?;
        self.write(identity::CA_KEY, key.as_bytes(), files::PRIVATE)?;
        for name in [NEXT_KEY, NEXT_CERTIFICATE] {
            let path = self.directory.join(name);
            fs::remove_file(&path).map_err(Error::io(&path))?;
        }
        Ok(())
    }

    /// Deletes the former CA's key, once its certificates are no longer trusted.
    pub fn delete_former_ca(&self) -> Result<(), Error> {
        let path = self.directory.join(FORMER_KEY);
        if path.exists() { fs::remove_file(&path).map_err(Error::io(&path)) } else { Ok(()) }
    }
}
