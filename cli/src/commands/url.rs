//! `bossctl url`: prints a signed link to a port of a pod or Service, through the sandbox proxy.

use boss_client::proxy::Address;
use boss_proto::kind::Kind;
use bossctl_args::Url;
use bossctl_runtime::{Exit, Failure, Session, output, target, terminal};

pub(super) async fn run(args: &Url, session: &Session) -> Result<Exit, Failure> {
    let (kind, name) = target::kind_and_name(&args.pod)?;
    let action = format!("cannot create a link to {}/{}", kind.plural(), output::clean(&name));
    if !matches!(kind, Kind::Pod | Kind::Service) {
        let failure = Failure::bad_input(action, "only pods and Services have links");
        return Err(failure.with_hint("create a Service for it: bossctl expose"));
    }
    let address = Address { key: target::key(session, kind, &name), port: args.port };
    if !address.is_host_name() {
        let failure = Failure::bad_input(action, "the name and port together are too long for DNS");
        return Err(
            failure.with_hint("use a Service with a shorter name, or the header Boss-Target")
        );
    }
    let link = session.client.link(address, None, args.expires).await;
    let link = link.map_err(|error| Failure::from_client(action, &error))?;
    let expiry = link.token.expires_at.map_or_else(String::new, |at| output::rfc3339(at.seconds));
    terminal::note(&format!("token {}, valid until {expiry}", link.token.token_id));
    terminal::print(&format!("{}\n", link.url()));
    Ok(Exit::Ok)
}
