//! `bossctl certs renew`: another certificate for the person whose certificate the context logs in with. The key is made
//! here and never leaves; nobody has to be at the desk where the first one was made.

use std::time::Duration;

use boss_base::{
    pki::CertificateRequest,
    tls::{Document, Documents, Identity},
};
use boss_proto::v1::RenewUserCertificateRequest;

use crate::{
    args::{self, Global},
    certificate,
    context::Contexts,
    failure::{Exit, Failure, chain},
    output,
    session::{Chosen, Session},
    terminal,
};

const WHAT: &str = "cannot renew your certificate";

pub(super) async fn run(args: &args::RenewCertificate, global: &Global) -> Result<Exit, Failure> {
    let chosen = Chosen::load(global)?;
    let Some(files) = certificate::files(&chosen.context) else {
        return Err(no_certificate(&chosen.name));
    };
    let session = Session::open(global)?;
    follow_authorities(&chosen, &session).await?;
    let own = session.client.certificate().ok_or_else(|| no_certificate(&chosen.name))?;
    let fresh = CertificateRequest::generate(&own.common_name, &[]).map_err(failed)?;
    let request = RenewUserCertificateRequest {
        certificate_request: fresh.der.into(),
        lifetime_seconds: args.lifetime.as_ref().map_or(0, seconds),
    };
    let answer =
        terminal::waiting("renewing", session.client.renew_user_certificate(request)).await;
    let certificate_pem = answer.map_err(|error| Failure::from_client(WHAT, &error))?;

    // What does not fit must not take the place of what does.
    let held = |pem: &str| Document::Held(pem.as_bytes().to_vec());
    let own = Some((held(&certificate_pem), held(&fresh.key_pem)));
    let identity = Identity::open(Documents { own, ca: held(&session.client.authorities_pem()) })
        .map_err(failed)?;
    certificate::replace(&files, &certificate_pem, &fresh.key_pem).map_err(failed)?;
    if let Some(fresh) = identity.certificate() {
        let name = output::clean(&fresh.common_name);
        let until = output::rfc3339(fresh.not_after);
        terminal::print(&format!("the certificate of {name} is valid until {until}\n"));
    }
    Ok(Exit::Ok)
}

/// Writes down whom the cluster says to believe: people have no agent that would do it for them.
async fn follow_authorities(chosen: &Chosen, session: &Session) -> Result<(), Failure> {
    let trust = session.client.trust().await.map_err(|error| Failure::from_client(WHAT, &error))?;
    if !trust.authorities_pem.is_empty()
        && Contexts::keep_authorities(&chosen.path, &chosen.name, &trust.authorities_pem)?
    {
        terminal::note(&format!("context {} now trusts the same CAs as the cluster", chosen.name));
    }
    Ok(())
}

fn no_certificate(name: &str) -> Failure {
    Failure::bad_input(WHAT, format!("context {name} logs in with a token"))
        .or_next("bossctl login, or another context: bossctl context list")
}

fn failed(error: impl std::error::Error) -> Failure {
    Failure::new(Exit::Failed, WHAT, chain(&error))
}

fn seconds(lifetime: &Duration) -> u32 {
    u32::try_from(lifetime.as_secs()).unwrap_or(u32::MAX)
}
