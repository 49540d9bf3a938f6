//! Tests of configuration loading and of each validation error.

use std::{fs, os::unix::fs::PermissionsExt};

use boss_base::journal::Limits;
use boss_server_membership::Lifetimes;

use super::*;

fn write_valid_config(dir: &Path) -> String {
    for name in ["cert.pem", "key.pem", "ca.pem", "token.pem"] {
        fs::write(dir.join(name), "x").unwrap();
    }
    fs::set_permissions(dir.join("key.pem"), fs::Permissions::from_mode(0o600)).unwrap();
    r#"
id = 1
name = "server-1"
cluster_id = "c1"
data_dir = "data"
[listen]
api = "127.0.0.1:7400"
peer = "127.0.0.1:7401"
http = "127.0.0.1:7402"
[tls]
certificate = "cert.pem"
key = "key.pem"
ca = "ca.pem"
[tokens]
keys = ["token.pem"]
[raft]
profile = "fast"
[[members]]
id = 1
name = "server-1"
peer = "127.0.0.1:7401"
api = "127.0.0.1:7400"
"#
    .to_owned()
}

fn load(change: impl Fn(String) -> String, args: Args) -> Result<Config, Vec<String>> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("server.toml");
    fs::write(&file, change(write_valid_config(dir.path()))).unwrap();
    let args = Args { config: Some(file), ..args };
    Config::load(&args).map_err(|problems| problems.iter().map(ToString::to_string).collect())
}

#[track_caller]
fn check_problem(from: &str, to: &str, expected: &str) {
    let problems = load(|text| text.replacen(from, to, 1), Args::default()).unwrap_err();
    assert!(
        problems.iter().any(|problem| problem.contains(expected)),
        "{problems:?} lacks {expected:?}"
    );
}

#[test]
fn the_apply_version_can_be_pinned_to_a_known_version_only() {
    let newest = ApplyVersion::NEWEST.number();
    let pinned = |number: u32| {
        let line = format!("[raft]\napply_version_max = {number}");
        load(|text| text.replacen("[raft]", &line, 1), Args::default())
    };
    assert_eq!(pinned(1).map(|config| config.apply_version_max).unwrap(), ApplyVersion::FIRST);
    for number in [0, newest + 1] {
        let expected = format!("raft.apply_version_max: must be 1 to {newest}, not {number}");
        assert!(pinned(number).unwrap_err()[0].contains(&expected), "{number}");
    }
}

#[test]
fn a_valid_file_is_read_with_paths_relative_to_it() {
    let config = load(|text| text, Args::default()).unwrap();
    assert_eq!(config.id, ServerId(1));
    assert!(config.data_dir.is_absolute() && config.data_dir.ends_with("data"));
    assert_eq!(config.profile, ElectionProfile::Fast);
    assert!(!config.initialize);
}

fn load_reserve(section: &str) -> Result<u64, Vec<String>> {
    let with_section =
        |text: String| text.replacen("[raft]", &format!("[disk]\n{section}\n[raft]"), 1);
    load(with_section, Args::default()).map(|config| config.disk_reserve_bytes)
}

#[test]
fn the_disk_reserve_is_read_in_mebibytes_within_its_limits() {
    assert_eq!(load(|text| text, Args::default()).unwrap().disk_reserve_bytes, DISK_RESERVE_BYTES);
    assert_eq!(load_reserve(""), Ok(DISK_RESERVE_BYTES));
    assert_eq!(load_reserve("reserve_mib = 8"), Ok(8 << 20));
    assert_eq!(
        load_reserve(&format!("reserve_mib = {DISK_RESERVE_MIB_MAX}")),
        Ok(DISK_RESERVE_MIB_MAX << 20)
    );
}

#[test]
fn an_out_of_range_or_mistyped_reserve_is_rejected() {
    let range_error = format!("disk.reserve_mib: must be 8 to {DISK_RESERVE_MIB_MAX}, not");
    let check = |section: &str, expected: &str| {
        let problems = load_reserve(section).unwrap_err();
        assert!(
            problems.iter().any(|problem| problem.contains(expected)),
            "{section}: {problems:?}"
        );
    };
    check("reserve_mib = 7", &format!("{range_error} 7"));
    check("reserve_mib = 0", &format!("{range_error} 0"));
    check(&format!("reserve_mib = {}", DISK_RESERVE_MIB_MAX + 1), &range_error);
    check("reserve_mib = -1", "disk.reserve_mib");
    check("reserve_mib = \"8\"", "disk.reserve_mib: must be a whole number, not a string");
    check("reserve_bytes = 8", "disk.reserve_bytes: is not a known key");
}

