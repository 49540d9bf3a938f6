//! The reverse forwards of `bossctl port-forward --reverse` and `bossctl serve --reverse`.

use std::collections::BTreeSet;

use boss_client::{
    Sandbox,
    reverse::{LabelledForwards, Mapping, ReverseListener},
    sandbox::Error,
};
use boss_proto::{kind::Kind, snapshots::FORKED_FROM};
use bossctl_args::PortForward;
use bossctl_runtime::{Exit, Failure, Global, Session, terminal};
use futures_util::{StreamExt, stream::FuturesUnordered};

use super::{parse_ports, target};

const ACTION: &str = "cannot forward ports to this machine";
/// The label that ties a sandbox to the `bossctl serve` that has created it.
const SERVE_LABEL: &str = "boss.dev/reverse-forward";

/// Open listeners and their targets.
#[derive(Default)]
pub(crate) struct Listeners(Vec<(Mapping, ReverseListener)>);

pub(super) async fn run(mut args: PortForward, global: &Global) -> Result<Exit, Failure> {
    if args.selector.is_some() {
        args.ports.insert(0, args.pod.clone());
    }
    let mappings = check(parse_ports(&args.ports)?, args.proxy_protocol)?;
    let session = Session::open(global)?;
    let _servers = session.follow_servers();
    boss_base::open_files::raise_limit();
    let mut listeners = Listeners::default();
    match &args.selector {
        Some(selector) => {
            listeners.add_selector(&session, selector, &mappings).await.map_err(failed)?
        }
        None => listeners.add_pod(&session, &args.pod, &mappings).await?,
    }
    let source = args.selector.unwrap_or(args.pod);
    for Mapping { remote, host, local, .. } in mappings {
        terminal::print(&format!("port {remote} of {source} leads to {host}:{local}\n"));
    }
    Err(listeners.serve().await)
}

/// Opens the forwards of `bossctl serve`. `instance` distinguishes it from others on this machine.
/// The label is the same after a restart, so that existing sandboxes keep their forwards.
pub(crate) async fn open_for_serve(
    session: &Session,
    instance: &str,
    mappings: Vec<Mapping>,
    proxy_protocol: bool,
) -> Result<(LabelledForwards, Listeners), Failure> {
    let mappings = check(mappings, proxy_protocol)?;
    let identity = format!("{:?} {instance}", rustix::system::uname().nodename());
    let hash = ring::digest::digest(&ring::digest::SHA256, identity.as_bytes());
    let value =
        hash.as_ref()[..10].iter().fold(String::new(), |hex, byte| format!("{hex}{byte:02x}"));
    let mut listeners = Listeners::default();
    let selector = format!("{SERVE_LABEL}={value}");
    listeners.add_selector(session, &selector, &mappings).await.map_err(failed)?;
    let forwards = LabelledForwards {
        label: (!mappings.is_empty()).then(|| (SERVE_LABEL.to_owned(), value)),
        forwards: listeners.0.iter().map(|(_, listener)| listener.forward()).collect(),
    };
    Ok((forwards, listeners))
}

fn check(mappings: Vec<Mapping>, proxy_protocol: bool) -> Result<Vec<Mapping>, Failure> {
    let mut ports = BTreeSet::new();
    if let Some(repeated) = mappings.iter().find(|mapping| !ports.insert(mapping.remote)) {
        let problem = format!("port {} is listed twice: give it one target", repeated.remote);
        return Err(Failure::bad_input(ACTION, problem));
    }
    Ok(mappings.into_iter().map(|mapping| Mapping { proxy_protocol, ..mapping }).collect())
}

impl Listeners {
    async fn add_selector(
        &mut self,
        session: &Session,
        selector: &str,
        mappings: &[Mapping],
    ) -> Result<(), Error> {
        for mapping in mappings {
            let listener =
                session.client.listen(&session.namespace, selector, mapping.remote).await?;
            self.0.push((mapping.clone(), listener));
        }
        Ok(())
    }

    async fn add_pod(
        &mut self,
        session: &Session,
        pod: &str,
        mappings: &[Mapping],
    ) -> Result<(), Failure> {
        let (Kind::Pod, name) = target::kind_and_name(pod)? else {
            let failure = Failure::bad_input(ACTION, format!("{pod} is not a pod"));
            return Err(failure.with_hint("select its pods by their labels: -l KEY=VALUE"));
        };
        let sandbox = Sandbox::named(&session.client, &session.namespace, &name);
        for mapping in mappings {
            self.0.push((mapping.clone(), sandbox.listen(mapping.remote).await.map_err(failed)?));
        }
        // The caller may have permissions for this pod only.
        if let Err(error) =
            self.add_selector(session, &format!("{FORKED_FROM}={name}"), mappings).await
        {
            warn(&format!("forks of {name} get no forward: {error}"));
        }
        Ok(())
    }

    /// Relays connections until a listener fails.
    pub(crate) async fn serve(self) -> Failure {
        let mut serving: FuturesUnordered<_> =
            self.0.into_iter().map(|(mapping, listener)| mapping.serve(listener, warn)).collect();
        match serving.next().await {
            Some(error) => failed(error),
            None => std::future::pending().await,
        }
    }
}

fn warn(problem: &str) {
    terminal::note(&format!("Warning: {}", bossctl_runtime::output::clean(problem)));
}

fn failed(error: Error) -> Failure {
    Failure::from_sandbox(ACTION, &error)
}
