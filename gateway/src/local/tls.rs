//! The certificate with which `bossctl serve` accepts HTTPS for the ports of sandboxes. The key of
//! its CA is never stored, so trusting that CA affects no other host.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use boss_base::{
    files,
    pki::{CertificateAuthority, Subject},
    tls::system_ca_bundle,
};
use boss_proxy::Certificate;

/// The longest lifetime that Apple's systems accept is 825 days.
const LIFETIME: Duration = Duration::from_secs(800 * 86_400);
/// A certificate that expires within this time is replaced at startup.
const RENEWAL_SECONDS: u64 = 90 * 86_400;

/// A certificate for `*.NAMESPACE.localhost`.
pub struct LocalTls {
    /// The certificate and its key.
    pub certificate: Certificate,
    /// A file with its CA and those that the system trusts.
    pub ca_bundle: PathBuf,
}

impl LocalTls {
    /// Loads the certificate from a directory, or creates it there. It is kept so that running
    /// clients still trust the listener after a restart.
    pub fn open(directory: &Path, namespace: &str, unix_seconds: u64) -> io::Result<Self> {
        let directory = std::path::absolute(directory)?.join(namespace);
        files::create_private_directory(&directory)?;
        let [ca, server, ca_bundle] =
            ["ca.crt", "server.pem", "ca-bundle.crt"].map(|name| directory.join(name));
        let load = || -> io::Result<Certificate> {
            let pem = fs::read(&server)?;
            Certificate::from_pem(&pem, &pem).map_err(io::Error::other)
        };
        let needed_until = i64::try_from(unix_seconds + RENEWAL_SECONDS).unwrap_or(i64::MAX);
        if !(ca.exists() && load().is_ok_and(|stored| stored.validity().contains(&needed_until))) {
            generate(&format!("*.{namespace}.localhost"), &ca, &server)?;
        }
        let ca = fs::read_to_string(ca)?;
        let trusted = system_ca_bundle().and_then(|path| fs::read_to_string(path).ok());
        // SSL_CERT_FILE may name the bundle of an earlier run.
        let bundle = format!("{ca}{}", trusted.unwrap_or_default().replace(&ca, ""));
        files::write_atomic(&ca_bundle, bundle.as_bytes(), 0o644)?;
        Ok(Self { certificate: load()?, ca_bundle })
    }
}

fn generate(host: &str, ca_path: &Path, server_path: &Path) -> io::Result<()> {
    let ca = CertificateAuthority::generate("bossctl serve CA").map_err(io::Error::other)?;
    let subject = Subject {
        common_name: "bossctl serve".to_owned(),
        dns_names: vec![host.to_owned()],
        server_auth: true,
        lifetime: LIFETIME,
        ..Subject::default()
    };
    let issued = ca.issue(&subject).map_err(io::Error::other)?;
    files::write_atomic(ca_path, ca.cert_pem().as_bytes(), 0o644)?;
    files::write_atomic(server_path, (issued.cert_pem + &issued.key_pem).as_bytes(), 0o600)
}