fn load_log_limits(lines: &str) -> Result<LogLimits, Vec<String>> {
    load(|text| text.replacen("[raft]", &format!("[raft]\n{lines}"), 1), Args::default())
        .map(|config| config.log)
}

#[test]
fn log_limits_are_read_and_out_of_range_ones_are_rejected() {
    assert_eq!(load_log_limits(""), Ok(LogLimits::default()));
    let small = LogLimits { snapshot_every_entries: 1_000, keep_entries: 0 };
    assert_eq!(load_log_limits("snapshot_every_entries = 1000\nkeep_entries = 0"), Ok(small));
    let refused =
        load_log_limits("snapshot_every_entries = 999\nkeep_entries = 10000001").unwrap_err();
    assert!(
        refused[0].contains("raft.snapshot_every_entries: must be 1000 to 10000000, not 999"),
        "{refused:?}"
    );
    assert!(
        refused[1].contains("raft.keep_entries: must be 0 to 10000000, not 10000001"),
        "{refused:?}"
    );
}

#[test]
fn the_store_is_sled_unless_it_is_set_to_none() {
    let store = |line: &str| {
        let text = |text: String| text.replacen("[raft]", &format!("[storage]\n{line}\n[raft]"), 1);
        load(text, Args::default()).map(|config| config.store)
    };
    assert_eq!(load(|text| text, Args::default()).unwrap().store, Store::Sled);
    assert_eq!(
        (store("store = \"sled\""), store("store = \"none\"")),
        (Ok(Store::Sled), Ok(Store::None))
    );
    let refused = store("store = \"files\"").unwrap_err();
    assert!(
        refused[0].contains("storage.store: \"files\" is not a store; use sled or none"),
        "{refused:?}"
    );
    assert!(store("size = 3").unwrap_err()[0].contains("storage.size: is not a known key"));
}

fn audit(lines: &str) -> Result<Limits, Vec<String>> {
    let text = |text: String| text.replacen("[raft]", &format!("[audit]\n{lines}\n[raft]"), 1);
    load(text, Args::default()).map(|config| config.audit.limits)
}

#[test]
fn audit_files_are_limited_by_their_total_size() {
    let limits = |file_mib: u64, files_max, total_mib: u64| {
        Ok(Limits { file_bytes: file_mib << 20, files_max, total_bytes: total_mib << 20 })
    };
    assert_eq!(audit(""), limits(16, 10_000, 1_024));
    assert_eq!(audit("file_mib = 64\nfiles = 16"), limits(64, 16, 1_024));
    assert_eq!(audit("file_mib = 256"), limits(256, 10_000, 4_096));
    assert_eq!(audit("file_mib = 8\ntotal_mib = 16"), limits(8, 10_000, 16));
    let refused = audit("file_mib = 8\ntotal_mib = 15").unwrap_err();
    assert!(
        refused[0].contains("audit.total_mib: must be at least 2 x audit.file_mib, 16"),
        "{refused:?}"
    );
}

#[test]
fn flags_win_over_the_file() {
    let args = Args {
        bind: Some("127.0.0.1:9000".into()),
        profile: Some("slow-disk".into()),
        ..Args::default()
    };
    let config = load(|text| text, args).unwrap();
    assert_eq!(config.listen.api.port(), 9000);
    assert_eq!(config.profile, ElectionProfile::SlowDisk);
}

