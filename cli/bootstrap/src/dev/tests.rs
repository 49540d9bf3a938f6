//! Tests of starting, monitoring and stopping a local cluster's processes, with scripts in place of
//! the binaries.

use std::{fs, net::TcpListener, os::unix::fs::PermissionsExt, path::Path, time::Duration};

use crate::{
    dev::{self, Binaries, Error, Local},
    provision::{self, Cluster, Node, Plan, Server},
};

/// A script that prints a line and exits on SIGTERM.
const EXITS_ON_TERM: &str = "echo started $0; trap 'exit 0' TERM; while :; do sleep 0.05; done";
/// A script that ignores SIGTERM.
const IGNORES_TERM: &str = "trap '' TERM; while :; do sleep 0.05; done";

struct Fixture {
    directory: tempfile::TempDir,
    binaries: Binaries,
}

impl Fixture {
    fn new(server: &str, node: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let script = |name: &str, text: &str| {
            let path = directory.path().join(name);
            fs::write(&path, format!("#!/bin/sh\n{text}\n")).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
            path
        };
        let binaries =
            Binaries { server: script("boss-server", server), node: script("boss-node", node) };
        Self { directory, binaries }
    }

    /// Creates a cluster directory. The scripts do not listen, so the ports only need to be free
    /// briefly.
    fn cluster(&self) -> Cluster {
        let free = || TcpListener::bind("127.0.0.1:0").unwrap();
        let a = free();
        let b = free();
        let c = free();
        let port = |listener: &TcpListener| listener.local_addr().unwrap().port();
        let mut plan = Plan::local(1, 0, 7400).unwrap();
        plan.servers = vec![Server::local(1, [port(&a), port(&b), port(&c)])];
        plan.nodes = vec![Node::new("node-1".to_owned())];
        provision::create(&self.directory.path().join("dev"), &plan).unwrap()
    }

    async fn start(&self) -> Local {
        Local::start(self.cluster(), &self.binaries, true).await.unwrap()
    }
}

/// Waits for a script's first output, by which time it has set its trap.
async fn wait_for_output(log: &Path) {
    let written = async {
        while !fs::read_to_string(log).is_ok_and(|text| text.contains("started")) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), written).await.unwrap();
}

async fn wait_until_started(local: &Local) {
    for member in local.members() {
        wait_for_output(&member.log_path()).await;
    }
}

#[tokio::test]
async fn processes_are_found_by_another_command_and_stopped_by_it() {
    let fixture = Fixture::new(EXITS_ON_TERM, EXITS_ON_TERM);
    let local = fixture.start().await;
    wait_until_started(&local).await;
    let cluster = Cluster::open(local.cluster().directory()).unwrap();
    let found = dev::members(&cluster).unwrap();
    assert!(found.iter().all(|member| member.pid.is_some()), "{found:?}");
    let error = Local::start(cluster.clone(), &fixture.binaries, false).await.unwrap_err();
    assert!(matches!(error, Error::Running { names, .. } if names == ["server-1", "node-1"]));

    let stopped = dev::stop(&cluster).await.unwrap();
    assert_eq!(
        stopped.iter().map(|process| (&*process.name, process.killed)).collect::<Vec<_>>(),
        [("node-1", false), ("server-1", false)]
    );
    assert!(dev::members(&cluster).unwrap().iter().all(|member| member.pid.is_none()));
    assert_eq!(dev::stop(&cluster).await.unwrap(), []);
}

#[tokio::test]
async fn only_missing_processes_are_restarted() {
    let fixture = Fixture::new("echo started; read line < /dev/null; sleep 0.3", EXITS_ON_TERM);
    let mut first = fixture.start().await;
    wait_until_started(&first).await;
    let node = first.members().find(|member| member.name == "node-1").and_then(|member| member.pid);
    assert!(matches!(first.wait_for_crash().await, Error::Died { name, .. } if name == "server-1"));
    let second = Local::start(first.cluster().clone(), &fixture.binaries, false).await.unwrap();
    assert_eq!(second.adopted(), ["node-1"]);
    let found = dev::members(second.cluster()).unwrap();
    assert_eq!(
        found.iter().find(|member| member.name == "node-1").and_then(|member| member.pid),
        node
    );
    second.stop(std::future::pending()).await.unwrap();
}

#[tokio::test]
async fn a_crash_is_reported_with_the_log_tail() {
    let fixture = Fixture::new("echo cannot go on; exit 7", EXITS_ON_TERM);
    let mut local = fixture.start().await;
    let Error::Died { name, status, last_lines, .. } = local.wait_for_crash().await else {
        panic!("expected Error::Died")
    };
    assert_eq!((&*name, status.unwrap().code()), ("server-1", Some(7)));
    assert_eq!(last_lines, ["cannot go on"]);
    local.stop(std::future::pending()).await.unwrap();
}

#[tokio::test]
async fn a_forced_stop_kills_processes_that_ignore_sigterm() {
    let fixture = Fixture::new(IGNORES_TERM, IGNORES_TERM);
    let stopped = fixture.start().await.stop(std::future::ready(())).await.unwrap();
    assert!(stopped.len() == 2 && stopped.iter().all(|process| process.killed), "{stopped:?}");
}

#[tokio::test]
async fn initialize_is_passed_once_and_boss_variables_are_not_inherited() {
    let fixture = Fixture::new(
        &format!("echo args $@; {EXITS_ON_TERM}"),
        &format!("env | grep BOSS_; {EXITS_ON_TERM}"),
    );
    let local = fixture.start().await;
    wait_until_started(&local).await;
    let log = |local: &Local, name: &str| {
        let member = local.members().find(|member| member.name == name).unwrap();
        fs::read_to_string(member.log_path()).unwrap()
    };
    assert!(log(&local, "server-1").contains("--initialize"));
    assert!(!log(&local, "node-1").contains("BOSS_"));
    dev::mark_initialized(local.cluster()).unwrap();
    let cluster = local.cluster().clone();
    local.stop(std::future::pending()).await.unwrap();
    for member in dev::members(&cluster).unwrap() {
        fs::remove_file(member.log_path()).unwrap();
    }
    let local = Local::start(cluster, &fixture.binaries, false).await.unwrap();
    wait_until_started(&local).await;
    assert!(!log(&local, "server-1").contains("--initialize"));
    local.stop(std::future::pending()).await.unwrap();
}

#[tokio::test]
async fn a_port_in_use_is_reported_and_nothing_is_started() {
    let fixture = Fixture::new(EXITS_ON_TERM, EXITS_ON_TERM);
    let cluster = fixture.cluster();
    let address = cluster.plan().servers[0].peer.clone();
    let _listener = TcpListener::bind(&address).unwrap();
    let error = Local::start(cluster.clone(), &fixture.binaries, true).await.unwrap_err();
    assert!(
        matches!(&error, Error::PortInUse { address: reported, ports_fixed: false, .. } if *reported == address),
        "{error}"
    );
    assert!(dev::members(&cluster).unwrap().iter().all(|member| member.pid.is_none()));
}

#[tokio::test]
async fn a_program_that_cannot_be_started_leaves_nothing_running() {
    let mut fixture = Fixture::new(EXITS_ON_TERM, EXITS_ON_TERM);
    fixture.binaries.node = fixture.directory.path().join("missing");
    let cluster = fixture.cluster();
    let error = Local::start(cluster.clone(), &fixture.binaries, true).await.unwrap_err();
    assert!(matches!(error, Error::Spawn { name, .. } if name == "node-1"));
    assert!(dev::members(&cluster).unwrap().iter().all(|member| member.pid.is_none()));
}
