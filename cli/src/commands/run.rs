//! `bossctl run`: a program in a new pod, as people know it from `docker run`.

mod login;
mod manifest;
mod settings;
pub(super) mod stage;

use std::time::Duration;

use boss_base::clock::{Clock, SystemClock};
use boss_client::{DeleteOptions, Error, Query, WriteOptions};
use boss_proto::{
    intent::NetworkMode,
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{self, attach_response::Body as Answer},
};

use super::{
    attach::{self, Attaching, Outcome},
    delete, keyboard, observe, variables,
};
use crate::{
    args,
    failure::{Exit, Failure, NOT_RUN},
    output::{self, Format},
    session::Session,
    terminal,
};
use login::Login;
use manifest::Surroundings;
use stage::Stage;

/// For a deleted pod to go: nothing of it runs any more.
const GONE_MAX: Duration = Duration::from_secs(10);
/// The signal for a program whose output nobody reads.
const PIPE: u8 = 13;

pub(super) async fn run(args: args::Run, session: &Session) -> Result<Exit, Failure> {
    let ran = Box::pin(create_and_follow(&args, session)).await;
    // Its program's exit codes are others'.
    ran.map_err(|failure| match failure.exit {
        Exit::Program(_) => failure,
        _ => Failure { exit: Exit::Program(NOT_RUN), ..failure },
    })
}

async fn create_and_follow(args: &args::Run, session: &Session) -> Result<Exit, Failure> {
    if args.interactive
        && args.tty
        && !args.detach
        && !args.dry_run.is_dry()
        && !keyboard::is_terminal()
    {
        let why = "standard input is no terminal";
        return Err(Failure::bad_input("cannot use --tty", why).or_next("leave it out"));
    }
    let mut pod = manifest::pod(args, &surroundings(args, session).await?)?;
    if args.restart.contains(':') {
        terminal::note("warning: --restart counts no tries: it goes on until the program succeeds");
    }
    let name = pod.metadata().map(|metadata| metadata.name.clone()).unwrap_or_default();
    let login = match args.dry_run.is_dry() || args.output.is_some() {
        true => None,
        false => Login::lend(&mut pod, session).await?,
    };
    let mut placed = pod.clone();
    placed.metadata.get_or_insert_default().namespace.clone_from(&session.namespace);
    let options =
        WriteOptions { dry_run: args.dry_run.is_dry(), field_manager: "bossctl".to_owned() };
    let created = session.client.create_with(placed.into_object(), &options);
    let created = match terminal::waiting("writing", created).await {
        Ok(created) => created,
        Err(error) => {
            if let Some(login) = &login {
                login.take_back(session).await;
            }
            let mut failure = Failure::from_client(format!("cannot run pods/{name}"), &error);
            if matches!(error, Error::AlreadyExists(_)) {
                failure.next = Some(format!("choose another --name, or: bossctl rm {name}"));
            }
            return Err(failure);
        }
    };
    if args.dry_run.is_dry() || args.output.is_some() {
        // A manifest to go on with says nothing of what the servers would add.
        if session.namespace_given {
            pod.metadata.get_or_insert_default().namespace.clone_from(&session.namespace);
        }
        let shown = if args.dry_run.is_dry() { pod.into_object() } else { created };
        let format = args.output.unwrap_or(Format::Name);
        terminal::print(&output::one(&shown, format, session.now()));
        return Ok(Exit::Ok);
    }
    let key = created.key().ok_or_else(|| Failure::bad_input("cannot run a pod", "it is none"))?;
    if let Some(login) = login {
        login.give_to(&created, session).await;
    }
    NewPod { args, key, created, session }.follow().await
}

/// What the manifest needs of this machine.
async fn surroundings(
    args: &args::Run,
    session: &Session,
) -> Result<Surroundings<'static>, Failure> {
    let env_lines = variables::read_files(&args.env_file)?;
    let random = SystemClock.random_u64();
    let has_networks = args.network.is_none() && has_networks(session).await;
    Ok(Surroundings { variable: &variables::own, env_lines, random, has_networks })
}

/// Whether a container can have an address of its own. Who may not look at nodes is told by the pod if there is none.
pub(super) async fn has_networks(session: &Session) -> bool {
    let offers = |node: &v1::Object| {
        let status = v1::Node::from_object(node).and_then(|node| node.status.as_ref());
        let capabilities = status.and_then(|status| status.runtime_capabilities.as_ref());
        let providers = capabilities.map_or(&[][..], |known| &known.providers);
        let nat = NetworkMode::Nat.as_str();
        providers.iter().flat_map(|it| &it.network_modes).any(|mode| mode == nat)
    };
    let listed = session.client.list(&Query::all(Kind::Node)).await;
    listed.map_or(true, |nodes| nodes.objects.iter().any(offers))
}