#[test]
fn each_mistake_is_reported_with_its_key() {
    check_problem("id = 1", "id = \"one\"", "id: must be a whole number, not a string");
    check_problem("id = 1", "id = 0", "id: must be 1 or more");
    check_problem("id = 1", "id = 7", "id: 7 is not among the members");
    check_problem("name = \"server-1\"", "", "name: is missing");
    check_problem("cluster_id = \"c1\"", "cluster_id = \"\"", "cluster_id: is empty");
    check_problem("data_dir = \"data\"", "", "data_dir: is missing");
    check_problem(
        "127.0.0.1:7401",
        "127.0.0.1:7400",
        "listen.peer: is the same address as listen.api",
    );
    check_problem("127.0.0.1:7400", "nowhere", "listen.api: \"nowhere\" is not an address");
    check_problem("cert.pem", "absent.pem", "tls.certificate:");
    check_problem("token.pem", "absent.pem", "tokens.keys[0]:");
    check_problem("keys = [\"token.pem\"]", "keys = [3]", "tokens.keys[0]: must be a string");
    check_problem(
        "profile = \"fast\"",
        "reads = \"guess\"",
        "raft.reads: \"guess\" is not a read mode",
    );
    check_problem("\"fast\"", "\"hasty\"", "raft.profile: \"hasty\" is not an election profile");
    check_problem(
        "[raft]",
        "[log]\nformat = \"xml\"\n[raft]",
        "log.format: \"xml\" is not a log format",
    );
    check_problem("[raft]", "[raft]\nspeed = 3", "raft.speed: is not a known key");
    check_problem("[raft]", "[extra]\n[raft]", "extra: is not a known key");
    check_problem(
        "peer = \"127.0.0.1:7401\"\napi",
        "peer = \"x\"\napi",
        "members[0].peer: must be HOST:PORT",
    );
    check_problem("[listen]", "listen = 3\n[l]", "listen: must be a table, not a whole number");
    check_problem("[listen]", "[listen", "is not TOML");
}

#[test]
fn all_mistakes_are_reported_at_once() {
    let broken = |text: String| {
        text.replace("\"fast\"", "\"hasty\"")
            .replace("cert.pem", "absent.pem")
            .replace("id = 1", "id = 9")
    };
    let problems = load(broken, Args::default()).unwrap_err();
    assert!(problems.len() >= 2, "{problems:?}");
}

#[test]
fn a_key_that_others_can_read_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("server.toml");
    fs::write(&file, write_valid_config(dir.path())).unwrap();
    fs::set_permissions(dir.path().join("key.pem"), fs::Permissions::from_mode(0o644)).unwrap();
    let problems = Config::load(&Args { config: Some(file), ..Args::default() }).unwrap_err();
    assert!(problems[0].to_string().contains("mode 644"), "{problems:?}");
}

#[test]
fn a_missing_file_is_one_clear_problem() {
    let problems =
        Config::load(&Args { config: Some("/nonexistent/server.toml".into()), ..Args::default() })
            .unwrap_err();
    assert_eq!(problems.len(), 1);
    assert!(problems[0].reason.starts_with("cannot be read"));
    assert_eq!(Config::load(&Args::default()).unwrap_err()[0].at, "--config");
}

fn with_provider(section: &str) -> Result<Config, Vec<String>> {
    load(|text| format!("{text}\n[auth.oidc]\nkeys = \"token.pem\"\n{section}"), Args::default())
}

#[test]
fn the_oidc_defaults_cannot_produce_reserved_names() {
    assert_eq!(load(|text| text, Args::default()).unwrap().oidc, None);
    let oidc =
        with_provider("issuer = \"https://id\"\nclient_id = \"boss\"").unwrap().oidc.unwrap();
    assert_eq!((&*oidc.prefix, &*oidc.user_claim, oidc.groups_claim), ("oidc:", "sub", None));
    assert_eq!(oidc.lifetime_max, Duration::from_secs(12 * 3_600));
    let check = |section: &str, expected: &str| {
        let problems =
            with_provider(&format!("issuer = \"i\"\nclient_id = \"c\"\n{section}")).unwrap_err();
        assert!(
            problems.iter().any(|problem| problem.contains(expected)),
            "{section}: {problems:?}"
        );
    };
    check("prefix = \"\"", "auth.oidc.prefix: is empty");
    check("prefix = \"system:\"", "auth.oidc.prefix: must end with a colon");
    check("prefix = \"x\"", "auth.oidc.prefix: must end with a colon");
    check("lifetime_seconds = 59", "auth.oidc.lifetime_seconds: must be 60 to");
    check("lifetime_seconds = 2678401", "auth.oidc.lifetime_seconds: must be 60 to 2678400, not");
    for seconds in [60, 2_678_400] {
        let section = format!("issuer = \"i\"\nclient_id = \"c\"\nlifetime_seconds = {seconds}");
        assert_eq!(
            with_provider(&section).unwrap().oidc.unwrap().lifetime_max,
            Duration::from_secs(seconds)
        );
    }
    check("secret = \"s\"", "auth.oidc.secret: is not a known key");
    let problems = with_provider("").unwrap_err();
    assert!(
        problems.iter().any(|problem| problem.contains("auth.oidc.issuer: is missing")),
        "{problems:?}"
    );
    check_problem("[raft]", "[auth]\nldap = 1\n[raft]", "auth.ldap: is not a known key");
}

