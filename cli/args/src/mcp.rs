//! The arguments of `bossctl mcp`: the sandbox settings that the model cannot choose.

use clap::Args;

/// The settings of an MCP session's sandboxes.
#[derive(Debug, Clone, Args)]
pub struct Mcp {
    /// Default image, used when the model names none
    #[arg(long, value_name = "IMAGE", default_value = "python:3.12-slim")]
    pub image: String,
    /// Claim every sandbox from this SandboxPool; the model cannot name an image then
    #[arg(long, value_name = "NAME", value_parser = super::not_blank, conflicts_with_all = ["image", "class", "runtime", "isolation", "memory", "network", "egress"])]
    pub pool: Option<String>,
    /// Sandbox class [default: container]
    #[arg(long, value_name = "CLASS")]
    pub class: Option<String>,
    /// The provider of the sandboxes.
    #[command(flatten)]
    pub provider: super::pool::ProviderOptions,
    /// Memory limit of each sandbox
    #[arg(long, value_name = "QUANTITY", default_value = "2Gi")]
    pub memory: String,
    /// Network mode: nat or none [default: nat, if a node supports it]
    #[arg(long, value_name = "MODE", value_parser = ["nat", "none"])]
    pub network: Option<String>,
    /// Allowed outgoing connections, as for `run`; may be repeated
    #[arg(long, value_name = "TARGET", value_delimiter = ',')]
    pub egress: Vec<String>,
    /// The deny list, the upstream proxy and the credentials.
    #[command(flatten)]
    pub outbound: super::Outbound,
    /// Keep all sandboxes when the session ends
    #[arg(long)]
    pub keep: bool,
}
