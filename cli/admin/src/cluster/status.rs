//! `bossctl cluster status`: prints one line per server, and any problems that need attention.
//! Read-only.

use std::collections::BTreeSet;

use boss_proto::v1;
use bossctl_args::StatusFormat;
use bossctl_runtime::{Exit, Failure, Session, output, terminal};

/// Enough digits to distinguish state hashes and storage ids.
const HASH_DIGITS: usize = 12;
const MEBIBYTE: f64 = (1 << 20) as f64;

pub(super) async fn run(format: StatusFormat, session: &Session) -> Result<Exit, Failure> {
    let status = terminal::with_spinner("querying", session.client.cluster_status()).await;
    let status =
        status.map_err(|error| Failure::from_client("cannot get the cluster's status", &error))?;
    terminal::print(&match format {
        StatusFormat::Json => format!("{:#}\n", serde_json::json!(status)),
        StatusFormat::Table => render(&status, NARROW),
        StatusFormat::Wide => render(&status, WIDE),
    });
    session.discover_servers().await;
    // An unreachable server is only reported, but a cluster without a leader is unavailable.
    Ok(if status.leader_id == 0 { Exit::Unavailable } else { Exit::Ok })
}

/// A column's header, and the function that renders its cell for a server that responded.
type Column = (&'static str, fn(&v1::ServerStatus) -> String);

const ID: Column = ("ID", |server| server.id.to_string());
const ROLE: Column = ("ROLE", |server| server.role.clone());
const API: Column = ("API", |server| server.api_address.clone());
const APPLIED: Column = ("APPLIED", |server| server.applied_index.to_string());
const REVISION: Column = ("REVISION", |server| server.revision.to_string());
const OBJECTS: Column = ("OBJECTS", |server| server.objects.to_string());
const HASH: Column = ("HASH", |server| abbreviate(&server.state_hash));
const VERSION: Column = ("VERSION", |server| server.version.clone());

const NARROW: &[Column] = &[ID, ROLE, API, APPLIED, REVISION, OBJECTS, HASH, VERSION];
const WIDE: &[Column] = &[
    ID,
    ("NAME", |server| server.name.clone()),
    ROLE,
    ("VOTES", |server| yes_or_no(server.voter)),
    API,
    ("PEER", |server| server.peer_address.clone()),
    ("TERM", |server| server.term.to_string()),
    ("LAST", |server| server.last_log_index.to_string()),
    ("COMMITTED", |server| server.committed_index.to_string()),
    APPLIED,
    ("LAG", |server| server.lag_entries.to_string()),
    ("SNAPSHOT", |server| server.snapshot_index.to_string()),
    REVISION,
    OBJECTS,
    ("DB-MIB", |server| mebibytes(server.store_bytes)),
    ("FREE-MIB", |server| mebibytes(server.disk_free_bytes)),
    HASH,
    ("FOLDER", |server| abbreviate(&server.storage_id)),
    ("SIGNS", |server| yes_or_no(server.can_sign)),
    ("CLOCK-MS", |server| {
        server.clock_ahead_ms.map(|ahead_ms| format!("{ahead_ms:+}")).unwrap_or_default()
    }),
    VERSION,
];
/// The columns that are known even for a server that does not respond.
const ALWAYS_KNOWN: &[&str] = &["ID", "NAME", "ROLE", "VOTES", "API", "PEER"];

fn render(status: &v1::ClusterStatusResponse, columns: &[Column]) -> String {
    let leader = if status.leader_id == 0 {
        "none".to_owned()
    } else {
        format!("server {}", status.leader_id)
    };
    let head = format!(
        "Cluster:   {}\nLeader:    {leader} (term {})\nRevision:  {}\nApplies:   {}\nVersion:   {}\n\n",
        format_cluster_id(status),
        status.term,
        status.revision,
        format_apply_version(&status.servers),
        format_builds(&status.servers),
    );
    let headers: Vec<&str> = columns.iter().map(|(header, _)| *header).chain(["PROBLEM"]).collect();
    let rows: Vec<_> = status.servers.iter().map(|server| row(server, columns)).collect();
    let alarms: String = status
        .alarms
        .iter()
        .map(|alarm| format!("Alarm:     {}\n", output::clean(alarm)))
        .collect();
    let gap = if alarms.is_empty() { "" } else { "\n" };
    head + &alarms + gap + &output::plain(&headers, &rows)
}

/// The versions and commits that the servers run, each once.
fn format_builds(servers: &[v1::ServerStatus]) -> String {
    let responsive = servers.iter().filter(|server| !server.version.is_empty());
    let builds: BTreeSet<String> = responsive
        .map(|server| match &*server.commit {
            "" => output::clean(&server.version),
            commit => output::clean(&format!("{} ({commit})", server.version)),
        })
        .collect();
    builds.into_iter().collect::<Vec<_>>().join(", ")
}

/// Formats the cluster id, with its incarnation if it was restored from a snapshot. Servers,
/// watches and page tokens of an earlier incarnation are rejected.
fn format_cluster_id(status: &v1::ClusterStatusResponse) -> String {
    let id = output::clean(&status.cluster_id);
    if status.incarnation.trim_start_matches('0').is_empty() {
        return id;
    }
    format!("{id} (incarnation {})", output::clean(&status.incarnation))
}

/// Formats the current apply version and the servers that block a newer one. An older server
/// reports no version, and supports only the first.
fn format_apply_version(servers: &[v1::ServerStatus]) -> String {
    let responsive = || servers.iter().filter(|server| server.error.is_empty());
    let current = responsive().map(|server| server.apply_version).max().unwrap_or_default().max(1);
    let newest = responsive().map(|server| server.apply_version_max).max().unwrap_or_default();
    let outdated = servers.iter().filter(|server| server.apply_version_max < newest);
    let outdated: Vec<String> = outdated.map(|server| server.id.to_string()).collect();
    if newest <= current || outdated.is_empty() {
        return format!("version {current}");
    }
    format!(
        "version {current}; {newest} is waiting for an upgrade of server {}",
        outdated.join(", ")
    )
}

fn row(server: &v1::ServerStatus, columns: &[Column]) -> Vec<String> {
    let responded = server.error.is_empty();
    let cell = |(header, value): &Column| {
        if responded || ALWAYS_KNOWN.contains(header) { value(server) } else { String::new() }
    };
    let problems: Vec<&str> =
        [&*server.error, &*server.notice].into_iter().filter(|text| !text.is_empty()).collect();
    columns.iter().map(cell).chain([problems.join("; ")]).collect()
}

fn abbreviate(digits: &str) -> String {
    digits.chars().take(HASH_DIGITS).collect()
}

fn yes_or_no(value: bool) -> String {
    (if value { "yes" } else { "no" }).to_owned()
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.1}", bytes as f64 / MEBIBYTE)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status() -> v1::ClusterStatusResponse {
        let leader = v1::ServerStatus {
            id: 1,
            role: "leader".into(),
            applied_index: 7,
            lag_entries: 3,
            store_bytes: 3 << 19,
            storage_id: "0123456789abcdef".into(),
            ..Default::default()
        };
        let unreachable = v1::ServerStatus {
            id: 2,
            name: "boss-2".into(),
            role: "unreachable".into(),
            error: "connection refused".into(),
            ..Default::default()
        };
        v1::ClusterStatusResponse {
            leader_id: 1,
            term: 3,
            servers: vec![leader, unreachable],
            ..Default::default()
        }
    }

    #[test]
    fn the_status_shows_an_unreachable_server() {
        let text = render(&status(), NARROW);
        assert!(text.contains("Leader:    server 1 (term 3)"), "{text}");
        assert!(text.lines().last().unwrap().ends_with("connection refused"), "{text}");
    }

    #[test]
    fn the_wide_status_leaves_unknown_cells_empty() {
        let servers = status().servers;
        let cells = |server| {
            WIDE.iter().map(|(header, _)| *header).zip(row(server, WIDE)).collect::<Vec<_>>()
        };
        let leader = cells(&servers[0]);
        for (header, value) in
            [("LAG", "3"), ("DB-MIB", "1.5"), ("FOLDER", "0123456789ab"), ("SIGNS", "no")]
        {
            assert!(leader.contains(&(header, value.to_owned())), "{header}: {leader:?}");
        }
        let unreachable = cells(&servers[1]);
        for (header, value) in [("NAME", "boss-2"), ("APPLIED", ""), ("SIGNS", "")] {
            assert!(unreachable.contains(&(header, value.to_owned())), "{header}: {unreachable:?}");
        }
    }

    #[test]
    fn the_status_names_the_servers_that_block_a_newer_apply_version() {
        let server = |id, apply_version, apply_version_max, error: &str| v1::ServerStatus {
            id,
            apply_version,
            apply_version_max,
            error: error.into(),
            ..Default::default()
        };
        let check = |servers: &[v1::ServerStatus], expected: &str| {
            assert_eq!(format_apply_version(servers), expected)
        };
        check(&[server(1, 2, 2, ""), server(2, 2, 2, "")], "version 2");
        check(&[server(1, 2, 2, ""), server(2, 0, 0, "away")], "version 2");
        check(&[server(1, 0, 0, "")], "version 1");
        let mixed = [server(1, 1, 2, ""), server(2, 0, 0, ""), server(3, 0, 0, "away")];
        check(&mixed, "version 1; 2 is waiting for an upgrade of server 2, 3");
    }

    #[test]
    fn the_status_names_each_version_and_commit_once() {
        let server = |version: &str, commit: &str| v1::ServerStatus {
            version: version.into(),
            commit: commit.into(),
            ..Default::default()
        };
        let servers =
            [server("0.3.0", "1a2b3c4"), server("0.1.0", ""), server("", ""), server("0.1.0", "")];
        assert_eq!(format_builds(&servers), "0.1.0, 0.3.0 (1a2b3c4)");
    }

    #[test]
    fn a_restored_cluster_shows_its_incarnation() {
        let head = |incarnation: &str| {
            let cluster_id = "c1".to_owned();
            let incarnation = incarnation.to_owned();
            let text =
                render(&v1::ClusterStatusResponse { cluster_id, incarnation, ..status() }, NARROW);
            text.lines().next().unwrap().to_owned()
        };
        assert_eq!(head("0000000000000000"), "Cluster:   c1");
        assert_eq!(head("00f3a1b2c3d4e5f6"), "Cluster:   c1 (incarnation 00f3a1b2c3d4e5f6)");
    }

    /// Operators compare their own output with these samples during an incident.
    #[test]
    fn the_documents_show_the_status_as_it_is_printed() {
        let readme = include_str!("../../../../README.md");
        let troubleshooting = include_str!("../../../../docs/operate/troubleshooting.md");
        let apply_version_line =
            format!("Applies:   version {}", boss_raft_state::ApplyVersion::NEWEST);
        for (page, columns) in [(readme, NARROW), (troubleshooting, WIDE)] {
            let headers: Vec<&str> =
                columns.iter().map(|(header, _)| *header).chain(["PROBLEM"]).collect();
            let is_shown =
                page.lines().any(|line| line.split_whitespace().eq(headers.iter().copied()));
            assert!(is_shown, "no table has the columns {headers:?}");
            assert!(
                page.lines().any(|line| line == apply_version_line),
                "no sample contains {apply_version_line:?}"
            );
        }
    }

    #[test]
    fn alarms_are_printed_above_the_servers() {
        let alarms = vec!["server 1: its disk is full".to_owned()];
        let text = render(&v1::ClusterStatusResponse { alarms, ..status() }, NARROW);
        assert!(text.contains("\n\nAlarm:     server 1: its disk is full\n\nID "), "{text}");
    }
}
