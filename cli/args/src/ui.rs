//! The options of `bossctl ui`.

use std::net::SocketAddr;

use clap::Args;

/// The options of the local web console.
#[derive(Debug, Args)]
#[command(
    after_help = "The console acts with your credential until you press Ctrl-C. Only your own user on this machine can connect; \
    that includes pods on the host network that run as that user. Every server also serves the console at /ui, with a login."
)]
pub struct Ui {
    /// Loopback address and port [default: 127.0.0.1:9080, or a free port if that is in use]
    #[arg(long, value_name = "ADDRESS")]
    pub listen: Option<SocketAddr>,
    /// Print the URL without opening a browser
    #[arg(long)]
    pub no_open: bool,
}
