//! `bossctl serve`: serves the Docker, E2B, BoxRun and fast-sandbox APIs locally until it exits.

mod boxrun_variables;

use std::{
    fs, io,
    net::SocketAddr,
    os::unix::fs::{DirBuilderExt, FileTypeExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use boss_base::{
    clock::{Clock, SystemClock},
    net::{Network, Port},
    sealing,
    tasks::Tasks,
};
use boss_client::reverse::LabelledForwards;
use boss_gateway::{
    compat::{Access, Api, Config, Settings},
    local::{self, Apis, Domain, LocalTls},
};
use boss_proto::intent::SandboxClass;
use bossctl_args::Serve;
use bossctl_runtime::{Exit, Failure, Session, terminal};
use tokio::{
    net::{TcpListener, UnixListener, UnixStream},
    signal::unix::{SignalKind, signal},
};

use self::boxrun_variables::BoxRunVariables;
use super::port_forward::reverse::open_for_serve;

/// Over plain HTTP, each waiting create holds a connection. At the SDK's default of 200, they would
/// block the kill that frees a place.
const E2B_CONNECTIONS: u32 = 20_000;

const ACTION: &str = "cannot serve";
/// With port 0, how many times to retry when the port after the assigned one is in use.
const ATTEMPTS_MAX: usize = 16;

pub(super) async fn run(args: Serve, session: &Session) -> Result<Exit, Failure> {
    let variables = BoxRunVariables(|name: &str| std::env::var(name).ok());
    for warning in variables.warnings() {
        terminal::note(&format!("Warning: {warning}"));
    }
    let listen = args.listen.unwrap_or_else(|| variables.address());
    if !listen.ip().is_loopback() {
        let failure =
            Failure::bad_input(ACTION, format!("{} is not a loopback address", listen.ip()));
        return Err(failure.with_hint("other machines use the servers' API port, with a token"));
    }
    let user =
        session.client.who_am_i().await.map_err(|error| Failure::from_client(ACTION, &error))?;
    let (listener, address, traffic) = bind(listen).await.map_err(|error| {
        Failure::new(Exit::Failed, ACTION, format!("{listen} and the next port: {error}"))
            .with_hint("choose other ports: --listen 127.0.0.1:PORT")
    })?;
    let traffic_address = SocketAddr::new(address.ip(), address.port() + 1);
    // Browsers and most resolvers map every subdomain of localhost to loopback.
    let sandbox_url = format!("http://localhost:{}", traffic_address.port());
    let domain = Domain::from_url(&sandbox_url).expect("the URL has a scheme, a host and a port");
    let random = sealing::random::<20>().map_err(failed)?;
    let key = random.iter().fold("e2b_".to_owned(), |key, byte| format!("{key}{byte:02x}"));

    // Each running command has a connection.
    boss_base::open_files::raise_limit();
    let tasks = Tasks::new();
    let namespace = session.namespace.clone();
    let tls = args.tls.map(|directory| open_tls(directory, &namespace)).transpose()?;
    let trust = tls.as_ref().map(trust_variables).unwrap_or_default();
    let instance = format!("{} {address}", user.username);
    let (reverse, listeners) =
        open_for_serve(session, &instance, args.reverse, args.proxy_protocol).await?;
    let api = Api::new(Config {
        reverse: reverse.clone(),
        client: session.client.clone(),
        access: Access::Owner { namespace: namespace.clone(), key: key.clone(), sandbox_url },
        settings: Settings {
            class: args.class,
            e2b_image: args.e2b_image,
            e2b_image_key: args.e2b_image_key,
            cpu_request: args.cpu_request,
            memory_request: args.memory_request,
        },
        clock: Arc::new(SystemClock),
        tasks: tasks.clone(),
    });
    let apis = Apis { console: super::ui::console(session, &tasks), compat: Some(api.clone()) };
    let _socket = match (args.socket, variables.socket()) {
        (None, None) => None,
        (flag, variable) => {
            Some(serve_socket(flag.flatten().or(variable), apis.clone(), &tasks).await?)
        }
    };
    let docker_socket =
        serve_docker(args.docker_socket, args.class, reverse, session, &tasks).await?;
    let docker = docker_socket.as_ref().map(docker_variables).unwrap_or_default();
    local::serve_tcp(listener, apis, &tasks);
    let certificate = tls.map(|tls| tls.certificate);
    let client = session.client.clone();
    local::serve_sandboxes(traffic, api, client, domain, namespace.clone(), certificate);

    let kernel = match args.class {
        SandboxClass::Container => ", which share their node's kernel; --class microvm gives VMs",
        _ => "",
    };
    terminal::note(&format!("sandboxes are {} pods in namespace {namespace}{kernel}", args.class));
    terminal::note(&format!("the console is at http://{address}/ui/"));
    terminal::print(&format!(
        "export E2B_API_URL=http://{address}\nexport E2B_SANDBOX_URL=http://{traffic_address}\n\
         export E2B_VOLUME_API_URL=http://{address}\nexport E2B_MAX_CONNECTIONS={E2B_CONNECTIONS}\n\
         export E2B_API_KEY={key}\nexport BOXRUN_HOST={}\nexport BOXRUN_PORT={}\n{trust}{docker}",
        address.ip(),
        address.port(),
    ));
    tokio::select! {
        result = wait_for_shutdown(&tasks) => result,
        failure = listeners.serve() => Err(failure),
    }
}

/// Serves the Docker Engine API. If the default socket is unavailable, as for a second
/// `bossctl serve`, the other APIs are served without it.
async fn serve_docker(
    path: Option<PathBuf>,
    class: SandboxClass,
    reverse: LabelledForwards,
    session: &Session,
    tasks: &Tasks,
) -> Result<Option<SocketFile>, Failure> {
    const HINT: &str = "choose another path: --docker-socket PATH";
    let is_explicit = path.is_some();
    let (listener, file) = match bind_docker_socket(path).await {
        Ok(bound) => bound,
        Err(reason) if is_explicit => return Err(failed(reason).with_hint(HINT)),
        Err(reason) => {
            terminal::note(&format!("the Docker API is not served: {reason}; {HINT}"));
            return Ok(None);
        }
    };
    let home = bossctl_bootstrap::context::boss_home_dir();
    let config = boss_docker::Config {
        warn: |problem| terminal::note(&bossctl_runtime::output::clean(problem)),
        state_dir: home.map_or_else(|_| file.0.with_extension("state"), |home| home.join("docker")),
        client: session.client.clone(),
        namespace: session.namespace.clone(),
        class,
        reverse,
        clock: Arc::new(SystemClock),
        tasks: tasks.clone(),
    };
    boss_docker::serve(listener, config);
    Ok(Some(file))
}

async fn bind_docker_socket(path: Option<PathBuf>) -> Result<(UnixListener, SocketFile), String> {
    let path = match path {
        Some(path) => std::path::absolute(path).map_err(|error| error.to_string())?,
        None => {
            let home =
                bossctl_bootstrap::context::boss_home_dir().map_err(|error| error.to_string())?;
            // Credentials are also stored there. If this fails, binding reports why.
            let _ = fs::DirBuilder::new().mode(0o700).create(&home);
            home.join("docker.sock")
        }
    };
    match bind_socket(&path).await {
        Ok(listener) => Ok((listener, SocketFile(path))),
        Err(error) => Err(format!("{}: {error}", path.display())),
    }
}

/// Returns the shell commands that point Docker clients to the socket. Only the classic builder takes
/// URLs and archives as contexts, and the reaper of Testcontainers would need the socket inside a
/// container.
fn docker_variables(socket: &SocketFile) -> String {
    let path = socket.0.display().to_string().replace('\'', r"'\''");
    format!(
        "export DOCKER_HOST='unix://{path}'\nexport DOCKER_BUILDKIT=0\n\
         export TESTCONTAINERS_RYUK_DISABLED=true\nexport TESTCONTAINERS_HOST_OVERRIDE=127.0.0.1\n\
         export TESTCONTAINERS_CONNECTION_MODE=docker_host\n"
    )
}

fn open_tls(directory: Option<PathBuf>, namespace: &str) -> Result<LocalTls, Failure> {
    let directory = match directory {
        Some(directory) => directory,
        None => bossctl_bootstrap::context::boss_home_dir().map_err(failed)?.join("serve"),
    };
    LocalTls::open(&directory, namespace, SystemClock.unix_seconds()).map_err(|error| {
        failed(format!("{}: {error}", directory.display()))
            .with_hint("choose another directory: --tls DIR")
    })
}

/// Returns the shell commands that make Python and Node.js trust the certificate.
fn trust_variables(tls: &LocalTls) -> String {
    let path = tls.ca_bundle.display().to_string().replace('\'', r"'\''");
    let names = ["SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "NODE_EXTRA_CA_CERTS"];
    names.map(|name| format!("export {name}='{path}'\n")).concat()
}

/// Waits until a listener fails, or SIGTERM or SIGHUP arrives.
pub(super) async fn wait_for_shutdown(tasks: &Tasks) -> Result<Exit, Failure> {
    let mut sigterm = signal(SignalKind::terminate()).map_err(failed)?;
    let mut sighup = signal(SignalKind::hangup()).map_err(failed)?;
    tokio::select! {
        failure = tasks.failed() => Err(Failure::new(Exit::Failed, ACTION, failure)),
        _ = sigterm.recv() => Ok(Exit::Ok),
        _ = sighup.recv() => Ok(Exit::Ok),
    }
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Failed, ACTION, error)
}

/// Binds two consecutive ports: one for the API and one for sandbox traffic.
async fn bind(requested: SocketAddr) -> io::Result<(TcpListener, SocketAddr, Port)> {
    let mut attempts = 0;
    loop {
        let listener = TcpListener::bind(requested).await?;
        let address = listener.local_addr()?;
        let next = match address.port().checked_add(1) {
            Some(port) => Network::default().bind(SocketAddr::new(address.ip(), port)).await,
            None => Err(io::ErrorKind::AddrNotAvailable.into()),
        };
        match next {
            Err(_) if requested.port() == 0 && attempts < ATTEMPTS_MAX => attempts += 1,
            next => return Ok((listener, address, next?)),
        }
    }
}

/// Removes the socket file on drop: BoxRun's SDK would not fall back to TCP while it exists.
struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

async fn serve_socket(
    path: Option<PathBuf>,
    apis: Apis,
    tasks: &Tasks,
) -> Result<SocketFile, Failure> {
    let default = || Some(std::env::home_dir()?.join(".boxrun/boxrun.sock"));
    let path = path.or_else(default).ok_or_else(|| {
        Failure::bad_input(ACTION, "the home directory is unknown")
            .with_hint("specify the socket: --socket PATH")
    })?;
    let listener = bind_socket(&path).await.map_err(|error| {
        Failure::new(Exit::Failed, ACTION, format!("{}: {error}", path.display()))
            .with_hint("choose another path: --socket PATH")
    })?;
    local::serve_unix(listener, apis, tasks);
    Ok(SocketFile(path))
}

/// Binds the socket. An existing file is replaced only if it is a stale socket.
async fn bind_socket(path: &Path) -> io::Result<UnixListener> {
    path.parent().map(fs::create_dir_all).transpose()?;
    let is_socket =
        fs::symlink_metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket());
    if is_socket && UnixStream::connect(path).await.is_err() {
        fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}
