//! Replaces certificates that expired while the machine was off, because the services renew only
//! valid certificates.

use boss_base::tls::{Files, renewal};
use bossctl_args::Service;
use bossctl_bootstrap::provision::{self, Cluster};
use bossctl_runtime::{Failure, terminal};

use crate::machine::{Machine, io_failure, services::Services};

/// Stops a service whose certificate has expired, and issues a new one. Only the machine that
/// created the cluster can issue certificates.
pub(super) async fn replace_expired(
    service: Service,
    machine: &Machine,
    services: &Services<'_>,
) -> Result<(), Failure> {
    if !provision::exists(&machine.cluster_directory()) {
        return Ok(());
    }
    let path = |key: &str| machine.path(service, key);
    let (Some(certificate), Some(key), Some(ca)) =
        (path("tls.certificate"), path("tls.key"), path("tls.ca"))
    else {
        return Ok(());
    };
    let Some(expired) = provision::read_if_expired(&certificate) else { return Ok(()) };
    let cluster = Cluster::open(&machine.cluster_directory())?;
    let Some(issued) = cluster.reissue_certificate(&expired.uris)? else { return Ok(()) };
    services.stop(service).await?;
    let files = Files { certificate, key, ca };
    renewal::install_with_fallback(&files, &issued.cert_pem, &issued.key_pem)
        .map_err(io_failure(&files.certificate))?;
    terminal::note(&format!(
        "the {}'s certificate had expired, and was replaced",
        service.short_name()
    ));
    Ok(())
}
