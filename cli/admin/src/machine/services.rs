//! Starts and stops a machine's server and node: as systemd units, or as background processes where systemd does not run.

use std::{
    env,
    fs::{self, OpenOptions},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use boss_base::files;
use bossctl_args::Service;
use bossctl_bootstrap::dev::{self, background};
use bossctl_runtime::{Exit, Failure, chain, output};

use super::{Machine, io_failure, setup};

const SERVER_UNIT: &str = include_str!("../../../../docs/systemd/boss-server.service");
const NODE_UNIT: &str = include_str!("../../../../docs/systemd/boss-node.service");
/// Distinguishes a unit that bossctl wrote from an operator's.
const UNIT_HEADER: &str = "# Written by `bossctl cluster up`. Change it with `systemctl edit`.\n";
const PACKAGED_UNITS: [&str; 2] = ["/usr/lib/systemd/system", "/lib/systemd/system"];
/// Matches `TimeoutStopSec` in the units: the agent gives its pods up to a minute.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);
/// A marker file in the node's state directory. If it exists when the agent stops, the agent
/// terminates its pods too.
const STOP_PODS_FILE: &str = "stop-pods";
/// The number of log lines to show: enough for an error and what led to it.
const LAST_LINES: usize = 8;

/// The services of one machine.
pub(crate) struct Services<'a> {
    machine: &'a Machine,
    /// Whether systemd runs them.
    pub(crate) has_systemd: bool,
}

/// Returns the path of a service's binary.
pub(crate) fn binary_path(service: Service) -> Result<PathBuf, Failure> {
    let name = service.binary_name();
    dev::find_program(name).ok_or_else(|| {
        let reason = "not found next to bossctl or in PATH";
        Failure::new(Exit::Failed, format!("cannot find {name}"), reason)
            .with_hint(format!("install the package {name}"))
    })
}

impl<'a> Services<'a> {
    /// Detects systemd as `sd_booted` does.
    #[must_use]
    pub(crate) fn detect(machine: &'a Machine) -> Self {
        let has_systemd = machine.is_standard && Path::new("/run/systemd/system").is_dir();
        Self { machine, has_systemd }
    }

    /// Whether the service is running.
    #[must_use]
    pub(crate) fn is_running(&self, service: Service) -> bool {
        if self.has_systemd {
            systemctl(&["is-active", service.binary_name()]).is_ok()
        } else {
            background::is_running(&self.machine.data, service.short_name()).unwrap_or(false)
        }
    }

    /// Starts the service unless it is running. With systemd, also enables it at boot.
    pub(crate) fn start(&self, service: Service) -> Result<(), Failure> {
        if self.has_systemd {
            install_unit(service)?;
            return systemctl(&["enable", "--now", service.binary_name()]);
        }
        if self.is_running(service) {
            return Ok(());
        }
        let mut command = Command::new(binary_path(service)?);
        command.env("PATH", dev::service_path());
        command.arg("--config").arg(self.machine.config_file(service)).current_dir("/");
        if service == Service::Server && setup::is_initializing(self.machine) {
            command.arg("--initialize");
        }
        // Environment variables would override the configuration file, unlike under systemd.
        for (name, _) in env::vars_os() {
            if name.to_string_lossy().starts_with("BOSS_") && name != "BOSS_DETECT_PROVIDERS" {
                command.env_remove(name);
            }
        }
        let log = self.log_file(service);
        let open = || OpenOptions::new().create(true).append(true).open(&log);
        command.stdin(Stdio::null());
        command.stdout(open().map_err(io_failure(&log))?).stderr(open().map_err(io_failure(&log))?);
        background::start(&self.machine.data, service.short_name(), &mut command)
            .map_err(|error| service_failure("start", service, &error))
    }

    /// Stops the service. Pods keep running.
    pub(crate) async fn stop(&self, service: Service) -> Result<(), Failure> {
        if self.has_systemd {
            return if self.has_unit(service) {
                systemctl(&["stop", service.binary_name()])
            } else {
                Ok(())
            };
        }
        let stopped =
            background::stop(&self.machine.data, service.short_name(), STOP_TIMEOUT).await;
        stopped.map_err(|error| service_failure("stop", service, &error))
    }

