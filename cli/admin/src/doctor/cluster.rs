//! Checks the cluster through its API: servers, their clocks and disks, certificates and nodes.
//! Each check is a pure function of a response.

use std::{collections::BTreeSet, time::Duration};

use boss_client::{Deadlines, Error};
use boss_proto::{
    intent::Pressure,
    v1::{self, CertificatesStatusResponse, ClusterStatusResponse, ServerStatus},
};
use bossctl_runtime::{Failure, Session, output};

use super::{Check, Finding, classes, problems_or};

/// A short timeout, because `doctor` is often run against a cluster that does not respond.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The warning threshold for clock skew: half the offset at which a leader steps down.
const CLOCK_OFFSET_MS_MAX: u64 = 500;
const FREE_BYTES_LOW: u64 = 1 << 30;
/// Limits the output for a large cluster in which many nodes have the same problem.
const NODE_FINDINGS_MAX: usize = 20;
/// The label that `boss-node simulate` sets on its nodes.
const SIMULATED_LABEL: &str = "node.boss.dev/simulated";

pub(super) async fn check(session: &Session) -> Vec<Finding> {
    let overall = session.timeout_given.unwrap_or(CALL_TIMEOUT);
    let client = session.client.with_deadlines(Deadlines { overall, ..session.config.deadlines });
    let mut findings = match client.cluster_status().await {
        Ok(status) if status.leader_id == 0 => return check_servers(&status),
        Ok(status) => {
            [check_servers(&status), check_clocks(&status.servers), check_disks(&status.servers)]
                .concat()
        }
        Err(error @ Error::Forbidden(_)) => vec![request_failed("servers", &error)],
        Err(error) => return vec![request_failed("servers", &error)],
    };
    findings.extend(match client.certificates().await {
        Ok(status) => check_certificates(&status),
        Err(error) => vec![request_failed("certificates", &error)],
    });
    findings.extend(match client.api::<v1::Node>("").list().await {
        Ok(list) => [check_nodes(&list.items), classes::check_checkpoints(&list.items)].concat(),
        Err(error) => vec![request_failed("nodes", &error)],
    });
    match client.sandbox_classes().await {
        Ok(list) if list.nodes_total == 0 => {}
        Ok(list) => findings.extend(
            list.items.iter().map(|class| classes::check_in_cluster(class, list.nodes_total)),
        ),
        Err(error) => findings.push(request_failed("classes", &error)),
    }
    findings
}

fn request_failed(name: &str, error: &Error) -> Finding {
    let check = Check(name);
    let failure = Failure::from_client("", error);
    match error {
        Error::Forbidden(_) => check.skipped(failure.reason, "use an administrator's context"),
        Error::Unavailable(_) | Error::Timeout(_) => check.error(
            failure.reason,
            "run sudo bossctl doctor machine on the servers, and check the route to their API port",
        ),
        _ => check
            .error(failure.reason, failure.hint.unwrap_or_else(|| "read the servers' logs".into())),
    }
}

fn check_servers(status: &ClusterStatusResponse) -> Vec<Finding> {
    let check = Check("servers");
    let mut problems = Vec::new();
    for server in &status.servers {
        let ServerStatus { name, error, notice, .. } = server;
        if !error.is_empty() {
            problems.push(check.error(
                format!("{name} is unreachable: {error}"),
                format!(
                    "start boss-server there, and open {} to the other servers",
                    server.peer_address
                ),
            ));
        } else if !notice.is_empty() {
            problems.push(check.warning(format!("{name}: {notice}"), "read that server's log"));
        }
        if let Some(audit) = server.audit.as_ref().filter(|audit| !audit.problem.is_empty()) {
            let message = format!("{name} cannot write its audit log: {}", audit.problem);
            problems
                .push(check.warning(message, "free space in audit.dir, or fix its permissions"));
        }
    }
    let voters = status.servers.iter().filter(|server| server.voter).count();
    if status.leader_id == 0 {
        let fix = format!("start at least {} of the {voters} servers", voters / 2 + 1);
        problems.push(check.error("the cluster has no leader", fix));
    } else if voters.is_multiple_of(2) {
        let message = format!("{voters} servers tolerate no more failures than one fewer would");
        problems.push(check.warning(message, "add a server, or remove one"));
    }
    let responsive = status.servers.iter().filter(|server| server.error.is_empty());
    let versions: BTreeSet<&str> = responsive.map(|server| server.version.as_str()).collect();
    let versions: Vec<&str> = versions.into_iter().collect();
    if versions.len() > 1 {
        let message = format!("the servers run the versions {}", versions.join(", "));
        problems.push(check.warning(message, "upgrade the remaining servers"));
    }
    problems_or(
        problems,
        check.ok(format!("{voters} voting, and server {} is the leader", status.leader_id)),
    )
}

