//! `bossctl cluster up` and `down`: set this machine up as a permanent cluster or as a member of
//! one, and stop it again.

mod context;
mod expiry;
mod identity;
mod join;
mod ready;

use std::{fs::DirBuilder, os::unix::fs::DirBuilderExt};

use boss_client::Client;
use boss_proto::v1;
use bossctl_args::{ClusterDown, ClusterUp, Service};
use bossctl_bootstrap::{
    dev::Lock,
    provision::{self, Cluster, Node, POD_USER, Plan},
};
use bossctl_runtime::{Exit, Failure, Global, chain, terminal};

use crate::{
    doctor, joining,
    machine::{
        self, Machine, io_failure,
        services::{self, Services},
        setup,
    },
};

const ACTION: &str = "cannot set up this machine";
/// The lifetime of the printed join token. It is short because the join command ends up in logs and
/// shell histories, and a node can read the Secrets of its pods.
const JOIN_SECONDS: u32 = 3_600;
const JOIN_USES: u32 = 10;

pub(super) async fn up(args: &ClusterUp, global: &Global) -> Result<Exit, Failure> {
    let machine = Machine::from_args(&args.directory)?;
    require_root(&machine, "cluster up")?;
    let token = args.token_file.as_deref().map(joining::read_token).transpose()?;
    let _lock = lock(&machine)?;
    if setup::is_staged(&machine) {
        setup::install_staged(&machine)?;
    }
    identity::check_no_conflicts(args, &machine)?;
    match &token {
        Some(token) => join::run(args, token, &machine, global).await?,
        None if machine.services().is_empty() => create(args, &machine)?,
        None => {}
    }
    let services = Services::detect(&machine);
    for service in machine.services() {
        expiry::replace_expired(service, &machine, &services).await?;
        if args.restart {
            services.stop(service).await?;
        }
        ready::start(service, &machine, &services, args.ready_timeout).await?;
    }
    ready::wait_until_voter(&machine, &services, args.ready_timeout).await?;
    terminal::print(&summary(&machine, &services));
    doctor::warn_about_problems(&machine).await;
    if provision::exists(&machine.cluster_directory()) {
        let cluster = Cluster::open(&machine.cluster_directory())?;
        let client = context::install(&cluster, &machine, global)?;
        terminal::print("\nRun a sandbox:\n  bossctl run --rm alpine echo hello\n\n");
        terminal::print("Open the web console:\n  bossctl ui\n\n");
        terminal::print(&join_instructions(&machine, &client).await);
    }
    Ok(Exit::Ok)
}

pub(super) async fn down(args: &ClusterDown) -> Result<Exit, Failure> {
    let machine = Machine::from_args(&args.directory)?;
    require_root(&machine, "cluster down")?;
    let mut selected = machine.services();
    selected.retain(|service| args.service.is_none_or(|requested| requested == *service));
    if selected.is_empty() {
        terminal::note(&format!(
            "nothing to stop: no service is configured in {}",
            machine.config.display()
        ));
        return Ok(Exit::Ok);
    }
    let _lock = lock(&machine)?;
    let services = Services::detect(&machine);
    // Stop the node first, so that it can still report that its pods terminated.
    for service in selected.into_iter().rev() {
        // Pods outlive their agent, and only the agent stops them.
        if service == Service::Node && services.was_interrupted(service) {
            terminal::note(&format!(
                "warning: boss-node was not running, so its pods were not stopped\n  fix: {}, then {}",
                machine.command_line("cluster up"),
                machine.command_line("cluster down")
            ));
        }
        terminal::with_spinner("stopping", services.shut_down(service)).await?;
        let data = machine.data_directory(service);
        let program = service.binary_name();
        terminal::print(&format!("{program} is stopped; its data stays in {}\n", data.display()));
    }
    Ok(Exit::Ok)
}

fn require_root(machine: &Machine, subcommand: &str) -> Result<(), Failure> {
    if !machine.is_standard || machine::is_root() {
        return Ok(());
    }
    let hint = format!(
        "{}\n   or: bossctl dev up, for a development cluster without root",
        machine.command_line(subcommand)
    );
    Err(Failure::new(
        Exit::Forbidden,
        format!("cannot run {subcommand}"),
        "root privileges are required",
    )
    .with_hint(hint))
}

fn lock(machine: &Machine) -> Result<Lock, Failure> {
    // The packaged server runs as another user, who must be able to traverse this directory to
    // reach the server's data.
    let mode = if machine.is_standard { 0o755 } else { 0o700 };
    let created = DirBuilder::new().recursive(true).mode(mode).create(&machine.data);
    created.map_err(io_failure(&machine.data))?;
    Lock::take(&machine.data).map_err(|error| Failure::new(Exit::Conflict, ACTION, chain(&error)))
}

fn create(args: &ClusterUp, machine: &Machine) -> Result<(), Failure> {
    for service in Service::ALL {
        services::binary_path(service)?;
    }
    let name = identity::name(args, machine)?;
    let server = identity::server(args, &name, None)?;
    let pod_user = machine::is_root().then(|| POD_USER.to_owned());
    let plan = Plan {
        cluster_id: provision::random_cluster_id(),
        profile: "standard".to_owned(),
        servers: vec![server],
        context: "boss".to_owned(),
        nodes: vec![Node { pod_user, ..Node::new(name) }],
    };
    setup::stage(machine, &plan)?;
    setup::install_staged(machine)
}

fn summary(machine: &Machine, services: &Services<'_>) -> String {
    let cluster = machine.cluster_id().unwrap_or_default();
    let mut text = String::new();
    for service in machine.services() {
        let name = machine.string_setting(service, "name").unwrap_or_default();
        text.push_str(&format!("{} {name} of cluster {cluster} is ready\n", service.short_name()));
    }
    if !services.has_systemd {
        terminal::note(&format!(
            "warning: without systemd, nothing restarts Boss after a crash or a reboot; then run: {}",
            machine.command_line("cluster up")
        ));
    }
    text
}

/// Returns the command that joins another machine, or the reason why none can join.
async fn join_instructions(machine: &Machine, client: &Client) -> String {
    let advertised = machine.string_setting(Service::Server, "advertise.api").unwrap_or_default();
    if provision::is_loopback(&advertised) {
        return format!("Other machines cannot join: the server's address is {advertised}.\n");
    }
    let request = v1::CreateJoinTokenRequest {
        ttl_seconds: JOIN_SECONDS,
        replaces_server_id: 0,
        node: Some(v1::NodeScope { uses_max: JOIN_USES, ..v1::NodeScope::default() }),
    };
    match client.create_join_token(request).await {
        Ok(created) => format!(
            "Add a node, by running this on another machine within an hour:\n  \
             echo {} | sudo bossctl cluster up --token-file -\n",
            created.token
        ),
        // Not a failure: the cluster itself is up.
        Err(error) => format!("{}\n", Failure::from_client("cannot create a join token", &error)),
    }
}
