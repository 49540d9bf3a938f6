//! The arguments of `bossctl cp` and `bossctl port-forward`.

use std::{path::PathBuf, str::FromStr};

use clap::Args;

/// The arguments of `bossctl cp`.
#[derive(Debug, Args)]
#[command(
    after_help = "One of the two paths is in a pod, written POD:PATH. A directory is copied recursively: into the destination if \
    that is a directory, else as the destination. A source that ends with /. copies only its contents. Symbolic links in it \
    are preserved. `-` is a tar archive on standard input or output. Write a local file with a colon in its name as ./a:b."
)]
pub struct Cp {
    /// Source: POD:PATH, a local path, or -
    pub source: Location,
    /// Destination: POD:PATH, a local path, or -
    pub target: Location,
    /// Container name [default: the pod's default container]
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub container: String,
    /// Accepted for Docker compatibility: a source that is a symbolic link is always followed
    #[arg(short = 'L', long, hide = true)]
    pub follow_link: bool,
}

/// The source or destination of a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    /// A path in a pod.
    Pod {
        /// The pod's name.
        pod: String,
        /// The path. A relative one starts at the container's working directory.
        path: String,
    },
    /// A path on this machine.
    Local(PathBuf),
    /// Standard input or output.
    Stream,
}

impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let unprefixed =
            text.strip_prefix("pods/").or_else(|| text.strip_prefix("pod/")).unwrap_or(text);
        match unprefixed.split_once(':') {
            _ if text == "-" => Ok(Self::Stream),
            Some((pod, "")) if !pod.contains('/') && !pod.is_empty() => Err(format!(
                "missing path in the pod: use {pod}:PATH, or {pod}:. for its working directory"
            )),
            Some((pod, path)) if !pod.contains('/') && !pod.is_empty() => {
                Ok(Self::Pod { pod: pod.to_owned(), path: path.to_owned() })
            }
            _ if text.is_empty() => Err("the path must not be empty".to_owned()),
            _ => Ok(Self::Local(text.into())),
        }
    }
}

/// The arguments of `bossctl port-forward`.
#[derive(Debug, Args)]
#[command(
    after_help = "Connections to the local port are tunnelled through the API servers to the pod, until this command is \
    stopped. It listens on the loopback addresses only. With --reverse, 127.0.0.1:REMOTE in the pod and in its forks leads to \
    HOST:LOCAL as seen from this machine, even if the pod has no egress."
)]
pub struct PortForward {
    /// The pod, or a workload or Service whose ready pod is used: deployment/web, service/web
    pub pod: String,
    /// Ports to forward. Without LOCAL the local port is the same; with 0 or nothing before the colon it is a free one
    #[arg(required_unless_present = "selector", value_name = "[LOCAL:]REMOTE")]
    pub ports: Vec<String>,
    /// Forward ports of the pod to this machine. They are written `REMOTE[:[HOST:]LOCAL]`
    #[arg(short = 'R', long)]
    pub reverse: bool,
    /// Forward from all pods with these labels, now and later; omit POD
    #[arg(short = 'l', long, requires = "reverse")]
    pub selector: Option<String>,
    /// Start each connection with a PROXY protocol v2 header that names the pod
    #[arg(long, requires = "reverse")]
    pub proxy_protocol: bool,
}

/// A local port and the pod's port that it forwards to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ports {
    /// The local port, or 0 for any free one.
    pub local: u16,
    /// The port in the pod.
    pub remote: u16,
}

impl FromStr for Ports {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| {
            text.parse::<u16>().map_err(|_| {
                format!("{text:?} is not a valid port: expected a number from 1 to 65535")
            })
        };
        let (local, remote) = text.split_once(':').unwrap_or((text, text));
        let remote = number(remote)?;
        if remote == 0 {
            return Err("the pod's port cannot be 0".to_owned());
        }
        Ok(Self { local: if local.is_empty() { 0 } else { number(local)? }, remote })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_names_a_pod_only_if_it_cannot_be_a_local_path() {
        let pod = |pod: &str, path: &str| Ok(Location::Pod { pod: pod.into(), path: path.into() });
        let local = |path: &str| Ok(Location::Local(path.into()));
        for (text, expected) in [
            ("web:/etc/hosts", pod("web", "/etc/hosts")),
            ("pods/web:a:b", pod("web", "a:b")),
            ("./a:b", local("./a:b")),
            ("/tmp/a:b", local("/tmp/a:b")),
            ("file", local("file")),
            ("-", Ok(Location::Stream)),
        ] {
            assert_eq!(text.parse::<Location>(), expected, "{text}");
        }
        assert!("web:".parse::<Location>().unwrap_err().contains("web:PATH"));
        assert!("".parse::<Location>().is_err());
    }

    #[test]
    fn ports_are_one_number_or_two() {
        let ports = |local, remote| Ok(Ports { local, remote });
        for (text, expected) in [
            ("80", ports(80, 80)),
            ("8080:80", ports(8080, 80)),
            (":80", ports(0, 80)),
            ("0:80", ports(0, 80)),
        ] {
            assert_eq!(text.parse::<Ports>(), expected, "{text}");
        }
        for wrong in ["", "http", "80:", "70000", "80:0", "1:2:3"] {
            assert!(wrong.parse::<Ports>().is_err(), "{wrong}");
        }
    }
}
