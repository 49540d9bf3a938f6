//! The arguments of `bossctl egress`, and the outbound options of new sandboxes.

use boss_client::sandbox;
use boss_proto::v1;
use clap::Args;

/// The arguments of `bossctl egress`.
#[derive(Debug, Clone, Args)]
pub struct Egress {
    /// The pod
    #[arg(value_name = "POD")]
    pub pod: String,
    /// Keep printing new destinations, until the pod exits
    #[arg(short, long, conflicts_with_all = ["allow", "deny", "proxy"])]
    pub follow: bool,
    /// Show only refused destinations
    #[arg(long, conflicts_with_all = ["allow", "deny", "proxy"])]
    pub refused: bool,
    /// Print one JSON object for each destination
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json"], conflicts_with_all = ["allow", "deny", "proxy"])]
    pub output: Option<String>,
    /// Replace the egress list, with targets as for `run --egress`; may be repeated
    #[arg(long, value_name = "TARGET", value_delimiter = ',')]
    pub allow: Option<Vec<String>>,
    /// Replace the deny list; `none` empties it; may be repeated
    #[arg(long, value_name = "TARGET", value_delimiter = ',')]
    pub deny: Option<Vec<String>>,
    /// Replace the upstream proxy, as for `run --egress-proxy`; `none` removes it
    #[arg(long, value_name = "URL", value_parser = proxy)]
    pub proxy: Option<v1::UpstreamProxy>,
}

/// The outbound options of a new sandbox, besides its egress list.
#[derive(Debug, Clone, Args)]
pub struct Outbound {
    /// Denied outgoing connections: a HOST, *.DOMAIN, or CIDR with an optional :PORT; may be repeated
    #[arg(long, value_name = "TARGET", value_delimiter = ',', conflicts_with = "pool")]
    pub egress_deny: Vec<String>,
    /// Send TCP connections through a proxy: `http://HOST:PORT` or `socks5://HOST:PORT`; append `,secret=NAME` to log in
    #[arg(long, value_name = "URL", value_parser = proxy, conflicts_with = "pool")]
    pub egress_proxy: Option<v1::UpstreamProxy>,
    /// Add a Secret to HTTPS requests to a host; the variable gets only a placeholder. Append `,HOST`, `,method=METHOD` or `,path=PREFIX`; may be repeated
    #[arg(long, value_name = "VARIABLE=secret/NAME:KEY@HOST", value_parser = sandbox::credential, conflicts_with = "pool")]
    pub credential: Vec<v1::PodCredential>,
}

impl Outbound {
    /// Returns the fields of `spec.network` that the options set.
    #[must_use]
    pub fn network(&self) -> v1::Network {
        v1::Network {
            deny: self.egress_deny.clone(),
            proxy: self.egress_proxy.clone(),
            credentials: self.credential.clone(),
            ..Default::default()
        }
    }

    /// Whether any option is set, so that the sandbox needs its own network.
    #[must_use]
    pub fn is_set(&self) -> bool {
        self.network() != v1::Network::default()
    }
}

fn proxy(text: &str) -> Result<v1::UpstreamProxy, &'static str> {
    let (url, secret_name) = text.split_once(",secret=").unwrap_or((text, ""));
    if url.contains('@') {
        return Err("put username and password into a Secret, and append ,secret=NAME");
    }
    Ok(v1::UpstreamProxy { url: url.to_owned(), secret_name: secret_name.to_owned() })
}
