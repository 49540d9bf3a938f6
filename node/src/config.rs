//! Loads and validates the agent's configuration from the file, flags and environment.

mod images;
pub mod keys;
mod network;
mod volumes;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use boss_base::{
    config::{Problems, Section, check_private, read_file, read_log_format, read_tls},
    tls,
};
use boss_client::Endpoint;
use boss_node_runtime::config::{
    Devices, Process, Providers, read_devices, read_process, read_providers,
};
use boss_node_services::metrics::{self, Metrics};
use boss_proto::{ids::NodeName, labels};
use clap::Parser;

pub use boss_base::config::Problem;

/// The Boss node agent: runs the pods that are bound to this machine.
#[derive(Debug, Clone, Default, Parser)]
#[command(
    name = "boss-node",
    version = boss_base::version::with_commit(),
    after_help = "SIGTERM ends the agent; its sandboxes keep running and are adopted by the next agent on the same state \
                  directory, unless stop_sandboxes_on_exit is set or systemd shuts the machine down. A second signal ends it at once.\n\
                  Exit codes: 0 clean stop, 1 runtime failure, 2 bad configuration or arguments."
)]
pub struct Args {
    /// The configuration file (TOML).
    #[arg(long, env = "BOSS_NODE_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Name of this node; must match its certificate.
    #[arg(long, env = "BOSS_NODE_NAME", value_name = "NAME")]
    pub name: Option<String>,
    /// API addresses of the cluster's servers; one is enough.
    #[arg(long, env = "BOSS_API_SERVER", value_name = "HOST:PORT,...", value_delimiter = ',')]
    pub servers: Vec<String>,
    /// State directory for sandboxes, images and logs.
    #[arg(long, env = "BOSS_STATE_DIR", value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
    /// Log format: json or text.
    #[arg(long, env = "BOSS_LOG_FORMAT", value_name = "FORMAT")]
    pub log_format: Option<String>,
    /// Whether to detect providers that have no section in the configuration file.
    #[arg(long, env = "BOSS_DETECT_PROVIDERS", value_name = "true|false")]
    pub detect_providers: Option<bool>,
}

/// The validated configuration of an agent.
#[derive(Debug, Clone)]
pub struct Config {
    /// The name of this node.
    pub name: NodeName,
    /// The addresses of some or all of the cluster's servers.
    pub servers: Vec<Endpoint>,
    /// The absolute path of the directory for sandboxes and their logs.
    pub state_dir: PathBuf,
    /// Labels of the Node object.
    pub labels: BTreeMap<String, String>,
    /// The node's certificate and key, and the cluster's CA.
    pub tls: tls::Files,
    /// The settings of the process provider.
    pub process: Process,
    /// The sources of the node's GPUs.
    pub devices: Devices,
    /// The optional providers.
    pub providers: Providers,
    /// The settings of the image store.
    pub images: boss_node_images::Options,
    /// The settings of pod networks.
    pub network: boss_node_network::Options,
    /// The Prometheus endpoint, if it is enabled.
    pub metrics: Option<Metrics>,
    /// How long the files of deleted claims stay in the trash.
    pub trash_retention: Duration,
    /// Bytes of memory that pods may not use. If unset, it depends on the machine's size.
    pub reserved_memory: Option<u64>,
    /// The factor by which the CPU requests of pods may exceed the node's cores.
    pub cpu_overcommit: u64,
    /// Whether a clean stop of the agent also stops its sandboxes.
    pub stop_sandboxes_on_exit: bool,
    /// The format of log lines.
    pub log_format: boss_base::telemetry::Format,
    /// The export of traces, if it is enabled.
    pub tracing: Option<boss_trace::Config>,
}

