//! Translates the resource, security and restart options of `HostConfig`. Pure.

use std::collections::BTreeMap;

use boss_proto::v1;
use serde::Deserialize;
use serde_json::Value;

use crate::error::{Error, Result};

/// The options that the client itself, attach, networks, ports or mounts take care of.
const HANDLED_ELSEWHERE: [&str; 16] = [
    "ContainerIDFile",
    "ConsoleSize",
    "NetworkMode",
    "Links",
    "ExtraHosts",
    "Dns",
    "DnsOptions",
    "DnsSearch",
    "PortBindings",
    "PublishAllPorts",
    "Binds",
    "Mounts",
    "Tmpfs",
    "VolumesFrom",
    "VolumeDriver",
    "ShmSize",
];
/// The requests of a container that has only limits. Docker does not reserve limits either.
const REQUEST_MILLIS: u64 = 10;
const REQUEST_BYTES: u64 = 32 << 20;
/// The kernel's default CFS period, in microseconds.
const CPU_PERIOD: u64 = 100_000;
/// After this long the cluster removes an exited `--rm` container, if `bossctl serve` has not.
const AUTO_REMOVE_SECONDS: u32 = 300;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct HostConfig {
    auto_remove: bool,
    restart_policy: RestartPolicy,
    init: bool,
    runtime: String,
    log_config: LogConfig,
    memory: u64,
    memory_reservation: u64,
    memory_swap: i64,
    nano_cpus: u64,
    cpu_quota: i64,
    cpu_period: Option<u64>,
    cpu_shares: u64,
    storage_opt: BTreeMap<String, String>,
    ulimits: Vec<Ulimit>,
    devices: Vec<Value>,
    device_requests: Vec<Value>,
    privileged: bool,
    readonly_rootfs: bool,
    cap_add: Vec<String>,
    cap_drop: Vec<String>,
    security_opt: Vec<String>,
    group_add: Vec<String>,
    sysctls: BTreeMap<String, String>,
    pid_mode: String,
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RestartPolicy {
    name: String,
    maximum_retry_count: u32,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct LogConfig {
    r#type: String,
    config: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Ulimit {
    name: String,
    soft: i64,
    hard: i64,
}

fn refuse<T>(option: &str, next_step: &str) -> Result<T> {
    Err(Error::unsupported(format!("HostConfig.{option}"), next_step))
}

/// Whether the value asks for what every pod gets.
fn is_default(name: &str, value: &Value) -> bool {
    match name {
        "MemorySwappiness" | "PidsLimit" => *value == -1,
        "Isolation" => *value == "default",
        "CgroupnsMode" | "IpcMode" => *value == "private",
        _ => false,
    }
}

impl HostConfig {
    /// Refuses the options that have no translation, including those of future API versions.
    pub(super) fn check(&self) -> Result<()> {
        for (name, value) in &self.others {
            if !HANDLED_ELSEWHERE.contains(&name.as_str()) && !is_default(name, value) {
                return refuse(name, "remove the option");
            }
        }
        let LogConfig { r#type: driver, config } = &self.log_config;
        if !["", "json-file", "local"].contains(&driver.as_str()) {
            return refuse(&format!("LogConfig.Type {driver:?}"), "use json-file");
        }
        if let Some(name) = config.keys().find(|key| *key != "max-size" && *key != "max-file") {
            return refuse(&format!("LogConfig.Config.{name}"), "remove the option");
        }
        if let Some(name) = self.storage_opt.keys().find(|key| *key != "size") {
            return refuse(&format!("StorageOpt.{name}"), "set only size");
        }
        match self.pid_mode.as_str() {
            "" | "host" => Ok(()),
            mode => refuse(&format!("PidMode {mode:?}"), "use docker exec"),
        }
    }

    /// Names the upper bounds that the node replaces with its own.
    pub(super) fn warnings(&self) -> Vec<&'static str> {
        let allows_swap = self.memory_swap.cast_unsigned() > self.memory && self.memory > 0;
        let swap =
            allows_swap.then_some("MemorySwap: a container gets no swap beyond its memory limit");
        let rotates = !self.log_config.config.is_empty();
        let logs = rotates.then_some("LogConfig: logs are rotated by the limits of the node");
        swap.into_iter().chain(logs).collect()
    }

    pub(super) fn apply(&self, spec: &mut v1::PodSpec, main: &mut v1::Container) -> Result<()> {
        self.apply_restart_policy(spec)?;
        self.apply_pod_security(spec)?;
        self.apply_security(main.security_context.get_or_insert_default())?;
        if self.runtime != crate::system::DEFAULT_RUNTIME {
            spec.runtime_class_name.clone_from(&self.runtime);
        }
        main.init = Some(self.init);
        main.resources = self.resources()?;
        // -1 becomes RLIM_INFINITY.
        main.rlimits.extend(self.ulimits.iter().map(|limit| v1::Rlimit {
            r#type: limit.name.clone(),
            soft: limit.soft.cast_unsigned(),
            hard: limit.hard.cast_unsigned(),
        }));
        Ok(())
    }

    fn apply_restart_policy(&self, spec: &mut v1::PodSpec) -> Result<()> {
        let policy = match self.restart_policy.name.as_str() {
            "" | "no" => "Never",
            _ if self.auto_remove => {
                return Err(Error::invalid("AutoRemove and RestartPolicy conflict: set only one"));
            }
            "always" | "unless-stopped" => "Always",
            "on-failure" => "OnFailure",
            other => {
                let choices = "use no, always, unless-stopped or on-failure";
                return refuse(&format!("RestartPolicy {other:?}"), choices);
            }
        };
        spec.restart_policy = policy.to_owned();
        spec.restart_limit = self.restart_policy.maximum_retry_count;
        spec.ttl_seconds_after_finished = self.auto_remove.then_some(AUTO_REMOVE_SECONDS);
        Ok(())
    }

    fn apply_pod_security(&self, spec: &mut v1::PodSpec) -> Result<()> {
        spec.host_pid = self.pid_mode == "host";
        for group in &self.group_add {
            let Ok(gid) = group.parse() else {
                return refuse(&format!("GroupAdd {group:?}"), "use the group's number");
            };
            spec.security_context.get_or_insert_default().supplemental_groups.push(gid);
        }
        for (name, value) in self.sysctls.clone() {
            spec.security_context.get_or_insert_default().sysctls.push(v1::Sysctl { name, value });
        }
        for device in &self.devices {
            let path = device["PathOnHost"].as_str().unwrap_or_default();
            if device["PathInContainer"] != path || device["CgroupPermissions"] != "rwm" {
                return refuse("Devices with another path or permissions", "use --device PATH");
            }
            spec.security.get_or_insert_default().host_devices.push(path.to_owned());
        }
        Ok(())
    }

    fn apply_security(&self, context: &mut v1::SecurityContext) -> Result<()> {
        context.privileged = self.privileged.then_some(true);
        context.read_only_root_filesystem = self.readonly_rootfs.then_some(true);
        if !self.cap_add.is_empty() || !self.cap_drop.is_empty() {
            let name = |name: &String| name.to_uppercase().trim_start_matches("CAP_").to_owned();
            context.capabilities = Some(v1::Capabilities {
                add: self.cap_add.iter().map(name).collect(),
                drop: self.cap_drop.iter().map(name).collect(),
            });
        }
        for option in &self.security_opt {
            match option.split_once(['=', ':']).unwrap_or((option.as_str(), "true")) {
                ("no-new-privileges", value @ ("true" | "false")) => {
                    context.allow_privilege_escalation = Some(value == "false");
                }
                ("seccomp", "unconfined") => {
                    context.seccomp_profile.get_or_insert_default().r#type = "Unconfined".into();
                }
                // Pods have no SELinux label. Their AppArmor profile allows the mounts for which clients
                // turn off Docker's, and tenants may not ask for `Unconfined`.
                ("apparmor", "unconfined") | ("label", "disable") | ("seccomp", "builtin") => {}
                (name, _) => return refuse(&format!("SecurityOpt {name:?}"), "remove the option"),
            }
        }
        Ok(())
    }

    pub(super) fn resources(&self) -> Result<Option<v1::Resources>> {
        let quota = u64::try_from(self.cpu_quota).unwrap_or(0).saturating_mul(1_000);
        let quota_millis = quota.div_ceil(self.cpu_period.unwrap_or(CPU_PERIOD).max(1));
        let millis = self.nano_cpus.div_ceil(1_000_000).max(quota_millis);
        let share_millis = self.cpu_shares.saturating_mul(1_000).div_ceil(1_024);
        let request = |explicit: u64, default: u64, limit: u64| match (explicit, limit) {
            (_, 0) => explicit,
            (0, _) => default.min(limit),
            _ => explicit.min(limit),
        };
        let requests = v1::ResourceList {
            cpu: quantity(request(share_millis, REQUEST_MILLIS, millis), "m"),
            memory: quantity(request(self.memory_reservation, REQUEST_BYTES, self.memory), ""),
            ..Default::default()
        };
        let limits = v1::ResourceList {
            cpu: quantity(millis, "m"),
            memory: quantity(self.memory, ""),
            disk: self.storage_opt.get("size").map(|size| binary_size(size)).unwrap_or_default(),
            gpu: quantity(self.gpus()?, ""),
            ..Default::default()
        };
        let [requests, limits] =
            [requests, limits].map(|list| (list != v1::ResourceList::default()).then_some(list));
        Ok((requests.is_some() || limits.is_some()).then_some(v1::Resources { requests, limits }))
    }

    fn gpus(&self) -> Result<u64> {
        let Some((first, rest)) = self.device_requests.split_first() else { return Ok(0) };
        match first["Count"].as_u64() {
            Some(count @ 1..) if rest.is_empty() => Ok(count),
            _ => refuse("DeviceRequests without a count", "ask for a number of GPUs: --gpus 1"),
        }
    }
}

fn quantity(amount: u64, unit: &str) -> String {
    if amount == 0 { String::new() } else { format!("{amount}{unit}") }
}

/// Converts a size to a quantity. Docker's suffixes are powers of 1024, in either case.
fn binary_size(size: &str) -> String {
    let size = size.to_uppercase();
    let size = size.trim_end_matches(['I', 'B']);
    if size.ends_with(['K', 'M', 'G', 'T']) { format!("{size}i") } else { size.to_owned() }
}