fn check_clocks(servers: &[ServerStatus]) -> Vec<Finding> {
    let check = Check("clocks");
    let offsets = servers.iter().filter_map(|server| Some((&server.name, server.clock_ahead_ms?)));
    let problems =
        offsets.filter(|(_, ms)| ms.unsigned_abs() > CLOCK_OFFSET_MS_MAX).map(|(name, ms)| {
            let message = format!("the clock of {name} is {ms:+} ms from the other servers'");
            check.warning(message, "synchronize all machines with NTP")
        });
    let ok_message = format!("no server is known to be more than {CLOCK_OFFSET_MS_MAX} ms off");
    problems_or(problems.collect(), check.ok(ok_message))
}

fn check_disks(servers: &[ServerStatus]) -> Vec<Finding> {
    let check = Check("disks");
    let fix = "free space on the file system of its data directory";
    let responsive = || servers.iter().filter(|server| server.error.is_empty());
    let problems = responsive().filter_map(|server| {
        let free = format!("{} has {} MiB left", server.name, server.disk_free_bytes >> 20);
        if server.disk_full {
            Some(check.error(format!("{free}, and accepts no writes"), fix))
        } else {
            (server.disk_free_bytes < FREE_BYTES_LOW).then(|| check.warning(free, fix))
        }
    });
    let min_free_gib =
        responsive().map(|server| server.disk_free_bytes >> 30).min().unwrap_or_default();
    problems_or(
        problems.collect(),
        check.ok(format!("every server has at least {min_free_gib} GiB free")),
    )
}

fn check_certificates(status: &CertificatesStatusResponse) -> Vec<Finding> {
    let check = Check("certificates");
    let copy_key_fix = "copy tls/ca.key to another server, and set pki.ca_key in its server.toml";
    let alarm = |alarm: &String| {
        let fix = "start a server that has the CA key, or replace an expiring CA with bossctl certs rotate-ca";
        check.warning(alarm, fix)
    };
    let mut problems: Vec<Finding> = status.alarms.iter().map(alarm).collect();
    let servers = status.certificates.iter().filter(|certificate| certificate.holder == "server");
    // It is unknown whether an unreachable server has the CA key.
    let all_reachable = servers.clone().all(|certificate| certificate.problem.is_empty());
    let has_one_signer = status.authorities.iter().any(|ca| ca.issuing && ca.signers.len() == 1);
    if servers.count() > 1 && all_reachable && has_one_signer {
        let message = "only one server has the CA key, and no certificate is renewed without it";
        problems.push(check.warning(message, copy_key_fix));
    }
    problems_or(problems, check.ok("none is about to expire"))
}

fn check_nodes(nodes: &[v1::Node]) -> Vec<Finding> {
    let check = Check("nodes");
    if nodes.is_empty() {
        let fix = "join a node, with a token from bossctl token create --node";
        return vec![check.warning("the cluster has no node", fix)];
    }
    let mut problems: Vec<Finding> = check_mass_failure(nodes).into_iter().collect();
    problems.extend(check_simulated_nodes(nodes));
    problems.extend(nodes.iter().flat_map(node_problems));
    problems.sort_by_key(|finding| std::cmp::Reverse(finding.status));
    if problems.len() > NODE_FINDINGS_MAX {
        let omitted = problems.split_off(NODE_FINDINGS_MAX).len();
        problems
            .push(check.warning(format!("{omitted} more findings"), "fix these, and run it again"));
    }
    problems_or(problems, check.ok(format!("{} Ready", nodes.len())))
}