impl Config {
    /// Reads the file, overrides it with flags and environment variables, and validates the result.
    /// Returns all problems at once. Paths in the file are relative to its directory.
    pub fn load(args: &Args) -> Result<Self, Vec<Problem>> {
        let mut problems = Problems::default();
        let Some((root, base_dir)) = read_file(args.config.as_deref(), &mut problems) else {
            return Err(problems.into_vec());
        };
        let config = read(root, args, &base_dir, &mut problems);
        match config {
            Some(config) if problems.is_empty() => Ok(config),
            _ => Err(problems.into_vec()),
        }
    }
}

fn read(
    mut root: Section,
    args: &Args,
    base_dir: &Path,
    problems: &mut Problems,
) -> Option<Config> {
    let name = read_name(&mut root, args, problems);
    let servers = read_servers(&mut root, args, problems);
    let state_dir = read_state_dir(&mut root, args, base_dir, problems);
    let stop_sandboxes_on_exit = root.flag("stop_sandboxes_on_exit", problems).unwrap_or(false);
    let reserved_memory =
        root.number("reserved_memory_mib", problems).map(|mib| mib.saturating_mul(1 << 20));
    let cpu_overcommit = root.number("cpu_overcommit", problems).unwrap_or(1);
    if !(1..=1_000).contains(&cpu_overcommit) {
        problems.add("cpu_overcommit", "must be from 1 to 1000");
    }
    let labels = root.section("labels", problems).all_texts(problems);
    check_labels(&labels, problems);
    let tls = read_tls(&mut root, base_dir, problems);
    // With a readable key, pods that run as other users could authenticate as the node.
    tls.iter().for_each(|tls| check_private("tls.key", &tls.key, problems));
    let mut section = root.section("providers", problems);
    let process = read_process(&mut section, problems);
    let providers = read_providers(section, args.detect_providers, base_dir, problems);
    let devices = read_devices(&mut root, base_dir, problems);
    let images = images::read(&mut root, base_dir, problems);
    let network = network::read(&mut root, problems);
    let metrics = metrics::read_config(&mut root, base_dir, problems);
    let trash_retention = volumes::read(&mut root, problems);
    let log_format = read_log_format(&mut root, args.log_format.as_deref(), problems);
    let tracing = boss_trace::Config::for_agent(&mut root, base_dir, problems);
    root.finish(problems);
    Some(Config {
        name: name?,
        servers,
        state_dir: state_dir?,
        labels,
        tls: tls?,
        process: process?,
        devices,
        providers,
        images,
        network,
        metrics,
        trash_retention,
        reserved_memory,
        cpu_overcommit,
        stop_sandboxes_on_exit,
        log_format: log_format?,
        tracing,
    })
}

fn read_name(root: &mut Section, args: &Args, problems: &mut Problems) -> Option<NodeName> {
    let from_file = root.text("name", problems);
    match args.name.clone().or(from_file) {
        None => problems.none("name", "is missing: set it in the file or with --name"),
        Some(name) => match labels::check_name(&name) {
            Ok(()) => Some(NodeName::from(name)),
            Err(error) => problems.none("name", error.to_string()),
        },
    }
}

fn read_servers(root: &mut Section, args: &Args, problems: &mut Problems) -> Vec<Endpoint> {
    let from_file = root.texts("servers", problems);
    let texts = if args.servers.is_empty() { from_file } else { args.servers.clone() };
    if texts.is_empty() {
        problems.add(
            "servers",
            "is missing: name at least one server as host:port, in the file or with --servers",
        );
    }
    let mut servers = Vec::new();
    for (index, text) in texts.iter().enumerate() {
        match text.parse() {
            Ok(server) => servers.push(server),
            Err(error) => problems.add(format!("servers[{index}]"), format!("{error}")),
        }
    }
    servers
}

