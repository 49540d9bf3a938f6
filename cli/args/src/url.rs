//! The arguments of `bossctl url`.

use std::time::Duration;

use clap::Args;

/// The target and lifetime of a signed link.
#[derive(Debug, Args)]
#[command(
    after_help = "Anyone who has the link can send HTTP requests to this port until it expires, is revoked with \
    `bossctl token revoke`, the pod is deleted, or you lose the permission to exec in it."
)]
pub struct Url {
    /// The pod, or a Service: service/web
    pub pod: String,
    /// Target port. A pod can also listen on 127.0.0.1
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub port: u16,
    /// Lifetime of the link, at most 31 days
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = humantime::parse_duration)]
    pub expires: Duration,
}
