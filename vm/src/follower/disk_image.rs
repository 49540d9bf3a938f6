//! A machine that boots a tenant's disk image, which has no agent of ours. Its serial console is the sandbox's input and output.

use std::{
    future::pending,
    io,
    net::{Ipv4Addr, SocketAddr},
    os::unix::net::UnixStream,
    path::PathBuf,
    sync::Arc,
    thread,
};

use boss_guest::{
    process::{Input, Io, Output},
    protocol::{Exit, Failure},
    server::{self, Backend, Connection},
    stdio,
};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use super::{Sandbox, open_writable, supervisor::Supervisor};
use crate::{
    dhcp::Lease,
    disk::{self, Format},
    machine::Machine,
    network,
    qemu::{self, Devices, Disk, Start},
    tail::Tail,
};

/// A disk image, and what cloud-init in it is told.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskImage {
    /// It is only read: the guest writes to an overlay.
    pub path: PathBuf,
    /// As the pod says.
    pub format: Format,
    /// The guest sees at least this size, and may grow its partitions.
    pub disk_bytes: u64,
    /// cloud-init runs its first-boot steps once for each.
    pub instance_id: String,
    /// For DHCP and cloud-init.
    pub hostname: String,
    /// For DHCP.
    pub resolv_conf: String,
    /// With references to variables, whose values may be secrets.
    pub user_data: String,
}

pub(super) async fn follow(sandbox: Sandbox<'_>, image: &DiskImage) -> io::Result<Exit> {
    let Sandbox { dir, plan, main, listener, status } = sandbox;
    let (io, stdio) = stdio::bridge(main.terminal.is_some())?;
    let (base, bytes) = disk::open_image(&image.path, image.format)?;
    if !plan.disk.exists() {
        disk::make_overlay(&plan.disk, bytes.max(image.disk_bytes).min(disk::BYTES_MAX))?;
    }
    let tap = match &plan.link {
        Some(link) => {
            let connected = link.connect()?;
            let lease = Lease {
                address: link.v4.0,
                gateway: link.v4.1,
                mtu: u16::try_from(connected.network.mtu).unwrap_or(u16::MAX),
                hostname: image.hostname.clone(),
                resolv_conf: image.resolv_conf.clone(),
            };
            thread::Builder::new().spawn(move || lease.serve(&connected.dhcp))?;
            connected.tap
        }
        None => network::unconnected_tap()?,
    };
    let (tail, output) = Tail::new()?;
    let (mut devices, _) = Devices::new(&output, false, tap)?;
    let (console, their_console) = UnixStream::pair()?;
    devices.console = their_console.into();
    devices.mac = plan.link.as_ref().map_or(devices.mac, |link| link.mac);
    devices.writable =
        Disk::Overlay { top: open_writable(&plan.disk)?, base, format: image.format };
    // JSON is YAML.
    let meta_data =
        serde_json::json!({"instance-id": image.instance_id, "local-hostname": image.hostname});
    let user_data = expand(&image.user_data, &main.env);
    devices.read_only =
        Disk::Seed(vec![("meta-data", meta_data.to_string()), ("user-data", user_data)]);
    let mut machine = Machine::new(&plan.host, plan.shape, plan.timeout, devices, tail)?;
    machine.start(Start::Boot).await?;

    let mut supervisor = Supervisor::new(dir, &plan.disk, machine, None)?;
    let console = qemu::asynchronous(console)?;
    status.started();
    let ports = Arc::new(Ports(plan.link.as_ref().map(|link| link.v4.0)));
    let run = async {
        let exit = supervisor.run(async { match server::serve(listener, ports).await {} }).await;
        // Closes the console.
        supervisor.finish(&exit).await;
        exit
    };
    Ok(tokio::join!(run, copy_console(console, io), stdio).0)
}

async fn copy_console(mut console: tokio::net::UnixStream, io: Io) {
    // A full queue of signals would hold up the output.
    let Io { mut input, control, output } = io;
    drop(control);
    let (mut reader, mut writer) = console.split();
    let typing = async {
        while let Some(Input::Data(bytes)) = input.recv().await {
            let _ = writer.write_all(&bytes).await;
        }
        pending::<()>().await
    };
    let printing = async {
        let mut buffer = vec![0; 16 * 1024];
        while let Ok(length @ 1..) = reader.read(&mut buffer).await {
            let _ = output.send(Output::Stdout(buffer[..length].to_vec().into())).await;
        }
    };
    tokio::select! {
        () = typing => {}
        () = printing => {}
    }
}

/// The pod's address, if it has one.
struct Ports(Option<Ipv4Addr>);

impl Backend for Ports {
    /// From the node, so only to the guest itself: any other address would be reached past the pod's egress rules.
    async fn dial(&self, address: SocketAddr) -> Result<Connection, Failure> {
        let is_own = |own: &Ipv4Addr| address.ip().is_loopback() || address.ip() == *own;
        let unsupported =
            || Failure::unsupported("connections other than to the pod's own address");
        let own = self.0.filter(is_own).ok_or_else(unsupported)?;
        let stream = TcpStream::connect((own, address.port())).await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(stream))
    }
}

/// Replaces each `$(NAME)` that names a variable. All else stays, as shell scripts need.
fn expand(text: &str, env: &[String]) -> String {
    let value =
        |name: &str| env.iter().rev().find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
    let mut parts = text.split("$(");
    let mut expanded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once(')').and_then(|(name, rest)| Some([value(name)?, rest])) {
            Some(replaced) => expanded.extend(replaced),
            None => expanded.extend(["$(", part]),
        }
    }
    expanded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_references_to_variables_are_replaced_and_only_once() {
        let env = ["A=old", "A=$(B)", "B=2"].map(str::to_owned);
        assert_eq!(expand("$(A) $(B) $(date) $$ $(", &env), "$(B) 2 $(date) $$ $(");
    }
}