fn read_state_dir(
    root: &mut Section,
    args: &Args,
    base_dir: &Path,
    problems: &mut Problems,
) -> Option<PathBuf> {
    let from_file = root.text("state_dir", problems).map(|text| base_dir.join(text));
    let Some(dir) = args.state_dir.clone().or(from_file) else {
        return problems.none("state_dir", "is missing: set it in the file or with --state-dir");
    };
    // Monitors outlive the agent and its working directory.
    match std::path::absolute(&dir) {
        Ok(dir) if dir.to_str().is_some() => Some(dir),
        Ok(_) => problems.none("state_dir", "must be a path in UTF-8"),
        Err(error) => problems.none("state_dir", error.to_string()),
    }
}

fn check_labels(labels: &BTreeMap<String, String>, problems: &mut Problems) {
    for (key, value) in labels {
        if let Err(error) = labels::check_key(key) {
            problems.add(format!("labels.{key}"), error.to_string());
        }
        if let Err(error) = labels::check_value(value) {
            problems.add(format!("labels.{key}"), error.to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt};

    use boss_sandbox::User;

    use super::*;

    const VALID_CONFIG: &str = "name = 'n1'\nservers = ['127.0.0.1:7400', 'b:7410']\nstate_dir = 'state'\n\
        stop_sandboxes_on_exit = true\n[labels]\nzone = 'a'\n[tls]\ncertificate = 'c'\nkey = '/k'\nca = 'ca'\n\
        [providers.process]\nconcurrency_max = 7\n";

    fn load(text: &str, args: Args) -> Result<Config, Vec<String>> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.toml");
        fs::write(&file, text).unwrap();
        let loaded = Config::load(&Args { config: Some(file), ..args });
        loaded.map_err(|problems| problems.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn a_whole_file_is_read_with_paths_relative_to_it() {
        let config = load(VALID_CONFIG, Args::default()).unwrap();
        assert_eq!(config.name.as_str(), "n1");
        assert_eq!(config.servers.len(), 2);
        assert!(config.state_dir.is_absolute() && config.state_dir.ends_with("state"));
        assert!(config.tls.certificate.ends_with("c") && config.tls.certificate.parent().is_some());
        assert_eq!(config.tls.key, Path::new("/k"));
        assert_eq!(config.labels["zone"], "a");
        assert_eq!(config.process, Process { concurrency_max: 7, ..Process::default() });
        assert!(config.stop_sandboxes_on_exit);
    }

    #[test]
    fn pods_run_as_the_agent_unless_a_user_is_named() {
        let user = |line: &str| {
            load(&format!("{VALID_CONFIG}{line}"), Args::default())
                .map(|config| config.process.user)
        };
        assert_eq!(user(""), Ok(None));
        assert_eq!(user("user = '1000:1001'"), Ok(Some(User { uid: 1_000, gid: 1_001 })));
        let problems = user("user = 'root'").unwrap_err();
        assert!(
            problems[0].starts_with("providers.process.user: \"root\" is root"),
            "{problems:?}"
        );
    }

    #[test]
    fn a_key_that_pods_could_read_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("node.key");
        let text = VALID_CONFIG.replace("'/k'", &format!("'{}'", key.display()));
        for (mode, is_accepted) in [(0o600, true), (0o644, false)] {
            fs::write(&key, "key").unwrap();
            fs::set_permissions(&key, fs::Permissions::from_mode(mode)).unwrap();
            let result = load(&text, Args::default()).map(drop);
            assert_eq!(result.is_ok(), is_accepted, "{result:?}");
        }
    }

    #[test]
    fn the_trash_is_kept_for_a_day_unless_a_duration_is_given() {
        let hours = |section: &str| {
            let config = load(&format!("{VALID_CONFIG}{section}"), Args::default());
            config.map(|config| config.trash_retention.as_secs() / 3_600)
        };
        assert_eq!(hours(""), Ok(24));
        assert_eq!(hours("[volumes]\ntrash_retention = '7d'"), Ok(168));
        for invalid in ["soon", "11years"] {
            let problems = hours(&format!("[volumes]\ntrash_retention = '{invalid}'")).unwrap_err();
            assert!(problems[0].starts_with("volumes.trash_retention: "), "{problems:?}");
        }
    }

    #[test]
    fn the_mtu_and_the_nodes_address_are_checked() {
        let network = |lines: &str| {
            load(&format!("{VALID_CONFIG}[network]\n{lines}"), Args::default())
                .map(|config| config.network)
        };
        let options = network("mtu = 1280\nnode_ip = '192.0.2.10'").unwrap();
        assert_eq!((options.mtu, options.node_ip), (Some(1_280), Some([192, 0, 2, 10].into())));
        for invalid in ["mtu = 1279", "mtu = 65536", "node_ip = 'eth0'", "node_ip = '0.0.0.0'"] {
            let key = invalid.split(' ').next().unwrap();
            assert!(
                network(invalid).unwrap_err()[0].starts_with(&format!("network.{key}: ")),
                "{invalid}"
            );
        }
    }

    #[test]
    fn runsc_is_detected_and_other_runtimes_need_a_section_with_a_name_of_their_own() {
        let providers = |sections: &str, detect_providers| {
            let args = Args { detect_providers, ..Args::default() };
            let providers_config = load(&format!("{VALID_CONFIG}{sections}"), args)?.providers;
            let docker = providers_config.docker.map(|docker| docker.socket.display().to_string());
            Ok::<Vec<_>, Vec<String>>(
                providers_config
                    .oci
                    .into_iter()
                    .map(|runtime| runtime.name)
                    .chain(docker)
                    .collect(),
            )
        };
        assert_eq!(providers("", None).unwrap(), ["runsc"]);
        let sections_text =
            "[providers.oci.crun]\n[providers.docker]\nsocket = 'unix:///run/own.sock'";
        assert_eq!(providers(sections_text, Some(false)).unwrap(), ["crun", "/run/own.sock"]);
        for invalid in
            ["oci.container]", "oci.docker]", "oci.Big]", "docker]\nsocket = 'tcp://host:1'"]
        {
            let problems = providers(&format!("[providers.{invalid}"), None).unwrap_err();
            assert!(problems[0].starts_with("providers."), "{problems:?}");
        }
    }

    #[test]
    fn flags_win_over_the_file() {
        let args = Args { name: Some("n2".into()), servers: vec!["x:1".into()], ..Args::default() };
        let config = load(VALID_CONFIG, args).unwrap();
        assert_eq!(config.name.as_str(), "n2");
        assert_eq!(config.servers[0].as_str(), "x:1");
    }

    #[test]
    fn all_problems_are_reported_at_once() {
        let text = "nam = 'n1'\nservers = ['nonsense', 3]\nstop_sandboxes_on_exit = 'yes'\n[labels]\n'bad key' = 'x'\n\
                    [tls]\nkey = 1\n[providers.process]\nconcurrency_max = -1\n[providers.other]\nx = 1\n";
        let problems = load(text, Args::default()).unwrap_err();
        for expected in [
            "name: is missing",
            "nam: is not a known key",
            "servers[0]: ",
            "servers[1]: must be a string",
            "stop_sandboxes_on_exit: must be true or false",
            "labels.bad key: ",
            "tls.certificate: is missing",
            "tls.key: must be a string",
            "tls.ca: is missing",
            "providers.process.concurrency_max: must not be negative",
            "providers.other: is not a known key",
            "state_dir: is missing",
        ] {
            assert!(
                problems.iter().any(|problem| problem.starts_with(expected)),
                "{expected}: {problems:#?}"
            );
        }
    }

    #[test]
    fn a_broken_or_missing_file_is_one_clear_problem() {
        assert!(load("name = ", Args::default()).unwrap_err()[0].contains("is not TOML"));
        let missing =
            Config::load(&Args { config: Some("/no/such/file".into()), ..Args::default() });
        assert!(missing.unwrap_err()[0].reason.contains("cannot be read"));
        assert!(Config::load(&Args::default()).unwrap_err()[0].at == "--config");
    }
}
