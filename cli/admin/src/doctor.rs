//! `bossctl doctor`: checks this machine and the cluster, and suggests a fix for each finding.
//! Read-only.

mod classes;
mod cluster;
mod firewall;
mod host;
#[cfg(target_os = "linux")]
mod installation;
#[cfg(target_os = "linux")]
mod readiness;
mod routes;
#[cfg(target_os = "linux")]
mod swap;

use bossctl_args::{self as args, DoctorScope, ReportFormat, Service};
use bossctl_bootstrap::dev;
use bossctl_runtime::{Exit, Failure, Global, Session, contexts_path, output, terminal};
use serde::Serialize;

use crate::machine::Machine;

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Status {
    Ok,
    /// The check could not run, or the feature is optional and not set up.
    Skipped,
    Warning,
    Error,
}

/// One line of the report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Finding {
    check: String,
    status: Status,
    message: String,
    /// The suggested fix. `None` only for `Ok`.
    #[serde(skip_serializing_if = "Option::is_none")]
    fix: Option<String>,
}

/// A named check, which builds its findings.
#[derive(Debug, Clone, Copy)]
struct Check<'a>(&'a str);

impl Check<'_> {
    fn ok(self, message: impl Into<String>) -> Finding {
        Finding { check: self.0.to_owned(), status: Status::Ok, message: message.into(), fix: None }
    }

    fn finding(
        self,
        status: Status,
        message: impl Into<String>,
        fix: impl Into<String>,
    ) -> Finding {
        Finding { status, fix: Some(fix.into()), ..self.ok(message) }
    }

    fn skipped(self, message: impl Into<String>, fix: impl Into<String>) -> Finding {
        self.finding(Status::Skipped, message, fix)
    }

    fn warning(self, message: impl Into<String>, fix: impl Into<String>) -> Finding {
        self.finding(Status::Warning, message, fix)
    }

    fn error(self, message: impl Into<String>, fix: impl Into<String>) -> Finding {
        self.finding(Status::Error, message, fix)
    }

    fn needs_root(self) -> Finding {
        self.skipped("this check requires root", "sudo bossctl doctor")
    }
}

/// Returns `problems`, or `otherwise` if there are none.
fn problems_or(problems: Vec<Finding>, otherwise: Finding) -> Vec<Finding> {
    if problems.is_empty() { vec![otherwise] } else { problems }
}

#[derive(Debug, Default, Serialize)]
struct Report {
    machine: Vec<Finding>,
    cluster: Vec<Finding>,
}

pub(super) async fn run(args: &args::Doctor, global: &Global) -> Result<Exit, Failure> {
    let machine = Machine::from_args(&args.directory)?;
    let mut report = Report::default();
    let mut has_context = false;
    if args.scope != Some(DoctorScope::Machine) {
        report.cluster = match Session::open(global) {
            Ok(session) => {
                has_context = true;
                terminal::with_spinner("checking the cluster", Box::pin(cluster::check(&session)))
                    .await
            }
            Err(failure) if args.scope.is_some() => return Err(failure),
            Err(failure) => vec![context_finding(failure, global)],
        };
    }
    let is_workstation = has_context
        && machine.services().is_empty()
        && Service::ALL.iter().all(|service| dev::find_program(service.binary_name()).is_none());
    if cfg!(not(target_os = "linux")) {
        report.machine = vec![Check("system").ok("a workstation: servers and nodes need Linux")];
    } else if args.scope.map_or(!is_workstation, |scope| scope == DoctorScope::Machine) {
        report.machine = host::check(&machine);
        #[cfg(target_os = "linux")]
        report.machine.extend(installation::check(&machine).await);
        #[cfg(target_os = "linux")]
        report.machine.extend(readiness::check(&machine).await);
        // Look for provider binaries locally only if no agent reported on the sandbox classes,
        // because the agents' reports are more reliable.
        if !report.cluster.iter().any(|finding| finding.check.starts_with(classes::PREFIX)) {
            report.machine.extend(classes::check_on_machine(&machine));
        }
    }
    terminal::print(&match args.output {
        ReportFormat::Json => format!("{:#}\n", serde_json::json!(report)),
        ReportFormat::Table => report.text(),
    });
    Ok(if report.count(Status::Error) > 0 { Exit::Failed } else { Exit::Ok })
}

/// Prints the host problems that will keep pods from working on this machine, and advice on swap.
#[cfg(target_os = "linux")]
pub(super) async fn warn_about_problems(machine: &Machine) {
    let findings = [host::check(machine), readiness::check(machine).await].concat();
    for finding in &findings {
        let level = match finding.status {
            Status::Warning | Status::Error => "warning",
            Status::Skipped if finding.check == swap::NAME => "note",
            Status::Skipped | Status::Ok => continue,
        };
        let fix = output::clean(finding.fix.as_deref().unwrap_or_default());
        terminal::note(&format!("{level}: {}\n  fix: {fix}", output::clean(&finding.message)));
    }
}

/// A missing context is normal on a new machine and on a node, but a broken one is an error.
fn context_finding(failure: Failure, global: &Global) -> Finding {
    let has_file = contexts_path(global).is_ok_and(|path| path.exists());
    let status = if has_file { Status::Error } else { Status::Skipped };
    let hint = failure.hint.unwrap_or_else(|| "bossctl context list".to_owned());
    Check("context").finding(status, failure.reason, hint.replace("\n   or: ", "; or "))
}

impl Report {
    fn count(&self, status: Status) -> usize {
        self.machine.iter().chain(&self.cluster).filter(|finding| finding.status == status).count()
    }

    fn text(&self) -> String {
        let all = self.machine.iter().chain(&self.cluster);
        let width = all.map(|finding| finding.check.len()).max().unwrap_or_default();
        let mut text = String::new();
        for (heading, findings) in [("Machine", &self.machine), ("Cluster", &self.cluster)] {
            if findings.is_empty() {
                continue;
            }
            text.push_str(&format!("{heading}\n"));
            for Finding { check, status, message, fix } in findings {
                let status = format!("{status:?}").to_lowercase();
                let check = output::clean(check);
                let message = output::clean(message);
                text.push_str(&format!("  {status:7}  {check:width$}  {message}\n"));
                if let Some(fix) = fix {
                    let fix = output::clean(fix);
                    text.push_str(&format!("  {:7}  {:width$}  fix: {fix}\n", "", ""));
                }
            }
            text.push('\n');
        }
        let errors = self.count(Status::Error);
        let warnings = self.count(Status::Warning);
        format!("{text}errors: {errors}, warnings: {warnings}\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_puts_each_fix_below_its_finding_and_escapes_text_from_nodes() {
        let report = Report {
            machine: vec![Check("kernel").ok("6.1")],
            cluster: vec![Check("nodes").error("a\u{1b}[2J", "start it")],
        };
        let expected = "Machine\n  ok       kernel  6.1\n\nCluster\n  error    nodes   a\\u{1b}[2J\n                   \
                        fix: start it\n\nerrors: 1, warnings: 0\n";
        assert_eq!(report.text(), expected);
    }
}