    /// Stops the service and its pods, and disables it at boot.
    pub(crate) async fn shut_down(&self, service: Service) -> Result<(), Failure> {
        let request = self.machine.data_directory(Service::Node).join(STOP_PODS_FILE);
        // An agent that has not created its directory yet has no pods.
        let has_pods = service == Service::Node
            && self.is_running(service)
            && request.parent().is_some_and(Path::exists);
        if has_pods {
            fs::write(&request, "").map_err(io_failure(&request))?;
        }
        let stopped = self.stop(service).await;
        if has_pods {
            // The agent removes the file, unless it was killed or is from an earlier release.
            let _ = fs::remove_file(&request);
        }
        stopped?;
        if self.has_unit(service) { systemctl(&["disable", service.binary_name()]) } else { Ok(()) }
    }

    /// Whether the service stopped without `cluster down`, which also disables its unit. Only
    /// detectable with systemd.
    #[must_use]
    pub(crate) fn was_interrupted(&self, service: Service) -> bool {
        self.has_systemd
            && !self.is_running(service)
            && systemctl(&["is-enabled", service.binary_name()]).is_ok()
    }

    /// Returns the command that shows the service's log.
    #[must_use]
    pub(crate) fn log_command(&self, service: Service) -> String {
        if self.has_systemd {
            format!("journalctl -u {}", service.binary_name())
        } else {
            format!("tail {}", self.log_file(service).display())
        }
    }

    /// Returns the last lines of the service's log, each indented and preceded by a line break.
    #[must_use]
    pub(crate) fn last_lines(&self, service: Service) -> String {
        let bytes = if self.has_systemd {
            let mut journal = Command::new("journalctl");
            journal.args([
                "--quiet",
                "--output=cat",
                "--lines=50",
                "--unit",
                service.binary_name(),
            ]);
            journal.output().map(|output| output.stdout)
        } else {
            fs::read(self.log_file(service))
        };
        let bytes = bytes.unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<&str> = text.lines().rev().take(LAST_LINES).collect();
        lines.iter().rev().flat_map(|line| ["\n    ".to_owned(), output::clean(line)]).collect()
    }

    fn has_unit(&self, service: Service) -> bool {
        self.has_systemd && systemctl(&["cat", service.binary_name()]).is_ok()
    }

    fn log_file(&self, service: Service) -> PathBuf {
        self.machine.data.join(format!("{}.log", service.short_name()))
    }
}

/// Writes a unit, unless the operator or a package has provided one.
fn install_unit(service: Service) -> Result<(), Failure> {
    let name = format!("{}.service", service.binary_name());
    let path = Path::new("/etc/systemd/system").join(&name);
    let existing = fs::read_to_string(&path).ok();
    if existing.as_ref().is_some_and(|text| !text.starts_with(UNIT_HEADER)) {
        return Ok(());
    }
    let is_packaged = PACKAGED_UNITS.iter().any(|units| Path::new(units).join(&name).exists());
    let desired = if is_packaged { None } else { Some(unit(service, &binary_path(service)?)) };
    if desired == existing {
        return Ok(());
    }
    let changed = match desired {
        Some(text) => files::write_atomic(&path, text.as_bytes(), files::PUBLIC),
        None => fs::remove_file(&path),
    };
    changed.map_err(io_failure(&path))?;
    systemctl(&["daemon-reload"])
}

fn unit(service: Service, program: &Path) -> String {
    let template = match service {
        Service::Server => SERVER_UNIT,
        Service::Node => NODE_UNIT,
    };
    let quoted = format!("ExecStart=\"{}\"", program.display().to_string().replace('%', "%%"));
    let default_line = format!("ExecStart={}", service.binary_name());
    format!("{UNIT_HEADER}{}", template.replace(&default_line, &quoted))
}

fn systemctl(args: &[&str]) -> Result<(), Failure> {
    let reason = match Command::new("systemctl").args(args).stdin(Stdio::null()).output() {
        Ok(result) if result.status.success() => return Ok(()),
        Ok(result) => output::clean(String::from_utf8_lossy(&result.stderr).trim()),
        Err(error) => error.to_string(),
    };
    Err(Failure::new(Exit::Failed, format!("systemctl {} failed", args.join(" ")), reason))
}

fn service_failure(verb: &str, service: Service, error: &dev::Error) -> Failure {
    Failure::new(Exit::Failed, format!("cannot {verb} {}", service.binary_name()), chain(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_starts_the_program_where_it_was_found() {
        for service in Service::ALL {
            let text = unit(service, Path::new("/opt/my 100%/boss"));
            let start = format!(
                "\nExecStart=\"/opt/my 100%%/boss\" --config /etc/boss/{}.toml",
                service.short_name()
            );
            assert!(text.starts_with(UNIT_HEADER) && text.contains(&start), "{text}");
        }
    }
}
