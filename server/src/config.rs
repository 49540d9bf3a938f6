//! Loads and validates the server's configuration from its file, flags and environment.

mod audit;
mod compaction;
mod compat;
mod ingress;
pub mod keys;
mod lifecycle;
mod oidc;
mod proxy;

use std::{
    collections::BTreeSet,
    fmt, fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use boss_base::{
    config::{Problem, Problems, Section, check_private, read_file, read_log_format, read_tls},
    telemetry::Format,
    tls,
};
use boss_proto::{
    ids::{ClusterId, ServerId},
    limits::{CERTIFICATE_LIFETIME, CERTIFICATE_LIFETIME_MIN},
};
use boss_raft::{
    ElectionProfile, Member, ReadMode,
    config::{DISK_RESERVE_BYTES, Store},
};
use boss_raft_state::ApplyVersion;
use boss_server_membership::Lifetimes;
use clap::Parser;

pub use self::compaction::LogLimits;

/// The same default as Kubernetes' `--terminated-pod-gc-threshold`.
const TERMINATED_PODS_MAX: usize = 12_500;
/// The default interval at which usage is collected from the nodes.
pub const USAGE_INTERVAL: Duration = Duration::from_secs(60);
/// The largest disk reserve, more than any log needs before an operator can react.
const DISK_RESERVE_MIB_MAX: u64 = 64 << 10;

/// The Boss control plane server: one replica of the Raft cluster.
#[derive(Debug, Clone, Default, Parser)]
#[command(
    name = "boss-server",
    version = boss_base::version::with_commit(),
    after_help = "Exit codes: 0 clean stop, 1 runtime failure, 2 bad configuration or arguments, \
                  3 no longer a member of the cluster."
)]
pub struct Args {
    /// The configuration file (TOML).
    #[arg(long, env = "BOSS_SERVER_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Unique id of this server; never reuse the id of another server, even a removed one.
    #[arg(long, env = "BOSS_SERVER_ID", value_name = "N")]
    pub id: Option<u64>,
    /// Data directory for the Raft log, the registry and snapshots.
    #[arg(long, env = "BOSS_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Listen address of the API, for clients and nodes.
    #[arg(long, env = "BOSS_BIND", value_name = "ADDR:PORT")]
    pub bind: Option<String>,
    /// Listen address for the other servers.
    #[arg(long, env = "BOSS_BIND_PEER", value_name = "ADDR:PORT")]
    pub bind_peer: Option<String>,
    /// Listen address for health checks and metrics.
    #[arg(long, env = "BOSS_BIND_HTTP", value_name = "ADDR:PORT")]
    pub bind_http: Option<String>,
    /// Election timing, which decides how fast a lost leader is replaced: fast, standard or slow-disk.
    #[arg(long, env = "BOSS_PROFILE", value_name = "PROFILE")]
    pub profile: Option<String>,
    /// Directory of the credentials that the service manager passes to this server; set by systemd.
    #[arg(long, env = "CREDENTIALS_DIRECTORY", value_name = "DIR", hide = true)]
    pub credentials_dir: Option<PathBuf>,
    /// Bootstrap the cluster with the configured members, on one server only; has no effect once the cluster exists.
    #[arg(long)]
    pub initialize: bool,
    /// Log format: json or text.
    #[arg(long, env = "BOSS_LOG_FORMAT", value_name = "FORMAT")]
    pub log_format: Option<String>,
}

