//! Checks the server and the node that are configured on this machine: whether they are running,
//! and their certificates.

use std::{fs, io};

use boss_base::clock::{Clock, SystemClock};
use bossctl_args::Service;
use bossctl_bootstrap::dev::{self, Health};
use bossctl_runtime::output;

use super::{Check, Finding};
use crate::machine::{Machine, services::Services};

pub(super) async fn check(machine: &Machine) -> Vec<Finding> {
    let listed = fs::read_dir(&machine.config);
    if listed.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied) {
        return vec![Check("services").needs_root(), Check("certificates").needs_root()];
    }
    let configured = machine.services();
    if configured.is_empty() {
        let message = format!("{} configures no server and no node", machine.config.display());
        return vec![Check("services").skipped(message, machine.command_line("cluster up"))];
    }
    let now = i64::try_from(SystemClock.unix_seconds()).unwrap_or(i64::MAX);
    let mut findings = Vec::new();
    for service in &configured {
        findings.push(check_running(machine, *service).await);
    }
    for service in configured {
        let validity = machine
            .certificate(service)
            .map(|certificate| (certificate.not_before, certificate.not_after));
        findings.push(check_certificate(service, validity, now));
    }
    findings
}

async fn check_running(machine: &Machine, service: Service) -> Finding {
    let check = Check("services");
    let program = service.binary_name();
    let services = Services::detect(machine);
    let health = match machine.string_setting(service, "listen.http") {
        Some(address) => Some(dev::ready(&address).await),
        None => None,
    };
    let log = services.log_command(service);
    match health {
        Some(Health::Ready) => check.ok(format!("{program} is ready")),
        Some(Health::NotReady(reason)) => check.error(
            format!("{program} is not ready ({reason})"),
            format!("make sure that a majority of the servers runs, and read {log}"),
        ),
        _ if !services.is_running(service) => check.error(
            format!("{program} is not running"),
            format!("{}; {log} shows why it stopped", machine.command_line("cluster up")),
        ),
        Some(Health::Unreachable(reason)) => {
            check.error(format!("{program} is unreachable ({reason})"), log)
        }
        None => check.ok(format!("{program} is running")),
    }
}

/// Checks a certificate's validity period, given as its first and last second.
fn check_certificate(service: Service, validity: Option<(i64, i64)>, now: i64) -> Finding {
    let check = Check("certificates");
    let role = service.short_name();
    let replace = match service {
        Service::Server => "issue a new one with bossctl certs issue, and copy it to tls/",
        Service::Node => "join again with bossctl node join, in the same directory",
    };
    let Some((first, last)) = validity else {
        let fix = format!("check tls.certificate in {role}.toml, or {replace}");
        return check.error(format!("the {role}'s certificate cannot be read"), fix);
    };
    let not_before = output::rfc3339(first);
    let not_after = output::rfc3339(last);
    if now < first {
        check.error(
            format!("the {role}'s certificate is valid only from {not_before}"),
            "set the clock",
        )
    } else if now >= last {
        let fix =
            format!("sudo bossctl cluster up, if this machine created the cluster; else {replace}");
        check.error(format!("the {role}'s certificate expired at {not_after}"), fix)
    } else if last - now < (last - first) / 4 {
        check.warning(
            format!("the {role}'s certificate was not renewed, and expires at {not_after}"),
            "start a server that has the CA key (pki.ca_key in server.toml)",
        )
    } else {
        check.ok(format!("the {role}'s certificate is valid until {not_after}"))
    }
}

#[cfg(test)]
mod tests {
    use super::{super::Status, *};

    #[test]
    fn a_certificate_is_reported_outside_its_validity_and_in_its_last_quarter() {
        let status = |now| check_certificate(Service::Node, Some((100, 200)), now).status;
        let expected = [Status::Error, Status::Ok, Status::Ok, Status::Warning, Status::Error];
        assert_eq!([99, 100, 175, 176, 200].map(status), expected);
        assert_eq!(check_certificate(Service::Server, None, 0).status, Status::Error);
    }
}
