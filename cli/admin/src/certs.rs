//! `bossctl certs`: shows certificates and their expiry, renews the caller's, issues server
//! certificates, revokes certificates, and rotates the CA.

mod issuing;
mod renewing;
mod rotation;

use boss_base::{
    clock::{Clock, SystemClock},
    pki,
    tls::PeerCertificate,
};
use boss_proto::v1;
use bossctl_args::{self as args, ReportFormat};
use bossctl_runtime::{Exit, Failure, Global, Session, output, terminal};

use crate::id_prefix;

/// The number of hex digits in the shortest serial that the cluster issues.
const SERIAL_DIGITS_MIN: usize = 2 * pki::SERIAL_BYTES;

pub(super) async fn run(args: args::Certs, global: &Global) -> Result<Exit, Failure> {
    let session = || Session::open(global);
    match args {
        args::Certs::Renew(args) => renewing::run(&args, global).await,
        args::Certs::Issue(args) => issuing::run(&args, global).await,
        args::Certs::Status { output } => status(output, &session()?).await,
        args::Certs::Revoke(args) => revoke(args, &session()?).await,
        args::Certs::RotateCa(args::RotateCa::Begin(directory)) => {
            rotation::begin(&directory.dir, &session()?).await
        }
        args::Certs::RotateCa(args::RotateCa::Switch(directory)) => {
            rotation::switch(&directory.dir, &session()?).await
        }
        args::Certs::RotateCa(args::RotateCa::Finish(directory)) => {
            rotation::finish(&directory.dir, &session()?).await
        }
    }
}

async fn status(format: ReportFormat, session: &Session) -> Result<Exit, Failure> {
    let status = terminal::with_spinner("querying", session.client.certificates()).await;
    let status =
        status.map_err(|error| Failure::from_client("cannot get the certificates", &error))?;
    terminal::print(&match format {
        ReportFormat::Json => format!("{:#}\n", serde_json::json!(status)),
        ReportFormat::Table => {
            table(&status, session.client.certificate().as_deref(), SystemClock.unix_seconds())
        }
    });
    Ok(Exit::Ok)
}

/// Formats the status. `caller_cert` is the caller's certificate, which the servers do not track.
fn table(
    status: &v1::CertificatesStatusResponse,
    caller_cert: Option<&PeerCertificate>,
    now_s: u64,
) -> String {
    let rows = status.certificates.iter().map(|certificate| certificate_row(certificate, now_s));
    let certificates: Vec<_> =
        rows.chain(caller_cert.map(|caller_cert| caller_row(caller_cert, now_s))).collect();
    let authorities: Vec<_> =
        status.authorities.iter().map(|authority| ca_row(authority, now_s)).collect();
    let alarms: String =
        status.alarms.iter().map(|alarm| format!("alarm: {}\n", output::clean(alarm))).collect();
    format!(
        "{}\n{}{}{alarms}",
        output::plain(&["HOLDER", "SERIAL", "UNTIL", "LEFT", "CA", "NOTE"], &certificates),
        output::plain(&["CA", "NAME", "UNTIL", "LEFT", "SIGNS", "KEY-ON"], &authorities),
        if alarms.is_empty() { "" } else { "\n" },
    )
}

fn certificate_row(certificate: &v1::CertificateStatus, now_s: u64) -> Vec<String> {
    let note = if certificate.revoked {
        "revoked".to_owned()
    } else {
        output::clean(&certificate.problem)
    };
    vec![
        format!("{}/{}", certificate.holder, output::clean(&certificate.name)),
        certificate.serial.clone(),
        expiry_text(certificate.not_after.as_ref().map(|time| time.seconds)),
        remaining_text(certificate.not_after.as_ref().map(|time| time.seconds), now_s),
        short_id(&certificate.authority),
        note,
    ]
}

fn caller_row(caller_cert: &PeerCertificate, now_s: u64) -> Vec<String> {
    vec![
        format!("user/{}", output::clean(&caller_cert.common_name)),
        caller_cert.serial.clone(),
        expiry_text(Some(caller_cert.not_after)),
        remaining_text(Some(caller_cert.not_after), now_s),
        short_id(&caller_cert.issuer_key_id),
        "yours; renew it with bossctl certs renew".to_owned(),
    ]
}

fn ca_row(authority: &v1::AuthorityStatus, now_s: u64) -> Vec<String> {
    let signers =
        authority.signers.iter().map(|id| format!("server {id}")).collect::<Vec<_>>().join(", ");
    vec![
        short_id(&authority.id),
        output::clean(&authority.name),
        expiry_text(authority.not_after.as_ref().map(|time| time.seconds)),
        remaining_text(authority.not_after.as_ref().map(|time| time.seconds), now_s),
        if authority.issuing { "yes" } else { "no" }.to_owned(),
        signers,
    ]
}

fn expiry_text(seconds: Option<i64>) -> String {
    seconds.filter(|seconds| *seconds > 0).map(output::rfc3339).unwrap_or_default()
}

fn remaining_text(seconds: Option<i64>, now_s: u64) -> String {
    let Some(expires_s) =
        seconds.and_then(|seconds| u64::try_from(seconds).ok()).filter(|seconds| *seconds > 0)
    else {
        return String::new();
    };
    let remaining_s = expires_s.saturating_sub(now_s);
    match remaining_s {
        0 => "expired".to_owned(),
        1..=7_199 => format!("{remaining_s}s"),
        7_200..=172_799 => format!("{}h", remaining_s / 3_600),
        _ => format!("{}d", remaining_s / 86_400),
    }
}