/// The validated configuration of a server.
#[derive(Debug, Clone)]
pub struct Config {
    /// This server's id.
    pub id: ServerId,
    /// This server's human-readable name.
    pub name: String,
    /// The id of the cluster that this server belongs to.
    pub cluster_id: ClusterId,
    /// Data directory for the Raft log, the registry and snapshots.
    pub data_dir: PathBuf,
    /// The listen addresses.
    pub listen: Listen,
    /// The Ingress listeners, if any.
    pub ingress: Option<boss_server_objects::ingress::Settings>,
    /// The sandbox proxy listeners, if any.
    pub proxy: Option<crate::proxy::Settings>,
    /// The sandbox settings of the compatibility APIs.
    pub compat: boss_compat::Settings,
    /// The server's certificate and key, and the cluster's CA.
    pub tls: tls::Files,
    /// The files with public keys that verify tokens.
    pub token_keys: Vec<PathBuf>,
    /// The issuer in tokens for external services, and the URL at which they find the public keys.
    pub token_issuer: Option<String>,
    /// The identity provider for logins.
    pub oidc: Option<boss_server_access::auth::oidc::Settings>,
    /// The key of the cluster's CA, if this server may sign certificates.
    pub ca_key: Option<PathBuf>,
    /// The lifetimes of the certificates that this server signs.
    pub lifetimes: Lifetimes,
    /// The keys that seal Secrets. Without them, this server can neither store nor read one.
    pub sealing_keys: Option<PathBuf>,
    /// The bucket for backups and snapshots, if any.
    pub bucket: Option<boss_bucket::Settings>,
    /// The election timing, which determines how fast a lost leader is replaced.
    pub profile: ElectionProfile,
    /// The way in which a leader confirms its leadership before serving a read.
    pub reads: ReadMode,
    /// The highest apply version that this server accepts.
    pub apply_version_max: ApplyVersion,
    /// The compaction settings of the Raft log.
    pub log: LogLimits,
    /// The store to which the registry is written in the background, for fast restarts.
    pub store: Store,
    /// The space reserved for votes on the data directory's file system. Writes are rejected when
    /// less is free.
    pub disk_reserve_bytes: u64,
    /// The maximum number of terminated pods to keep; 0 for no limit.
    pub terminated_pods_max: usize,
    /// The interval at which usage is collected from the nodes.
    pub usage_interval: Duration,
    /// The settings of the audit log.
    pub audit: boss_server_access::audit::Settings,
    /// The settings of the life cycle log and its webhooks.
    pub lifecycle: boss_server_registry::lifecycle::Settings,
    /// The members of the cluster when it is formed; this server is one of them.
    pub members: Vec<Member>,
    /// Whether this server forms the cluster if there is none yet.
    pub initialize: bool,
    /// The format of log lines.
    pub log_format: Format,
    /// The export of traces, if it is enabled.
    pub tracing: Option<boss_trace::Config>,
}

/// The addresses of the three listeners.
#[derive(Debug, Clone, Copy)]
pub struct Listen {
    /// The address for clients and nodes.
    pub api: SocketAddr,
    /// The address for the other servers.
    pub peer: SocketAddr,
    /// The address for health checks and metrics, without TLS.
    pub http: SocketAddr,
}

impl Config {
    /// Reads the file, overrides it with flags and environment variables, and validates the result.
    /// Returns all problems at once.
    pub fn load(args: &Args) -> Result<Self, Vec<Problem>> {
        let mut problems = Problems::default();
        let Some((root, config_dir)) = read_file(args.config.as_deref(), &mut problems) else {
            return Err(problems.into_vec());
        };
        let config = PartialConfig::read(root, args, &config_dir, &mut problems);
        validate(&config, &mut problems);
        if problems.is_empty() {
            config.finish().ok_or_else(Vec::new)
        } else {
            Err(problems.into_vec())
        }
    }

    /// Returns this server's entry among the members.
    #[must_use]
    pub fn own_member(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.id == self.id)
    }
}

