//! Runs a VM that boots a tenant's disk image or kernel, which has no Boss agent. Its serial
//! console is the sandbox's input and output.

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
    protocol::{Exit, Failure, FailureKind},
    server::{self, Backend, Connection},
    stdio,
};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::Notify,
};

use super::{Sandbox, open_writable, supervisor::Supervisor};
use crate::{
    dhcp::Lease,
    disk::{self, Format},
    hardware::KernelBoot,
    machine::Machine,
    network,
    qemu::{self, Devices, Disk, Start},
    tail::Tail,
};

/// The message that SeaBIOS prints, early in its output, before it waits forever.
const FIRMWARE_BOOT_FAILURE: &str = "No bootable device";
const FIRMWARE_BYTES_MAX: usize = 1024;
const UNBOOTABLE: &str = "the firmware found no bootable device: check spec.virtualMachine.diskFormat, and that the image boots by BIOS";
/// The start of the last line that Linux prints before it halts in a panic.
const KERNEL_PANIC: &str = "---[ end Kernel panic";
const PANICKED: &str =
    "the kernel panicked: read the pod's log, and check spec.virtualMachine.kernelArgs";

/// A disk image and its cloud-init settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskImage {
    /// The image file. It is only read, since the guest writes to an overlay.
    pub path: PathBuf,
    /// The format that the pod declares.
    pub format: Format,
    /// The minimum size of the virtual disk. The guest may grow its partitions to it.
    pub disk_bytes: u64,
    /// The instance ID. cloud-init runs its first-boot steps once for each ID.
    pub instance_id: String,
    /// The host name, for DHCP and cloud-init.
    pub hostname: String,
    /// The resolver settings, for DHCP.
    pub resolv_conf: String,
    /// The user data, with unexpanded references to variables, whose values may be secrets.
    pub user_data: String,
    /// The kernel to boot, instead of the disk's boot loader.
    pub kernel: Option<KernelBoot>,
}

