//! Replaces a context's client certificate and key as a pair, even if several commands run
//! concurrently or one is killed at any point.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
};

use boss_base::tls::{Files, renewal};
use bossctl_bootstrap::context::Context;

/// Returns the paths of the TLS files, if the context authenticates with a certificate.
#[must_use]
pub fn files(context: &Context) -> Option<Files> {
    let ca = context.ca_file().unwrap_or_default();
    Some(Files { certificate: context.certificate.clone()?, key: context.key.clone()?, ca })
}

/// Replaces the certificate and key with a new pair.
pub fn replace(files: &Files, certificate_pem: &str, key_pem: &str) -> io::Result<()> {
    let _guard = lock(&files.key)?;
    renewal::install(files, certificate_pem, key_pem)
}

/// Completes a replacement that a killed command left unfinished, or waits for one in progress.
pub(crate) fn recover(files: &Files) -> io::Result<()> {
    if !renewal::is_installing(files)? {
        return Ok(());
    }
    let _guard = lock(&files.key)?;
    renewal::recover(files)
}

/// Locks the key's directory, because a lock file next to the key would never be removed.
fn lock(key: &Path) -> io::Result<File> {
    let dir = key.parent().filter(|parent| !parent.as_os_str().is_empty());
    let dir = File::open(dir.map_or_else(|| PathBuf::from("."), Path::to_owned))?;
    dir.lock()?;
    Ok(dir)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use boss_base::{
        pki::{CertificateAuthority, Subject},
        tls::Identity,
    };

    use super::*;

    #[test]
    fn concurrent_renewals_and_recoveries_always_leave_a_matching_pair() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let files =
            Files { certificate: path("ann.crt"), key: path("ann.key"), ca: path("ca.crt") };
        let ca = CertificateAuthority::generate("c1").unwrap();
        fs::write(&files.ca, ca.cert_pem()).unwrap();
        let renew = || {
            let subject =
                Subject { common_name: "ann".into(), client_auth: true, ..Subject::default() };
            let issued = ca.issue(&subject).unwrap();
            replace(&files, &issued.cert_pem, &issued.key_pem).unwrap();
        };
        renew();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..10).for_each(|_| renew()));
                scope.spawn(|| (0..40).for_each(|_| recover(&files).unwrap()));
            }
        });
        Identity::load(&files).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3, "nothing is left behind");
    }
}