/// The values that could be read. Each missing one already has a recorded problem.
struct PartialConfig {
    id: Option<ServerId>,
    name: Option<String>,
    cluster_id: Option<ClusterId>,
    data_dir: Option<PathBuf>,
    api: Option<SocketAddr>,
    peer: Option<SocketAddr>,
    http: Option<SocketAddr>,
    ingress: Option<boss_server_objects::ingress::Settings>,
    proxy: Option<crate::proxy::Settings>,
    compat: boss_compat::Settings,
    tls: Option<tls::Files>,
    token_keys: Vec<PathBuf>,
    token_issuer: Option<String>,
    oidc: Option<boss_server_access::auth::oidc::Settings>,
    ca_key: Option<PathBuf>,
    lifetimes: Option<Lifetimes>,
    sealing_keys: Option<PathBuf>,
    bucket: Option<boss_bucket::Settings>,
    profile: Option<ElectionProfile>,
    reads: Option<ReadMode>,
    apply_version_max: Option<ApplyVersion>,
    log: Option<LogLimits>,
    store: Option<Store>,
    disk_reserve_bytes: Option<u64>,
    terminated_pods_max: usize,
    usage_interval: Duration,
    audit: boss_server_access::audit::Settings,
    lifecycle: boss_server_registry::lifecycle::Settings,
    members: Vec<Member>,
    initialize: bool,
    log_format: Option<Format>,
    tracing: Option<boss_trace::Config>,
}

impl PartialConfig {
    fn read(mut root: Section, args: &Args, config_dir: &Path, problems: &mut Problems) -> Self {
        let path = |text: String| config_dir.join(text);
        let id = read_id(&mut root, args, problems);
        let name = root.required_text("name", problems);
        let cluster_id = root.required_text("cluster_id", problems).map(ClusterId::from);
        let file_data_dir = root.text("data_dir", problems).map(path);
        let data_dir = args.data_dir.clone().or(file_data_dir);
        if data_dir.is_none() {
            problems.add("data_dir", "is missing: set it in the file or with --data-dir");
        }

        let mut listen = root.section("listen", problems);
        let api = listen.address("api", args.bind.as_deref(), "--bind", problems);
        let peer = listen.address("peer", args.bind_peer.as_deref(), "--bind-peer", problems);
        let http = listen.address("http", args.bind_http.as_deref(), "--bind-http", problems);
        listen.finish(problems);
        let proxy = proxy::read(&mut root, problems);
        let compat = compat::read(&mut root, problems);
        let ingress =
            ingress::read(&mut root, proxy.as_ref().map(|proxy| proxy.domain.clone()), problems);

        let mut advertise = root.section("advertise", problems);
        let advertised_api = advertise.text("api", problems);
        let advertised_peer = advertise.text("peer", problems);
        advertise.finish(problems);

        let tls = read_tls(&mut root, config_dir, problems);
        let mut tokens = root.section("tokens", problems);
        let token_keys: Vec<PathBuf> =
            tokens.texts("keys", problems).into_iter().map(path).collect();
        let token_issuer = oidc::read_own_issuer(&mut tokens, problems);
        tokens.finish(problems);
        let oidc = oidc::read(&mut root, config_dir, problems);
        let mut pki = root.section("pki", problems);
        let ca_key = pki.text("ca_key", problems).map(path);
        let lifetimes = read_lifetimes(&mut pki, problems);
        pki.finish(problems);
        let mut sealing = root.section("sealing", problems);
        let sealing_keys =
            sealing.text("keys", problems).map(path).or_else(|| systemd_sealing_keys(args));
        sealing.finish(problems);
        let bucket = boss_bucket::Settings::read(&mut root, config_dir, problems);

        let (profile, reads, apply_version_max, log) = read_raft(&mut root, args, problems);
        let store = read_store(&mut root, problems);
        let disk_reserve_bytes = read_disk_reserve(&mut root, problems);
        let lifecycle = lifecycle::read(&mut root, problems);
        let terminated_pods_max = read_terminated_pods_max(&mut root, problems);
        let usage_interval = read_usage_interval(&mut root, problems);
        let audit = audit::read(&mut root, config_dir, data_dir.as_ref(), problems);
        let log_format = read_log_format(&mut root, args.log_format.as_deref(), problems);
        let tracing = boss_trace::Config::for_server(&mut root, config_dir, problems);
        let mut members = read_members(&mut root, problems);
        root.finish(problems);
        override_advertised(&mut members, id, advertised_api, advertised_peer);
        let initialize = args.initialize;
        Self {
            id,
            name,
            cluster_id,
            data_dir,
            api,
            peer,
            http,
            ingress,
            proxy,
            compat,
            tls,
            token_keys,
            token_issuer,
            oidc,
            ca_key,
            lifetimes,
            sealing_keys,
            bucket,
            profile,
            reads,
            apply_version_max,
            log,
            store,
            disk_reserve_bytes,
            lifecycle,
            terminated_pods_max,
            usage_interval,
            audit,
            members,
            initialize,
            log_format,
            tracing,
        }
    }

