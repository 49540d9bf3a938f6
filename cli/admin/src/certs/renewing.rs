//! `bossctl certs renew`: renews the client certificate of the context. The new key is generated
//! locally and never sent, and the CA key is not needed.

use std::time::Duration;

use boss_base::{
    pki::CertificateRequest,
    tls::{Identity, PemSource, PemSources},
};
use boss_proto::v1::RenewUserCertificateRequest;
use bossctl_args as args;
use bossctl_bootstrap::context::Contexts;
use bossctl_runtime::{
    Exit, Failure, Global, SelectedContext, Session, certificate, chain, output, terminal,
};

const ACTION: &str = "cannot renew your certificate";

pub(super) async fn run(args: &args::RenewCertificate, global: &Global) -> Result<Exit, Failure> {
    let selected = SelectedContext::load(global)?;
    let Some(files) = certificate::files(&selected.context) else {
        return Err(no_certificate(&selected.name));
    };
    let session = Session::open(global)?;
    update_ca_bundle(&selected, &session).await?;
    let current = session.client.certificate().ok_or_else(|| no_certificate(&selected.name))?;
    let csr = CertificateRequest::generate(&current.common_name, &[]).map_err(renewal_failure)?;
    let request = RenewUserCertificateRequest {
        certificate_request: csr.der.into(),
        lifetime_seconds: args.lifetime.as_ref().map_or(0, seconds),
    };
    let response =
        terminal::with_spinner("renewing", session.client.renew_user_certificate(request)).await;
    let certificate_pem = response.map_err(|error| Failure::from_client(ACTION, &error))?;

    // Validate the new pair before it replaces the working one.
    let in_memory = |pem: &str| PemSource::Memory(pem.as_bytes().to_vec());
    let cert_and_key = Some((in_memory(&certificate_pem), in_memory(&csr.key_pem)));
    let identity = Identity::open(PemSources {
        own: cert_and_key,
        ca: in_memory(&session.client.authorities_pem()),
    })
    .map_err(renewal_failure)?;
    certificate::replace(&files, &certificate_pem, &csr.key_pem).map_err(renewal_failure)?;
    if let Some(renewed) = identity.certificate() {
        let name = output::clean(&renewed.common_name);
        let expiry = output::rfc3339(renewed.not_after);
        terminal::print(&format!("the certificate of {name} is valid until {expiry}\n"));
    }
    Ok(Exit::Ok)
}

/// Saves the cluster's current CA bundle in the context. Users have no agent that would do this for
/// them.
async fn update_ca_bundle(selected: &SelectedContext, session: &Session) -> Result<(), Failure> {
    let trust =
        session.client.trust().await.map_err(|error| Failure::from_client(ACTION, &error))?;
    if !trust.authorities_pem.is_empty()
        && Contexts::save_ca_bundle(&selected.path, &selected.name, &trust.authorities_pem)?
    {
        terminal::note(&format!(
            "context {} now trusts the same CAs as the cluster",
            selected.name
        ));
    }
    Ok(())
}

fn no_certificate(name: &str) -> Failure {
    Failure::bad_input(ACTION, format!("context {name} logs in with a token"))
        .with_hint("bossctl login, or another context: bossctl context list")
}

fn renewal_failure(error: impl std::error::Error) -> Failure {
    Failure::new(Exit::Failed, ACTION, chain(&error))
}

fn seconds(lifetime: &Duration) -> u32 {
    u32::try_from(lifetime.as_secs()).unwrap_or(u32::MAX)
}
