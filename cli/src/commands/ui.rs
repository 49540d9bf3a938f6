//! `bossctl ui`: serves the web console locally until the command exits.

use std::{
    env, io,
    net::{Ipv4Addr, SocketAddr},
    process::Stdio,
    sync::Arc,
};

use boss_base::{
    clock::SystemClock,
    tasks::{OnExit, Tasks},
};
use boss_gateway::{
    console::Console,
    local::{self, Apis},
};
use bossctl_args::Ui;
use bossctl_runtime::{Exit, Failure, Session, terminal};
use tokio::{net::TcpListener, process::Command};

use super::serve;

const ACTION: &str = "cannot serve the console";
/// A fixed port keeps bookmarks and the browser's settings.
const PORT_DEFAULT: u16 = 9080;

pub(super) async fn run(args: &Ui, session: &Session) -> Result<Exit, Failure> {
    if let Some(address) = args.listen.filter(|address| !address.ip().is_loopback()) {
        let failure =
            Failure::bad_input(ACTION, format!("{} is not a loopback address", address.ip()));
        return Err(failure.with_hint("from other machines, open /ui on a server's API port"));
    }
    session.client.who_am_i().await.map_err(|error| Failure::from_client(ACTION, &error))?;
    let (listener, address) = bind(args.listen).await.map_err(|error| {
        Failure::new(Exit::Failed, ACTION, error)
            .with_hint("choose a port: --listen 127.0.0.1:PORT")
    })?;
    let tasks = Tasks::new();
    let _server_discovery = session.follow_servers();
    local::serve_tcp(listener, Apis { console: console(session, &tasks), compat: None }, &tasks);
    let url = format!("http://{address}/ui/");
    terminal::print(&format!("{url}\n"));
    terminal::note("the console runs until you press Ctrl-C");
    if !args.no_open {
        tasks.spawn("browser", OnExit::Log, open_browser(url));
    }
    serve::wait_for_shutdown(&tasks).await
}

/// A console that acts with the session's credential.
pub(super) fn console(session: &Session, tasks: &Tasks) -> Console {
    let client = session.client.clone();
    let namespace = session.namespace.clone();
    Console::for_owner(client, namespace, Arc::new(SystemClock), tasks.clone())
}

async fn bind(requested: Option<SocketAddr>) -> io::Result<(TcpListener, SocketAddr)> {
    let loopback = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let listener = match TcpListener::bind(requested.unwrap_or(loopback(PORT_DEFAULT))).await {
        Err(_) if requested.is_none() => TcpListener::bind(loopback(0)).await?,
        bound => bound?,
    };
    let address = listener.local_addr()?;
    Ok((listener, address))
}

/// Opens the browser in its own process group, so that Ctrl-C does not close it.
async fn open_browser(url: String) {
    let default = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
    let program =
        env::var_os("BROWSER").filter(|value| !value.is_empty()).unwrap_or(default.into());
    let mut command = Command::new(program);
    command.arg(url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    if !command.process_group(0).status().await.is_ok_and(|status| status.success()) {
        terminal::note("cannot start a browser: open the URL yourself, or set BROWSER");
    }
}