    fn finish(self) -> Option<Config> {
        Some(Config {
            id: self.id?,
            name: self.name?,
            cluster_id: self.cluster_id?,
            data_dir: self.data_dir?,
            listen: Listen { api: self.api?, peer: self.peer?, http: self.http? },
            ingress: self.ingress,
            proxy: self.proxy,
            compat: self.compat,
            tls: self.tls?,
            token_keys: self.token_keys,
            token_issuer: self.token_issuer,
            oidc: self.oidc,
            ca_key: self.ca_key,
            lifetimes: self.lifetimes?,
            sealing_keys: self.sealing_keys,
            bucket: self.bucket,
            profile: self.profile?,
            reads: self.reads?,
            apply_version_max: self.apply_version_max?,
            log: self.log?,
            store: self.store?,
            disk_reserve_bytes: self.disk_reserve_bytes?,
            lifecycle: self.lifecycle,
            terminated_pods_max: self.terminated_pods_max,
            usage_interval: self.usage_interval,
            audit: self.audit,
            members: self.members,
            initialize: self.initialize,
            log_format: self.log_format?,
            tracing: self.tracing,
        })
    }
}

/// Returns the sealing keys that the service manager passes to the server, such as with systemd's
/// `LoadCredential=boss-sealing-keys:...`.
fn systemd_sealing_keys(args: &Args) -> Option<PathBuf> {
    let path = args.credentials_dir.as_ref()?.join("boss-sealing-keys");
    path.exists().then_some(path)
}

fn read_id(root: &mut Section, args: &Args, problems: &mut Problems) -> Option<ServerId> {
    let file_id = root.number("id", problems);
    match args.id.or(file_id) {
        Some(0) => problems.none("id", "must be 1 or more"),
        Some(id) => Some(ServerId(id)),
        None => problems.none("id", "is missing: set it in the file or with --id"),
    }
}

fn read_raft(
    root: &mut Section,
    args: &Args,
    problems: &mut Problems,
) -> (Option<ElectionProfile>, Option<ReadMode>, Option<ApplyVersion>, Option<LogLimits>) {
    let mut raft = root.section("raft", problems);
    let profile = raft.text("profile", problems);
    let reads = raft.text("reads", problems);
    let apply_version_max = read_apply_version(&mut raft, problems);
    let log = LogLimits::read(&mut raft, problems);
    raft.finish(problems);
    let profile = args.profile.clone().or(profile);
    let profile = parse_or_default("raft.profile", profile, problems);
    (profile, parse_or_default("raft.reads", reads, problems), apply_version_max, log)
}

fn read_apply_version(raft: &mut Section, problems: &mut Problems) -> Option<ApplyVersion> {
    let newest = ApplyVersion::NEWEST.number();
    match raft.number("apply_version_max", problems) {
        None => Some(ApplyVersion::NEWEST),
        Some(number) => {
            match u32::try_from(number).ok().filter(|number| (1..=newest).contains(number)) {
                Some(number) => Some(ApplyVersion::from_number(number)),
                None => problems
                    .none("raft.apply_version_max", format!("must be 1 to {newest}, not {number}")),
            }
        }
    }
}

