//! `bossctl egress`: shows the destinations that a pod has tried to reach, or changes its rules.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use boss_client::{
    Sandbox,
    sandbox::{Error, NetworkUpdate},
};
use boss_proto::{intent::PodPhase, lifetime, v1::EgressLogEntry};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, output, target, terminal};

use super::stop;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn run(args: &args::Egress, session: &Session) -> Result<Exit, Failure> {
    let key = stop::key(&args.pod, session)?;
    let sandbox = session.sandbox_of(&target::fetch_pod(&key, session).await?);
    let update = NetworkUpdate {
        egress: args.allow.clone(),
        deny: args.deny.clone().map(|deny| if deny == ["none"] { Vec::new() } else { deny }),
        proxy: args.proxy.clone().map(|proxy| (proxy.url != "none").then_some(proxy)),
        ..NetworkUpdate::default()
    };
    if update == NetworkUpdate::default() {
        show(args, &sandbox).await.map_err(|error| {
            Failure::from_sandbox(format!("cannot read the egress log of {key}"), &error)
        })?;
    } else {
        sandbox.update_network(update).await.map_err(|error| {
            Failure::from_sandbox(format!("cannot change the egress rules of {key}"), &error)
        })?;
        terminal::print(&format!("pod/{} egress updated\n", sandbox.key().name));
    }
    Ok(Exit::Ok)
}

async fn show(args: &args::Egress, sandbox: &Sandbox) -> Result<(), Error> {
    let mut entries = sandbox.egress_log().await?;
    if args.output.is_none() {
        terminal::print(&line(
            "LAST SEEN",
            &["VERDICT", "PROTOCOL", "ADDRESS", "NAME"].map(str::to_owned),
        ));
    }
    let mut shown = BTreeSet::<[String; 4]>::new();
    let mut is_last = !args.follow;
    loop {
        entries.retain(|entry| !(args.refused && entry.allowed));
        for entry in entries.iter().filter(|entry| !shown.contains(&cells(entry))) {
            terminal::print(&format_entry(entry, args.output.is_some()));
        }
        if is_last {
            return Ok(());
        }
        shown = entries.iter().map(cells).collect();
        tokio::time::sleep(POLL_INTERVAL).await;
        (is_last, entries) = match poll(sandbox).await {
            Err(Error::NotFound(_)) => return Ok(()),
            polled => polled?,
        };
    }
}

/// Returns whether the pod has exited, and its log after that.
async fn poll(sandbox: &Sandbox) -> Result<(bool, Vec<EgressLogEntry>), Error> {
    let has_exited = PodPhase::of(&sandbox.pod().await?).is_terminal();
    Ok((has_exited, sandbox.egress_log().await?))
}

fn cells(entry: &EgressLogEntry) -> [String; 4] {
    let verdict = if entry.allowed { "allowed" } else { "refused" };
    let address = entry.address.parse().ok().zip(u16::try_from(entry.port).ok());
    let address =
        address.map(|(ip, port)| SocketAddr::new(ip, port).to_string()).unwrap_or_default();
    let cells: [&str; 4] = [verdict, &entry.protocol, &address, &entry.name];
    cells.map(|cell| if cell.is_empty() { "-".to_owned() } else { output::clean(cell) })
}

fn format_entry(entry: &EgressLogEntry, is_json: bool) -> String {
    let since_epoch = Duration::from_millis(entry.time.as_ref().map_or(0, lifetime::unix_ms));
    let time = humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + since_epoch).to_string();
    if !is_json {
        return line(&time, &cells(entry));
    }
    let EgressLogEntry { allowed, protocol, name, address, port, .. } = entry;
    let object = serde_json::json!({
        "time": time, "allowed": allowed, "protocol": protocol, "name": name, "address": address, "port": port,
    });
    format!("{object}\n")
}

/// The widths are fixed, because `--follow` cannot know the later rows.
fn line(time: &str, [verdict, protocol, address, name]: &[String; 4]) -> String {
    format!("{time:20}   {verdict:7}   {protocol:8}   {address:21}   {name}\n")
}
