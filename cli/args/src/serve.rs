//! The arguments of `bossctl serve`.

use std::{net::SocketAddr, path::PathBuf};

use boss_client::reverse::Mapping;
use boss_gateway::compat::Settings;
use boss_proto::{
    intent::SandboxClass,
    quantity::{Bytes, MilliCpu},
};
use clap::Args;

/// The listeners and sandbox defaults of `bossctl serve`.
#[derive(Debug, Args)]
#[command(
    after_help = "Requests act with your credential and in your namespace. Only your own user on this machine can connect; that \
    includes pods on the host network that run as that user. Traffic into sandboxes uses the next port, and needs a sandbox token \
    or a public port."
)]
pub struct Serve {
    /// Loopback address and port [default: $BOXRUN_HOST and $BOXRUN_PORT, else 127.0.0.1:9090]
    #[arg(long, value_name = "ADDRESS")]
    pub listen: Option<SocketAddr>,
    /// Also listen on a Unix socket; without a path, where BoxRun's SDK looks for one [default:
    /// $BOXRUN_SOCKET, or boxrun.sock in $BOXRUN_STATE_DIR]
    #[arg(long, value_name = "PATH")]
    pub socket: Option<Option<PathBuf>>,
    /// Unix socket of the Docker Engine API [default: ~/.boss/docker.sock]
    #[arg(long, value_name = "PATH")]
    pub docker_socket: Option<PathBuf>,
    /// Also accept HTTPS for the ports of sandboxes, with a certificate that is kept in this
    /// directory [default: ~/.boss/serve]
    #[arg(long, value_name = "DIR")]
    pub tls: Option<Option<PathBuf>>,
    /// Sandbox class: container, microvm or vm
    #[arg(long, default_value = "container", value_parser = parse_class)]
    pub class: SandboxClass,
    /// Image of E2B's default templates
    #[arg(long, value_name = "IMAGE", default_value = Settings::E2B_IMAGE)]
    pub e2b_image: String,
    /// Metadata key with which an E2B request names its image, or none
    #[arg(long, value_name = "KEY")]
    pub e2b_image_key: Option<String>,
    /// CPU that each sandbox of E2B, BoxRun or fast-sandbox reserves
    #[arg(long, value_name = "QUANTITY", default_value_t = Settings::default().cpu_request, value_parser = Settings::parse_cpu_request)]
    pub cpu_request: MilliCpu,
    /// Memory that each of them reserves
    #[arg(long, value_name = "QUANTITY", default_value_t = Settings::default().memory_request, value_parser = Settings::parse_memory_request)]
    pub memory_request: Bytes,
    /// Forward 127.0.0.1:REMOTE in each E2B sandbox, and host.docker.internal:REMOTE in each Docker
    /// container, to this machine; can be repeated
    #[arg(long, value_name = "REMOTE[:[HOST:]LOCAL]")]
    pub reverse: Vec<Mapping>,
    /// Start each of those connections with a PROXY protocol v2 header that names the sandbox
    #[arg(long, requires = "reverse")]
    pub proxy_protocol: bool,
}

/// Parses `--class`. The servers never see an alias that is given here, so they cannot warn about it.
fn parse_class(text: &str) -> Result<SandboxClass, String> {
    if let Some(warning) = SandboxClass::alias_warning(text) {
        bossctl_runtime::terminal::note(&format!("Warning: {warning}"));
    }
    Settings::parse_class(text)
}