fn parse_or_default<T>(key: &str, text: Option<String>, problems: &mut Problems) -> Option<T>
where
    T: std::str::FromStr<Err: fmt::Display> + Default,
{
    match text {
        None => Some(T::default()),
        Some(text) => text.parse().map_err(|error| problems.add(key, format!("{error}"))).ok(),
    }
}

/// The only lifetime that may be 0, which disables renewal. Nodes and servers always need renewal.
const USER_LIFETIME: &str = "user_lifetime_seconds";

fn read_lifetimes(pki: &mut Section, problems: &mut Problems) -> Option<Lifetimes> {
    let default = Lifetimes::default();
    let mut read = |key: &str, default: Duration| match pki
        .number(key, problems)
        .map(Duration::from_secs)
    {
        None => Some(default),
        Some(Duration::ZERO) if key == USER_LIFETIME => Some(Duration::ZERO),
        Some(lifetime) if (CERTIFICATE_LIFETIME_MIN..=CERTIFICATE_LIFETIME).contains(&lifetime) => {
            Some(lifetime)
        }
        Some(other) => {
            let min = CERTIFICATE_LIFETIME_MIN.as_secs();
            let max = CERTIFICATE_LIFETIME.as_secs();
            problems.none(
                format!("pki.{key}"),
                format!("must be {min} to {max}, not {}", other.as_secs()),
            )
        }
    };
    let node = read("node_lifetime_seconds", default.node);
    let server = read("server_lifetime_seconds", default.server);
    let user = read(USER_LIFETIME, default.user);
    Some(Lifetimes { node: node?, server: server?, user: user? })
}

fn read_store(root: &mut Section, problems: &mut Problems) -> Option<Store> {
    let mut storage = root.section("storage", problems);
    let store = storage.text("store", problems);
    storage.finish(problems);
    parse_or_default("storage.store", store, problems)
}

fn read_disk_reserve(root: &mut Section, problems: &mut Problems) -> Option<u64> {
    let mut disk = root.section("disk", problems);
    let mebibytes = disk.number("reserve_mib", problems);
    disk.finish(problems);
    match mebibytes {
        None => Some(DISK_RESERVE_BYTES),
        Some(mebibytes @ 8..=DISK_RESERVE_MIB_MAX) => Some(mebibytes << 20),
        Some(other) => {
            let problem = format!("must be 8 to {DISK_RESERVE_MIB_MAX}, not {other}");
            problems.none("disk.reserve_mib", problem)
        }
    }
}

fn read_terminated_pods_max(root: &mut Section, problems: &mut Problems) -> usize {
    let mut pods = root.section("pods", problems);
    let max = pods.number("ended_max", problems);
    pods.finish(problems);
    max.map_or(TERMINATED_PODS_MAX, |max| usize::try_from(max).unwrap_or(usize::MAX))
}

fn read_usage_interval(root: &mut Section, problems: &mut Problems) -> Duration {
    let mut usage = root.section("usage", problems);
    let seconds = usage.number("interval_seconds", problems);
    if seconds.is_some_and(|seconds| !(1..=3_600).contains(&seconds)) {
        problems.add(usage.path("interval_seconds"), "must be between 1 and 3600");
    }
    usage.finish(problems);
    seconds.map_or(USAGE_INTERVAL, Duration::from_secs)
}

fn read_members(root: &mut Section, problems: &mut Problems) -> Vec<Member> {
    let mut members = Vec::new();
    for mut section in root.sections("members", problems) {
        let id = section.number("id", problems);
        if id.is_none_or(|id| id == 0) {
            problems.add(section.path("id"), "is missing or 0: each member has an id from 1");
        }
        let name = section.required_text("name", problems);
        let peer = section.required_text("peer", problems);
        let api = section.required_text("api", problems);
        for (key, address) in [("peer", &peer), ("api", &api)] {
            if address.as_deref().is_some_and(|address| !is_host_and_port(address)) {
                problems.add(section.path(key), "must be HOST:PORT");
            }
        }
        section.finish(problems);
        if let (Some(id), Some(name), Some(peer), Some(api)) = (id, name, peer, api) {
            members.push(Member { id: ServerId(id), name, peer, api });
        }
    }
    members
}