/// Detects a mass node failure. It precedes the per-node findings, whose advice to delete the nodes
/// would terminate pods that are still running.
fn check_mass_failure(nodes: &[v1::Node]) -> Option<Finding> {
    let is_delayed = |node: &v1::Node| {
        let mut conditions = node.status.iter().flat_map(|status| &status.conditions);
        conditions
            .any(|condition| condition.r#type == "EvictionDelayed" && condition.status == "True")
    };
    let lost = nodes.iter().filter(|node| !output::node_is_ready(node)).count();
    let message =
        format!("{lost} of {} nodes are not Ready, and evictions are delayed", nodes.len());
    let fix = "check the network between the nodes and the servers first: their pods may still run";
    nodes.iter().any(is_delayed).then(|| Check("nodes").error(message, fix))
}

fn check_simulated_nodes(nodes: &[v1::Node]) -> Option<Finding> {
    let metadata = nodes.iter().filter_map(|node| node.metadata.as_ref());
    let count = metadata.filter(|metadata| metadata.labels.contains_key(SIMULATED_LABEL)).count();
    let message = format!("{count} simulated nodes report pods as running, but run nothing");
    let fix =
        format!("stop boss-node simulate, then: bossctl delete nodes -l {SIMULATED_LABEL}=true");
    (count > 0).then(|| Check("nodes").warning(message, fix))
}

fn node_problems(node: &v1::Node) -> Vec<Finding> {
    let check = Check("nodes");
    let name = node.metadata.as_ref().map_or("", |metadata| metadata.name.as_str());
    let run_doctor = format!("run sudo bossctl doctor machine on {name}");
    let mut problems = Vec::new();
    if !output::node_is_ready(node) {
        let fix = format!("{run_doctor}; if it is permanently lost, bossctl delete node {name}");
        problems.push(check.error(format!("{name} is not Ready"), fix));
    }
    let mut conditions = node.status.iter().flat_map(|status| &status.conditions);
    if let Some(condition) = conditions.find(|condition| condition.r#type == "LazyImageLoading") {
        let message = format!("{name} pulls whole image layers: {}", condition.message);
        let fix = "fix that and restart its agent, or set images.lazy = false in its node.toml";
        problems.push(check.warning(message, fix));
    }
    for condition in boss_gateway::health::node_faults(node) {
        let message = format!("{name} has {}: {}", condition.r#type, condition.message);
        let fix = match (Pressure::told_by(condition), condition.reason.as_str()) {
            (Some(Pressure::Disk), _) => "bossctl image prune, or enlarge its disk",
            (Some(_), _) => "move pods away, or lower their limits",
            (None, "HostFirewall") => "run the commands in the message on that node",
            (None, "LoopbackAddress") => "set network.node_ip in its node.toml",
            (None, "PodCidrConflict") => {
                "make network.addresses in its node.toml match spec.podCIDRs"
            }
            (None, _) => run_doctor.as_str(),
        };
        problems.push(check.warning(message, fix));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::{super::Status, *};

    fn status(count: u64) -> ClusterStatusResponse {
        let server = |id| ServerStatus {
            id,
            name: format!("s{id}"),
            voter: true,
            disk_free_bytes: FREE_BYTES_LOW,
            ..Default::default()
        };
        let servers = (1..=count).map(server).collect();
        ClusterStatusResponse { leader_id: 1, servers, ..Default::default() }
    }

    fn statuses(findings: &[Finding]) -> Vec<Status> {
        findings.iter().map(|finding| finding.status).collect()
    }

    #[test]
    fn servers_are_reported_when_unreachable_leaderless_even_or_of_mixed_versions() {
        assert_eq!(statuses(&check_servers(&status(3))), [Status::Ok]);
        assert_eq!(statuses(&check_servers(&status(2))), [Status::Warning]);
        let mut status = status(3);
        status.servers[1].version = "9.0.0".into();
        assert_eq!(statuses(&check_servers(&status)), [Status::Warning]);
        status.servers[1].error = "refused".into();
        status.leader_id = 0;
        let findings = check_servers(&status);
        assert_eq!(statuses(&findings), [Status::Error, Status::Error]);
        assert_eq!(findings[1].fix.as_deref(), Some("start at least 2 of the 3 servers"));
    }

    #[test]
    fn clocks_and_disks_name_their_server() {
        let mut servers = status(3).servers;
        assert_eq!(
            statuses(&[check_clocks(&servers), check_disks(&servers)].concat()),
            [Status::Ok; 2]
        );
        servers[1].clock_ahead_ms = Some(-501);
        servers[1].disk_free_bytes -= 1;
        servers[2].disk_full = true;
        assert_eq!(
            check_clocks(&servers)[0].message,
            "the clock of s2 is -501 ms from the other servers'"
        );
        assert_eq!(statuses(&check_disks(&servers)), [Status::Warning, Status::Error]);
    }

    #[test]
    fn a_mass_failure_is_the_first_error_and_simulated_nodes_are_the_first_warning() {
        let delayed = v1::Condition {
            r#type: "EvictionDelayed".into(),
            status: "True".into(),
            ..Default::default()
        };
        let labels = [(SIMULATED_LABEL.to_owned(), "true".to_owned())].into();
        let node = v1::Node {
            metadata: Some(v1::ObjectMeta { labels, ..Default::default() }),
            status: Some(v1::NodeStatus { conditions: vec![delayed], ..Default::default() }),
            ..Default::default()
        };
        let findings = check_nodes(&vec![node; 3]);
        assert_eq!(findings[0].message, "3 of 3 nodes are not Ready, and evictions are delayed");
        assert!(findings[4].message.starts_with("3 simulated nodes"), "{}", findings[4].message);
    }

    #[test]
    fn node_findings_are_truncated_with_the_errors_first() {
        let condition = |kind: &str| v1::Condition {
            r#type: kind.into(),
            status: "True".into(),
            ..Default::default()
        };
        let conditions = vec![condition("Ready"), condition("DiskPressure")];
        let status = Some(v1::NodeStatus { conditions, ..Default::default() });
        let mut all = vec![v1::Node { status, ..Default::default() }; 30];
        all.push(v1::Node::default());
        let findings = check_nodes(&all);
        assert_eq!((findings.len(), findings[0].status), (21, Status::Error));
        assert!(findings[1].fix.as_ref().unwrap().contains("image prune"));
        assert_eq!(findings[20].message, "11 more findings");
    }
}
