//! `bossctl ssh`: runs OpenSSH's client, prints its configuration, or serves it as its
//! `ProxyCommand`.

use std::{
    io::{self, IsTerminal},
    os::{
        fd::{AsFd, OwnedFd},
        unix::process::CommandExt,
    },
    process::Command,
};

use boss_client::Sandbox;
use bossctl_args::Ssh;
use bossctl_runtime::{Exit, Failure, Global, Session, output::clean, target, terminal};
use tokio::{
    io::{BufReader, Join},
    net::unix::pipe::{Receiver, Sender},
    signal::unix::{SignalKind, signal},
};

const HOST_SUFFIX: &str = ".boss";
const BUFFER_BYTES: usize = 256 * 1024;
/// The client's options. The host key is new for each connection and proves nothing: the server is
/// a child process of the client, and authenticates the cluster with TLS.
const OPTIONS: [(&str, &str); 3] =
    [("StrictHostKeyChecking", "no"), ("UserKnownHostsFile", "/dev/null"), ("LogLevel", "ERROR")];

pub(super) async fn run(args: Ssh, global: &Global) -> Result<Exit, Failure> {
    if let Some(host) = &args.stdio {
        return serve(host, &Session::open(global)?).await;
    }
    let proxy = proxy_command(global)
        .map_err(|error| Failure::new(Exit::Failed, "cannot build the ProxyCommand", error))?;
    let options = [("ProxyCommand", proxy.as_str())].into_iter().chain(OPTIONS);
    let options: Vec<String> = options.map(|(name, value)| format!("{name} {value}")).collect();
    let Some(pod) = &args.pod else {
        let (user, options) = (boss_ssh::DEFAULT_USER, options.join("\n    "));
        terminal::print(&format!("Host *{HOST_SUFFIX}\n    User {user}\n    {options}\n"));
        return Ok(Exit::Ok);
    };
    let session = Session::open(global)?;
    let (user, pod) = pod.split_once('@').unwrap_or((boss_ssh::DEFAULT_USER, pod));
    let pod = target::running_pod(pod, &session).await?;
    let container = args.container.map(|name| format!("_{name}")).unwrap_or_default();
    let host = format!("{pod}{container}.{}{HOST_SUFFIX}", session.namespace);
    // The client passes the host to a shell.
    Host::parse(&host)?;
    let error = Command::new("ssh")
        .args(options.iter().flat_map(|option| ["-o", option.as_str()]))
        // A shared connection could lead to a pod of the same name in another cluster.
        .args(["-o", "ControlPath none", "-l", user, host.as_str()])
        .args(args.args)
        .exec();
    Err(Failure::new(Exit::Failed, "cannot run ssh", error)
        .with_hint(format!("install OpenSSH's client, or use: bossctl exec -it {pod} sh")))
}

/// Returns the command that runs this program with the same global options. Its paths are absolute,
/// because editors have another `PATH` and working directory.
fn proxy_command(global: &Global) -> io::Result<String> {
    let config = global.config.as_ref().map(std::path::absolute).transpose()?;
    let options = [
        ("config", config.map(|path| path.display().to_string())),
        ("context", global.context.clone()),
        ("server", Some(global.server.join(",")).filter(|servers| !servers.is_empty())),
        ("namespace", global.namespace.clone()),
        ("timeout", global.timeout.map(|time| humantime::format_duration(time).to_string())),
    ];
    let mut words = vec![quote(&std::env::current_exe()?.display().to_string())];
    words.extend(
        options
            .into_iter()
            .filter_map(|(name, value)| Some(format!("--{name}={}", quote(&value?)))),
    );
    let command = format!("{} ssh --stdio='%h'", words.join(" "));
    if command.contains(char::is_control) {
        return Err(io::Error::other("a path or an option contains a control character"));
    }
    Ok(command)
}

/// Protects a word from the shell and from the client's expansion of `%`.
fn quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r#"'"'"'"#).replace('%', "%%"))
}

/// The parts of `POD[_CONTAINER][.NAMESPACE].boss`.
#[derive(Debug, PartialEq, Eq)]
struct Host<'a> {
    pod: &'a str,
    container: &'a str,
    namespace: Option<&'a str>,
}

impl<'a> Host<'a> {
    fn parse(host: &'a str) -> Result<Self, Failure> {
        let is_label = |label: &str| {
            label.starts_with(|first: char| first.is_ascii_alphanumeric())
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };
        let name =
            host.strip_suffix(HOST_SUFFIX).filter(|name| name.split(['.', '_']).all(is_label));
        let name = name.ok_or_else(|| {
            Failure::bad_input(format!("cannot connect to {host:?}"), "the host name is invalid")
                .with_hint("use POD.boss, POD.NAMESPACE.boss or POD_CONTAINER.NAMESPACE.boss")
        })?;
        let (name, namespace) =
            name.rsplit_once('.').map_or((name, None), |(name, namespace)| (name, Some(namespace)));
        let (pod, container) = name.split_once('_').unwrap_or((name, ""));
        Ok(Self { pod, container, namespace })
    }
}

async fn serve(host: &str, session: &Session) -> Result<Exit, Failure> {
    let Host { pod, container, namespace } = Host::parse(host)?;
    let action = format!("cannot connect to pods/{pod}");
    let stream = standard_streams().map_err(|error| {
        Failure::bad_input(&action, error)
            .with_hint("use --stdio only as a ProxyCommand: bossctl ssh --config")
    })?;
    // Ctrl-C is for the client: in sftp, it cancels only the current transfer.
    let _interrupts = signal(SignalKind::interrupt());
    let _servers = session.follow_servers();
    let sandbox = Sandbox::named(&session.client, namespace.unwrap_or(&session.namespace), pod)
        .container(container);
    match boss_ssh::serve(sandbox, stream, |text| terminal::note(&clean(text))).await {
        Ok(()) => Ok(Exit::Ok),
        Err(boss_ssh::Error::Sandbox(error)) => Err(Failure::from_sandbox(action, &error)),
        Err(error) => Err(Failure::new(Exit::Failed, action, error)),
    }
}

/// Opens standard input and output, which are pipes or sockets, without the threads of
/// `tokio::io::stdin`.
fn standard_streams() -> io::Result<Join<BufReader<Receiver>, Sender>> {
    fn duplicate(stream: impl AsFd + IsTerminal) -> io::Result<OwnedFd> {
        if stream.is_terminal() {
            return Err(io::Error::other("standard input or output is a terminal"));
        }
        rustix::io::ioctl_fionbio(&stream, true)?;
        #[cfg(target_os = "linux")]
        let _ = rustix::pipe::fcntl_setpipe_size(&stream, BUFFER_BYTES);
        stream.as_fd().try_clone_to_owned()
    }
    let input = Receiver::from_owned_fd_unchecked(duplicate(io::stdin())?)?;
    let output = Sender::from_owned_fd_unchecked(duplicate(io::stdout())?)?;
    Ok(tokio::io::join(BufReader::with_capacity(BUFFER_BYTES, input), output))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_names_a_pod_and_optionally_its_container_and_namespace() {
        for (host, pod, container, namespace) in [
            ("web.boss", "web", "", None),
            ("web_log.boss", "web", "log", None),
            ("web.v2_log.team.boss", "web.v2", "log", Some("team")),
        ] {
            assert_eq!(Host::parse(host).ok(), Some(Host { pod, container, namespace }));
        }
        for host in ["web", ".boss", "web..boss", "-web.boss", "a'b.boss", "web_.boss"] {
            assert!(Host::parse(host).is_err(), "{host}");
        }
    }
}