fn override_advertised(
    members: &mut [Member],
    id: Option<ServerId>,
    api: Option<String>,
    peer: Option<String>,
) {
    let Some(own_member) = members.iter_mut().find(|member| Some(member.id) == id) else { return };
    if let Some(api) = api {
        own_member.api = api;
    }
    if let Some(peer) = peer {
        own_member.peer = peer;
    }
}

fn is_host_and_port(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0)
    })
}

fn validate(config: &PartialConfig, problems: &mut Problems) {
    check_ports_differ(config, problems);
    check_members(config, problems);
    if let Some(tls) = &config.tls {
        check_readable("tls.certificate", &tls.certificate, problems);
        check_readable("tls.ca", &tls.ca, problems);
        if check_readable("tls.key", &tls.key, problems) {
            check_private("tls.key", &tls.key, problems);
        }
    }
    if let Some(key) = &config.ca_key
        && check_readable("pki.ca_key", key, problems)
    {
        check_private("pki.ca_key", key, problems);
    }
    if let Some(keys) = &config.sealing_keys {
        if check_readable("sealing.keys", keys, problems) {
            check_private("sealing.keys", keys, problems);
        }
        if config.data_dir.as_ref().is_some_and(|data| is_inside(keys, data)) {
            problems.add(
                "sealing.keys",
                "is in the data directory: a backup of that directory must not include the keys",
            );
        }
    }
    if let Some(oidc) = &config.oidc {
        check_readable("auth.oidc.keys", &oidc.keys, problems);
    }
    for (index, key) in config.token_keys.iter().enumerate() {
        check_readable(&format!("tokens.keys[{index}]"), key, problems);
    }
}

fn check_ports_differ(config: &PartialConfig, problems: &mut Problems) {
    let listeners =
        [("listen.api", config.api), ("listen.peer", config.peer), ("listen.http", config.http)];
    for (index, (later, address)) in listeners.iter().enumerate() {
        for (earlier, other) in &listeners[..index] {
            // Port 0 lets the system choose, so two of them do not clash.
            if address.is_some_and(|address| address.port() != 0) && address == other {
                problems.add(*later, format!("is the same address as {earlier}"));
            }
        }
    }
}

fn check_members(config: &PartialConfig, problems: &mut Problems) {
    if config.members.is_empty() {
        problems.add("members", "is empty: list every server of the cluster, including this one");
        return;
    }
    let ids: BTreeSet<_> = config.members.iter().map(|member| member.id).collect();
    if ids.len() < config.members.len() {
        problems.add("members", "two members have the same id");
    }
    if let Some(id) = config.id.filter(|id| !ids.contains(id)) {
        problems.add("id", format!("{id} is not among the members"));
    }
    let addresses: BTreeSet<_> =
        config.members.iter().flat_map(|member| [&member.peer, &member.api]).collect();
    if addresses.len() < config.members.len() * 2 {
        problems.add(
            "members",
            "two members, or the API and the peer port of one, have the same address",
        );
    }
}

fn check_readable(key: &str, path: &Path, problems: &mut Problems) -> bool {
    match fs::File::open(path) {
        Ok(_) => true,
        Err(error) => {
            problems.add(key, format!("{} cannot be read: {error}", path.display()));
            false
        }
    }
}

fn is_inside(path: &Path, dir: &Path) -> bool {
    let absolute = |path: &Path| fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    absolute(path).starts_with(absolute(dir))
}

#[cfg(test)]
mod tests;
