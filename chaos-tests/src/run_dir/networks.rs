//! Removes the pod networks that killed agents leave on this machine: firewall rules, links, and
//! directories under /run. An agent that exits normally does that itself.

use std::{io, path::Path, process::Command};

use crate::net::namespaces::run;

/// The parent of each agent's network directory, which is named after the agent's id.
const RUN: &str = "/run";

/// Removes the network of the agent with this id. Any part of it may already be gone.
pub(super) fn remove(id: &str) {
    let dir = Path::new(RUN).join(format!("boss-net-{id}"));
    let Some(short) = id.get(..4).filter(|_| dir.exists()) else { return };
    let name = format!("boss{short}");
    for table in [name.clone(), format!("{name}_services")] {
        let _ = run_quietly(Command::new("nft").args(["delete", "table", "inet", &table]));
    }
    for link in [format!("{name}x"), name] {
        let _ = run_quietly(Command::new("ip").args(["link", "delete", &link]));
    }
    super::remove_with_mounts(&dir);
}

pub(super) fn run_quietly(command: &mut Command) -> io::Result<()> {
    run(command.stdout(std::process::Stdio::null()).stderr(std::process::Stdio::null()))
}
