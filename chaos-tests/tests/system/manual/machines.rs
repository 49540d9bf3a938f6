//! Simulated machines for the manual's commands. Each has its own network, `/etc`, `/usr/local` and
//! home directory, and reaches the others by name. `ssh`, `scp` and `systemctl` are small stub
//! scripts next to this file.

use std::{
    fs, io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use boss_chaos_tests::{
    binaries,
    net::{Host, Network},
    proc,
    process::{Exit, Process},
    run_dir::RunDir,
    wait,
};
use bossctl_bootstrap::dev::shell_image;

use super::page::{Step, WORKSTATION};

const TOOLS: [(&str, &str); 3] = [
    ("ssh", include_str!("ssh")),
    ("scp", include_str!("scp")),
    ("systemctl", include_str!("systemctl")),
];
const SETUP_SCRIPT: &str = include_str!("machine.sh");
/// The timeout for one command, generous enough for a busy host.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(90);

/// Runs a command and saves the working directory and variables for the next one, like an
/// interactive shell.
const SHELL: &str = r#"
cd "$(cat ../folder 2> /dev/null || pwd)"
[ ! -e "$HOME/../variables" ] || . "$HOME/../variables"
. "$HOME/../command"
code=$?
pwd > "$HOME/../folder"
export -p > "$HOME/../variables"
exit $code
"#;

/// The machines that a page's commands run on.
pub(crate) struct Machines {
    dir: PathBuf,
    run: PathBuf,
    pub(crate) command_timeout: Duration,
    // These keep the machines' namespaces alive.
    _network: Network,
    _namespace_holders: Vec<Process>,
}

impl Machines {
    /// Creates the administrator's workstation, five servers, three nodes and a backup host.
    pub(crate) async fn create(run: &RunDir) -> io::Result<Self> {
        let dir = run.path().join("machines");
        let servers = (1..=5).map(|id| (format!("server-{id}"), Host::server(id)));
        let nodes = (0..3).map(|index| (format!("node-{}", index + 1), Host::node(index)));
        let clients =
            [(WORKSTATION.to_owned(), Host::client(0)), ("backup".to_owned(), Host::client(1))];
        let hosts: Vec<(String, Host)> = servers.chain(nodes).chain(clients).collect();
        fs::create_dir_all(dir.join("tools"))?;
        for (name, text) in TOOLS {
            let path = dir.join("tools").join(name);
            fs::write(&path, text)?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
        }
        let host_entries: String =
            hosts.iter().map(|(name, host)| format!("{} {name}\n", host.address())).collect();
        fs::write(dir.join("hosts"), format!("127.0.0.1 localhost\n{host_entries}"))?;
        let all: Vec<Host> = hosts.iter().map(|(_, host)| *host).collect();
        let network = Network::create(run.path(), &all, &[]).await?;
        let mut machines = Self {
            dir,
            run: run.path().to_owned(),
            command_timeout: COMMAND_TIMEOUT,
            _network: network,
            _namespace_holders: Vec::new(),
        };
        for (name, host) in &hosts {
            let holder = machines.set_up(name, *host)?;
            machines._namespace_holders.push(holder);
        }
        machines.set_up_workstation()?;
        for (name, _) in &hosts {
            machines.wait_until_set_up(name).await?;
        }
        Ok(machines)
    }

    /// Starts the process that holds a machine's mount namespace. It writes its PID file only after
    /// mounting, so the file signals readiness.
    fn set_up(&self, name: &str, host: Host) -> io::Result<Process> {
        let dir = self.dir.join(name);
        fs::create_dir(&dir)?;
        let namespace = self
            ._network
            .namespace(host)
            .ok_or_else(|| io::Error::other("the host has no network namespace"))?;
        let mut command = namespace.command(Path::new("unshare"));
        let script =
            format!("{SETUP_SCRIPT}\necho $$ > new-pid\nmv new-pid pid\nexec sleep infinity\n");
        command.args(["--mount", "--propagation", "private", "sh", "-c", &script]);
        let bossctl = binaries::find("bossctl").map_err(io::Error::other)?;
        command
            .current_dir(&dir)
            .env("BOSS_MANUAL", &self.dir)
            .env("BOSS_UNITS", super::docs_dir().join("systemd"))
            .env("BOSS_PROGRAMS", bossctl.parent().unwrap_or(Path::new("/")))
            .env(proc::RUN_VARIABLE, &self.run)
            .stdin(Stdio::null());
        Process::spawn(&mut command)
    }

    async fn wait_until_set_up(&self, name: &str) -> io::Result<()> {
        let pid = self.dir.join(name).join("pid");
        let description = format!("machine {name} has its mounts");
        let found =
            wait::until(description, COMMAND_TIMEOUT, async || fs::metadata(&pid).map(drop)).await;
        found.map_err(io::Error::other)
    }

    /// Makes the workstation look like a checkout of the repository, with the built binaries and an
    /// image.
    fn set_up_workstation(&self) -> io::Result<()> {
        let home = self.dir.join(WORKSTATION).join("home");
        fs::create_dir_all(&home)?;
        let manual = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").canonicalize()?;
        std::os::unix::fs::symlink(manual, home.join("docs"))?;
        fs::write(home.join("shell.tar"), shell_image::build()?)
    }

    /// Runs a command to completion and returns its exit status and combined output.
    pub(crate) async fn run(&self, step: &Step) -> (Exit, String) {
        let machine = self.dir.join(&step.machine);
        let or_panic = |result: io::Result<()>| result.expect("the run directory is writable");
        or_panic(fs::write(machine.join("command"), format!("{}\n", step.command)));
        let output = fs::File::create(machine.join("output")).expect("the file can be created");
        let mut command = Command::new(self.dir.join("tools/ssh"));
        command
            .env_clear()
            .env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
            .env("BOSS_MANUAL", &self.dir)
            .env(proc::RUN_VARIABLE, &self.run)
            .args([&step.machine, "exec bash -c", &shell_quote(SHELL)])
            .stdin(Stdio::null())
            .stdout(output.try_clone().expect("a descriptor is free"))
            .stderr(output);
        let process = Process::spawn(&mut command).expect("a shell starts");
        let exit = process.wait(self.command_timeout).await.unwrap_or(Exit::Code(-1));
        (exit, fs::read_to_string(machine.join("output")).unwrap_or_default())
    }
}

fn shell_quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
