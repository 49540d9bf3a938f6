//! Gives the caller, and the user who ran `sudo`, an administrator's context for the cluster that
//! this machine created.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::Duration,
};

use boss_client::Client;
use bossctl_args::Service;
use bossctl_bootstrap::{
    context::Contexts,
    provision::{self, ADMIN, ADMIN_GROUP, Cluster},
};
use bossctl_runtime::{Exit, Failure, Global, Session, contexts_path, terminal};
use rustix::{
    process::{Gid, Uid},
    thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid},
};

use crate::machine::{self, Machine, io_failure};

/// The lifetime of the administrator's token. Every `cluster up` issues a new one.
const TOKEN_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3_600);
/// The number of characters of the cluster id in the context's name. They keep it from replacing
/// the context of another cluster.
const ID_DIGITS: usize = 8;

/// The contents of an administrator's context.
struct AdminContext {
    name: String,
    servers: Vec<String>,
    ca_pem: String,
    token: String,
}

/// The user who ran `sudo`.
#[derive(Debug, PartialEq, Eq)]
struct SudoUser {
    name: String,
    uid: u32,
    gid: u32,
    home: PathBuf,
}

/// Writes the contexts, and returns a client that uses the context in the cluster directory.
pub(super) fn install(
    cluster: &Cluster,
    machine: &Machine,
    global: &Global,
) -> Result<Client, Failure> {
    let admin = AdminContext::issue(cluster, machine)?;
    let caller_path = contexts_path(global);
    let invoker = SudoUser::find().filter(|_| global.config.is_none());
    // Some sudo configurations preserve HOME. Do not create root-owned files in the invoking user's
    // home directory.
    let is_invoker_path =
        |path: &Path| invoker.as_ref().is_some_and(|user| user.contexts_path() == path);
    if !caller_path.as_deref().is_ok_and(is_invoker_path) {
        report(&admin, "", caller_path.and_then(|path| admin.save(&path)), cluster);
    }
    if let Some(invoker) = &invoker {
        let saved = invoker.run(|| admin.save(&invoker.contexts_path()));
        report(&admin, &format!(" of user {}", invoker.name), saved, cluster);
    }
    cluster.renew_admin_token()?;
    let server = admin.servers.clone();
    let config = Some(cluster.context_path());
    Ok(Session::open(&Global { config, context: None, server, ..global.clone() })?.client)
}

/// Prints the result of saving a context. The cluster works without the context, so a failed save
/// is not fatal.
fn report(admin: &AdminContext, owner_suffix: &str, saved: Result<(), Failure>, cluster: &Cluster) {
    match saved {
        Ok(()) => {
            terminal::print(&format!("{} is the current context{owner_suffix}\n", admin.name))
        }
        Err(failure) => terminal::note(&format!(
            "{failure}\n  the cluster can be used with: bossctl --config {} ...",
            cluster.context_path().display()
        )),
    }
}

impl AdminContext {
    fn issue(cluster: &Cluster, machine: &Machine) -> Result<Self, Failure> {
        let plan = cluster.plan();
        let id: String = plan.cluster_id.as_str().chars().take(ID_DIGITS).collect();
        // Prefer the server's CA bundle, which the server keeps up to date during a CA rotation.
        let ca = machine.path(Service::Server, "tls.ca").unwrap_or_else(|| cluster.ca_path());
        let advertised = machine.string_setting(Service::Server, "advertise.api");
        let mut servers: Vec<String> = match advertised {
            Some(api) => vec![api],
            None => plan.servers.iter().map(|server| server.api.clone()).collect(),
        };
        // The loopback address still works after the machine's address has changed.
        let remote = servers.first().filter(|api| !provision::is_loopback(api));
        let loopback =
            remote.and_then(|api| Some(format!("127.0.0.1:{}", api.rsplit_once(':')?.1)));
        servers.extend(loopback);
        Ok(Self {
            name: format!("local-{id}"),
            servers,
            ca_pem: fs::read_to_string(&ca).map_err(io_failure(&ca))?,
            token: cluster.issue_token(ADMIN, &[ADMIN_GROUP], TOKEN_LIFETIME)?,
        })
    }

    /// Saves the context as the current one. An existing context keeps its namespace and its
    /// discovered servers.
    fn save(&self, path: &Path) -> Result<(), Failure> {
        let mut contexts = Contexts::load(path)?.unwrap_or_default();
        let context = contexts.contexts.entry(self.name.clone()).or_default();
        for server in &self.servers {
            if !context.servers.contains(server) {
                context.servers.push(server.clone());
            }
        }
        context.ca.clone_from(&self.ca_pem);
        contexts.current = Some(self.name.clone());
        contexts.save(path)?;
        Ok(Contexts::save_token(path, &self.name, &self.token)?)
    }
}

impl SudoUser {
    fn find() -> Option<Self> {
        let uid = env::var("SUDO_UID").ok()?.parse::<u32>().ok();
        let uid = uid.filter(|uid| *uid != 0 && machine::is_root())?;
        let output = Command::new("getent").args(["passwd", &uid.to_string()]).output().ok()?;
        Self::parse(&String::from_utf8_lossy(&output.stdout))
    }

    /// Parses a line in the format of `/etc/passwd`.
    fn parse(line: &str) -> Option<Self> {
        let fields: Vec<&str> = line.trim_end().split(':').collect();
        let [name, _, uid, gid, _, home, _] = fields[..] else { return None };
        let uid = uid.parse().ok()?;
        let gid = gid.parse().ok()?;
        Some(Self { name: name.to_owned(), uid, gid, home: home.into() })
    }

    fn contexts_path(&self) -> PathBuf {
        self.home.join(".boss/config")
    }

    /// Runs `work` on a thread with the user's uid and gid, so that its files belong to the user
    /// and the user's symbolic links cannot redirect it to a path that the user could not write.
    fn run(&self, work: impl FnOnce() -> Result<(), Failure> + Send) -> Result<(), Failure> {
        let uid = Uid::from_raw(self.uid);
        let gid = Gid::from_raw(self.gid);
        let failed = |reason: String| {
            Failure::new(Exit::Failed, format!("cannot act as user {}", self.name), reason)
        };
        let as_user = || {
            set_thread_groups(&[])
                .and_then(|()| set_thread_res_gid(gid, gid, gid))
                .and_then(|()| set_thread_res_uid(uid, uid, uid))
                .map_err(|error| failed(error.to_string()))?;
            work()
        };
        let joined = thread::scope(|scope| scope.spawn(as_user).join());
        joined.unwrap_or_else(|_| Err(failed("the worker thread panicked".to_owned())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_is_read_from_a_line_of_passwd() {
        let ann = SudoUser { name: "ann".into(), uid: 1000, gid: 100, home: "/home/ann".into() };
        assert_eq!(SudoUser::parse("ann:x:1000:100:Ann,,,:/home/ann:/bin/bash\n"), Some(ann));
        assert_eq!(SudoUser::parse(""), None);
    }
}