pub(super) async fn follow(sandbox: Sandbox<'_>, image: &DiskImage) -> io::Result<Exit> {
    let Sandbox { dir, plan, main, listener, requests, status } = sandbox;
    let (io, stdio) = stdio::bridge(main.terminal.is_some())?;
    let (base, bytes) = disk::open_image(&image.path, image.format)?;
    if !plan.disk.exists() {
        disk::create_overlay(&plan.disk, bytes.max(image.disk_bytes).min(disk::BYTES_MAX))?;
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
    let (console, guest_console) = UnixStream::pair()?;
    devices.kernel.clone_from(&image.kernel);
    devices.console = guest_console.into();
    devices.mac = plan.link.as_ref().map_or(devices.mac, |link| link.mac);
    devices.writable =
        Disk::Overlay { top: open_writable(&plan.disk)?, base, format: image.format };
    // JSON is valid YAML.
    let meta_data =
        serde_json::json!({"instance-id": image.instance_id, "local-hostname": image.hostname});
    let user_data = expand(&image.user_data, &main.env);
    devices.read_only =
        Disk::Seed(vec![("meta-data", meta_data.to_string()), ("user-data", user_data)]);
    let mut machine = Machine::new(&plan.host, plan.shape, plan.timeout, devices, tail)?;
    machine.start(Start::Boot).await?;

    let mut supervisor = Supervisor::new(dir, &plan.disk, machine, None, requests)?;
    let console = qemu::into_async(console)?;
    status.started();
    let ports = Arc::new(PortBackend(plan.link.as_ref().map(|link| link.v4.0)));
    let unbootable = Notify::new();
    let has_kernel = image.kernel.is_some();
    let problem = if has_kernel { PANICKED } else { UNBOOTABLE };
    let serving = async {
        tokio::select! {
            never = server::serve(listener, ports) => match never {},
            () = unbootable.notified() => Exit::Failed(Failure::new(FailureKind::Other, problem)),
        }
    };
    let run = async {
        let exit = supervisor.run(serving).await;
        // This closes the console.
        supervisor.finish(&exit).await;
        exit
    };
    let copying = copy_console(console, io, main.terminal.is_some(), has_kernel, &unbootable);
    Ok(tokio::join!(run, copying, stdio).0)
}

async fn copy_console(
    mut console: tokio::net::UnixStream,
    io: Io,
    is_terminal: bool,
    has_kernel: bool,
    unbootable: &Notify,
) {
    // Drop the control channel, because a full queue of signals would block the output.
    let Io { mut input, control, output } = io;
    drop(control);
    let (mut reader, mut writer) = console.split();
    let forward_input = async {
        while let Some(Input::Data(bytes)) = input.recv().await {
            let _ = writer.write_all(&bytes).await;
        }
        pending::<()>().await
    };
    let forward_output = async {
        let mut buffer = vec![0; 16 * 1024];
        let mut early_output = Vec::new();
        let mut recent_output = Vec::new();
        let mut escape = Escape::Outside;
        while let Ok(length @ 1..) = reader.read(&mut buffer).await {
            let mut bytes = buffer[..length].to_vec();
            if has_kernel {
                recent_output.extend_from_slice(&bytes);
                if String::from_utf8_lossy(&recent_output).contains(KERNEL_PANIC) {
                    unbootable.notify_one();
                }
                recent_output.drain(..recent_output.len().saturating_sub(KERNEL_PANIC.len()));
            } else if early_output.len() < FIRMWARE_BYTES_MAX {
                early_output.extend(&bytes);
                if String::from_utf8_lossy(&early_output).contains(FIRMWARE_BOOT_FAILURE) {
                    unbootable.notify_one();
                }
            }
            bytes.retain(|byte| is_terminal || escape.is_text(*byte));
            let _ = output.send(Output::Stdout(bytes.into())).await;
        }
    };
    tokio::select! {
        () = forward_input => {}
        () = forward_output => {}
    }
}

/// The parser state for console escape sequences. Firmware and boot loaders reset and clear the
/// screen, which a log must not do to its reader's terminal.
#[derive(Clone, Copy)]
enum Escape {
    Outside,
    Started,
    InParameters,
}

impl Escape {
    fn is_text(&mut self, byte: u8) -> bool {
        let (next, is_text) = match (*self, byte) {
            (_, 0x1b) => (Self::Started, false),
            (Self::Outside, _) => (Self::Outside, byte != b'\r'),
            (Self::Started, b'[') | (Self::InParameters, 0x20..=0x3f) => {
                (Self::InParameters, false)
            }
            (Self::Started | Self::InParameters, _) => (Self::Outside, false),
        };
        *self = next;
        is_text
    }
}

/// A backend that only dials ports. Holds the pod's address, if it has one.
struct PortBackend(Option<Ipv4Addr>);

impl Backend for PortBackend {
    /// Connects from the node, and therefore only to the guest itself. Any other address would
    /// bypass the pod's egress rules.
    async fn dial(&self, address: SocketAddr) -> Result<Connection, Failure> {
        let is_pod_address =
            |pod_address: &Ipv4Addr| address.ip().is_loopback() || address.ip() == *pod_address;
        let unsupported =
            || Failure::unsupported("connections other than to the pod's own address");
        let pod_address = self.0.filter(is_pod_address).ok_or_else(unsupported)?;
        let stream = TcpStream::connect((pod_address, address.port())).await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(stream))
    }
}

/// Replaces each `$(NAME)` that names a variable. Everything else is left unchanged, as shell
/// scripts require.
fn expand(text: &str, env: &[String]) -> String {
    let value = |name: &str| {
        env.iter().rev().find_map(|variable| variable.strip_prefix(name)?.strip_prefix('='))
    };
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
    fn escape_sequences_are_left_out_of_a_log() {
        let mut bytes = b"\x1bc\x1b[?7l\x1b[2JSea\x1b[0;1mBIOS\r\n".to_vec();
        let mut escape = Escape::Outside;
        bytes.retain(|byte| escape.is_text(*byte));
        assert_eq!(bytes, b"SeaBIOS\n");
    }

    #[test]
    fn only_references_to_variables_are_replaced_and_only_once() {
        let env = ["A=old", "A=$(B)", "B=2"].map(str::to_owned);
        assert_eq!(expand("$(A) $(B) $(date) $$ $(", &env), "$(B) 2 $(date) $$ $(");
    }
}