#[test]
fn the_token_issuer_must_be_a_url_to_which_a_path_can_be_appended() {
    let issuer = |text: &'static str| {
        load(
            move |file| file.replacen("[tokens]", &format!("[tokens]\nissuer = \"{text}\""), 1),
            Args::default(),
        )
    };
    assert_eq!(
        issuer("https://boss.example/c1").unwrap().token_issuer.as_deref(),
        Some("https://boss.example/c1")
    );
    for bad in
        ["http://boss.example", "boss", "https://", "https://a/", "https://a?b", "https://a b"]
    {
        assert!(issuer(bad).unwrap_err()[0].contains("tokens.issuer"), "{bad}");
    }
}

/// Loads the configuration with a systemd credential of this name and mode, and returns the path of
/// the sealing keys.
fn load_with_credential(
    name: &str,
    mode: u32,
    change: impl Fn(String) -> String,
) -> Result<Option<PathBuf>, Vec<String>> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(name);
    fs::write(&path, "x").unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
    let args = Args { credentials_dir: Some(dir.path().to_owned()), ..Args::default() };
    let keys = load(change, args)?.sealing_keys;
    Ok(keys.map(|keys| keys.strip_prefix(dir.path()).unwrap_or(&keys).to_owned()))
}

#[test]
fn sealing_keys_come_from_the_service_manager_unless_the_file_names_others() {
    let credential = Some(PathBuf::from("boss-sealing-keys"));
    assert_eq!(load_with_credential("boss-sealing-keys", 0o400, |text| text), Ok(credential));
    assert_eq!(load_with_credential("another-credential", 0o400, |text| text), Ok(None));
    let with_keys_path =
        |text: String| text.replacen("[raft]", "[sealing]\nkeys = \"key.pem\"\n[raft]", 1);
    let keys = load_with_credential("boss-sealing-keys", 0o400, with_keys_path).unwrap();
    assert!(
        keys.is_some_and(|keys| keys.ends_with("key.pem")),
        "the configuration file takes precedence"
    );
    let command = <Args as clap::CommandFactory>::command();
    let argument = command.get_arguments().find(|argument| argument.get_id() == "credentials_dir");
    assert_eq!(
        argument.and_then(clap::Arg::get_env),
        Some("CREDENTIALS_DIRECTORY".as_ref()),
        "the variable that systemd sets"
    );
}

#[test]
fn sealing_keys_from_the_service_manager_must_also_be_private() {
    for mode in [0o444, 0o640, 0o404] {
        let problems = load_with_credential("boss-sealing-keys", mode, |text| text).unwrap_err();
        assert!(problems[0].contains("others could read the key"), "{mode:o}: {problems:?}");
    }
}

#[test]
fn certificate_lifetimes_are_limited_and_user_renewal_can_be_disabled() {
    let read = |line: &str| load(|text| format!("{text}\n[pki]\n{line}"), Args::default());
    let default = Lifetimes::default();
    assert_eq!(read("").unwrap().lifetimes, default);
    assert_eq!(
        read("user_lifetime_seconds = 3600").unwrap().lifetimes.user,
        Duration::from_secs(3_600)
    );
    assert_eq!(read("user_lifetime_seconds = 0").unwrap().lifetimes.user, Duration::ZERO);
    for seconds in [10, 31_536_000] {
        let read = read(&format!("node_lifetime_seconds = {seconds}")).unwrap();
        assert_eq!(read.lifetimes.node, Duration::from_secs(seconds));
    }
    for bad in [
        "user_lifetime_seconds = 9",
        "node_lifetime_seconds = 0",
        "server_lifetime_seconds = 31536001",
    ] {
        assert!(read(bad).unwrap_err()[0].contains("must be 10 to 31536000, not"), "{bad}");
    }
}