/// The pod that was made for this command.
struct NewPod<'a> {
    args: &'a args::Run,
    key: Key,
    created: v1::Object,
    session: &'a Session,
}

impl NewPod<'_> {
    async fn follow(&self) -> Result<Exit, Failure> {
        tokio::select! {
            started = self.until_started() => started?,
            // Nobody waits for it any more.
            _ = tokio::signal::ctrl_c() => {
                self.remove().await;
                return Ok(Exit::Interrupted);
            }
        }
        let name = &self.key.name;
        if self.args.detach {
            terminal::print(&format!("{name}\n"));
            return Ok(Exit::Ok);
        }
        let end = match self.attaching().run().await? {
            Outcome::Left(left) => return Ok(attach::leave(left, name)),
            Outcome::Ended(end) => end,
            Outcome::Unread => return Ok(self.break_pipe().await),
        };
        if self.args.rm {
            self.remove().await;
        } else if self.args.restart != "no" {
            terminal::note(&format!("pods/{name} may start it again: bossctl attach {name}"));
        }
        Ok(attach::exit(&end))
    }

    /// As a shell does it with the programs before `head`.
    async fn break_pipe(&self) -> Exit {
        if self.args.rm {
            self.remove().await;
        } else {
            let start = v1::AttachStart { signal: PIPE.into(), ..self.start() };
            if let Ok(mut told) = self.session.client.attach(start).await {
                let _ = told.next().await;
            }
        }
        Exit::Program(128 + PIPE)
    }

    fn start(&self) -> v1::AttachStart {
        v1::AttachStart {
            namespace: self.key.namespace.clone(),
            name: self.key.name.clone(),
            ..v1::AttachStart::default()
        }
    }

    fn attaching(&self) -> Attaching<'_> {
        Attaching {
            session: self.session,
            pod: &self.key.name,
            container: "",
            detach_keys: self.args.detach_keys.clone(),
            stdin: self.args.interactive,
            passes_signals: true,
            on_disconnect: self.args.on_disconnect,
            is_first: true,
        }
    }

    /// Says what it waits for, and removes a pod that cannot run: the next try would find its name taken.
    async fn until_started(&self) -> Result<(), Failure> {
        let mut told = String::new();
        let started =
            observe::until(&self.key, &self.created, self.session, |pod| match Stage::of(pod) {
                Stage::Runs => Some(Ok(())),
                Stage::Refused { code, why } => Some(Err((code, why))),
                Stage::Waits(why) => {
                    if !why.is_empty() && why != told && !self.args.quiet {
                        terminal::note(&output::clean(&why));
                        told = why;
                    }
                    None
                }
            });
        let name = &self.key.name;
        let started = terminal::waiting(&format!("waiting until pods/{name} runs"), started).await;
        match started.map_err(|error| self.failed(&error))? {
            Some(Ok(())) => Ok(()),
            Some(Err((code, why))) => {
                let code = if code == NOT_RUN { self.code_of_program().await } else { code };
                self.remove().await;
                let what = format!("cannot run {}", self.args.what.join(" "));
                Err(Failure::new(Exit::Program(code), what, output::clean(&why)))
            }
            None => {
                let why = "somebody has deleted it";
                Err(Failure::new(Exit::NotFound, format!("cannot run pods/{name}"), why))
            }
        }
    }

    /// Its node knows whether there is no such program, or one that cannot be run.
    async fn code_of_program(&self) -> u8 {
        let Ok(mut program) = self.session.client.attach(self.start()).await else {
            return NOT_RUN;
        };
        match program.next().await {
            Ok(Answer::End(end)) => u8::try_from(end.exit_code).unwrap_or(NOT_RUN),
            _ => NOT_RUN,
        }
    }

    async fn remove(&self) {
        let uid = self.created.metadata().map(|metadata| metadata.uid.as_str().into());
        let options = DeleteOptions { uid, ..DeleteOptions::default() };
        let deleted = self.session.client.delete(&self.key, &options);
        match terminal::waiting("deleting", deleted).await {
            // The next one may want its name.
            Ok(_) => {
                let uid = self.created.metadata().map_or("", |metadata| &metadata.uid);
                let _ = delete::gone(&self.session.client, &self.key, uid, GONE_MAX).await;
            }
            Err(Error::NotFound(_)) => {}
            Err(error) => {
                let name = &self.key.name;
                terminal::note(&format!("pods/{name} stays: it cannot be deleted: {error}"));
            }
        }
    }

    fn failed(&self, error: &Error) -> Failure {
        Failure::from_client(format!("cannot follow {}", self.key), error)
            .or_next(format!("bossctl describe pod {}", self.key.name))
    }
}