/// Abbreviates a CA's ID to a prefix that is long enough to be unique.
fn short_id(id: &str) -> String {
    id.chars().take(12).collect()
}

async fn revoke(args: args::RevokeCertificates, session: &Session) -> Result<Exit, Failure> {
    let action = "cannot revoke";
    let node_name = args.node.unwrap_or_default();
    let serial = match args.serial.as_deref().map(normalize_serial) {
        Some(serial) => resolve_serial(serial, session).await?,
        None => String::new(),
    };
    let request =
        v1::RevokeCertificatesRequest { serial, node_name: node_name.clone(), reason: args.reason };
    let revoked =
        terminal::with_spinner("revoking", session.client.revoke_certificates(request)).await;
    let revoked = revoked.map_err(|error| Failure::from_client(action, &error))?;
    terminal::print(&format_revocation(&revoked, &node_name));
    Ok(Exit::Ok)
}

/// Expands a serial prefix. A full serial is accepted as it is, because the cluster does not track
/// user certificates. An unknown prefix is an error, since revoking it would have no effect.
async fn resolve_serial(serial: String, session: &Session) -> Result<String, Failure> {
    if serial.len() >= SERIAL_DIGITS_MIN {
        return Ok(serial);
    }
    let action = format!("cannot revoke certificate {:?}", output::clean(&serial));
    let status = terminal::with_spinner("querying", session.client.certificates()).await;
    let status = status.map_err(|error| Failure::from_client(&*action, &error))?;
    let serials: Vec<&str> =
        status.certificates.iter().map(|certificate| &*certificate.serial).collect();
    let full_serial = id_prefix::find(&serial, &serials).map(str::to_owned);
    full_serial.map_err(|error| {
        Failure::new(Exit::NotFound, action, error)
            .with_hint("bossctl certs status lists server and node certificates; for others, give the full serial")
    })
}

/// Normalizes a serial, which other tools show in upper case and with colons.
fn normalize_serial(serial: &str) -> String {
    serial.replace(':', "").to_ascii_lowercase()
}

/// Formats the result of a revocation. Revoking a node also covers certificates issued offline,
/// whose serials the cluster does not know.
fn format_revocation(revoked: &v1::RevokeCertificatesResponse, node_name: &str) -> String {
    let holder = match &*revoked.holder {
        "" => "not held by any server or node".to_owned(),
        holder => output::clean(holder),
    };
    let line = |serial| format!("certificate {} revoked ({holder})\n", output::clean(serial));
    let lines = revoked.serials.iter().map(|serial| line(serial));
    let node_line = (!node_name.is_empty())
        .then(|| format!("all certificates issued to node {node_name} so far are revoked\n"));
    lines.chain(node_line).collect()
}

#[cfg(test)]
mod tests {
    use boss_base::tls::testing;

    use super::*;

    #[test]
    fn the_table_shows_holders_expiry_and_problems() {
        let node_certificate = v1::CertificateStatus {
            holder: "node".to_owned(),
            name: "n1".to_owned(),
            serial: "0a".to_owned(),
            not_after: serde_json::from_value(output::rfc3339(1_000_000 + 3 * 86_400).into())
                .expect("the JSON has the expected shape"),
            authority: "abcdefabcdefabcdef".to_owned(),
            ..v1::CertificateStatus::default()
        };
        let unknown = v1::CertificateStatus {
            holder: "server".to_owned(),
            name: "2".to_owned(),
            problem: "no answer".to_owned(),
            ..v1::CertificateStatus::default()
        };
        let text = table(
            &v1::CertificatesStatusResponse {
                certificates: vec![node_certificate, unknown],
                authorities: vec![v1::AuthorityStatus {
                    id: "abcdef".into(),
                    signers: vec![1],
                    ..Default::default()
                }],
                alarms: vec!["something".to_owned()],
            },
            Some(&PeerCertificate {
                common_name: "ann".to_owned(),
                ..testing::certificate("a", 0, 1_007_200)
            }),
            1_000_000,
        );
        for expected in [
            "node/n1",
            "0a",
            "3d",
            "abcdefabcdef ",
            "server/2",
            "no answer",
            "server 1",
            "alarm: something",
            "user/ann",
            "2h",
        ] {
            assert!(text.contains(expected), "{expected}: {text}");
        }
        assert_eq!(remaining_text(Some(1_000_060), 1_000_000), "60s");
        assert_eq!(remaining_text(Some(999_999), 1_000_000), "expired");
    }

    #[test]
    fn serials_are_normalized_and_revoking_a_node_covers_unknown_certificates() {
        assert_eq!(normalize_serial("4A:0b:FF"), "4a0bff");
        let revoked = |serials: &[&str], holder: &str| v1::RevokeCertificatesResponse {
            serials: serials.iter().map(ToString::to_string).collect(),
            holder: holder.to_owned(),
        };
        assert_eq!(
            format_revocation(&revoked(&["4a"], "node/n2"), ""),
            "certificate 4a revoked (node/n2)\n"
        );
        let unknown = format_revocation(&revoked(&["4a"], ""), "");
        assert_eq!(unknown, "certificate 4a revoked (not held by any server or node)\n");
        assert_eq!(
            format_revocation(&revoked(&[], "node/n1"), "n1"),
            "all certificates issued to node n1 so far are revoked\n"
        );
    }
}
