//! Accepts the channels and requests of a connection. Each channel has its own task, so that a slow
//! one does not block the others.

use std::{collections::HashMap, sync::Arc};

use boss_base::tasks::{OnExit, Tasks};
use boss_client::Sandbox;
use russh::{
    Channel, ChannelId, ChannelOpenFailure, Pty,
    server::{Auth, ChannelOpenHandle, Handler, Msg, Session, VerifiedPublicKey},
};
use tokio::task::AbortHandle;

use crate::{Error, account::Account, agent, end_of_write::EndOfWrite, forward, session};

pub(crate) struct Connection {
    sandbox: Sandbox,
    warn: fn(&str),
    end_of_write: Arc<EndOfWrite>,
    account: Account,
    tasks: Tasks,
    sessions: HashMap<ChannelId, AbortHandle>,
    remote_forwards: HashMap<u32, AbortHandle>,
}

impl Connection {
    pub(crate) fn new(sandbox: Sandbox, warn: fn(&str), end_of_write: Arc<EndOfWrite>) -> Self {
        Self {
            sandbox,
            warn,
            end_of_write,
            account: Account::default(),
            tasks: Tasks::new(),
            sessions: HashMap::new(),
            remote_forwards: HashMap::new(),
        }
    }
}

impl Handler for Connection {
    type Error = Error;

    async fn auth_none(&mut self, user: &str) -> Result<Auth, Error> {
        self.account = Account::look_up(&self.sandbox, user).await?;
        Ok(Auth::Accept)
    }

    // Some libraries never try the method `none`.
    async fn auth_publickey(
        &mut self,
        user: &str,
        _: VerifiedPublicKey<'_>,
    ) -> Result<Auth, Error> {
        self.auth_none(user).await
    }

    async fn auth_password(&mut self, user: &str, _: &str) -> Result<Auth, Error> {
        self.auth_none(user).await
    }

    async fn channel_open_session(
        &mut self,
        channel: Channel<Msg>,
        reply: ChannelOpenHandle,
        _: &mut Session,
    ) -> Result<(), Error> {
        reply.accept().await;
        let id = channel.id();
        self.end_of_write.add_session();
        let end_of_write = Arc::clone(&self.end_of_write);
        let serving =
            session::serve(self.sandbox.clone(), self.account.clone(), channel, end_of_write);
        self.sessions.retain(|_, task| !task.is_finished());
        self.sessions.insert(id, self.tasks.spawn("ssh session", OnExit::Log, serving));
        Ok(())
    }

    async fn channel_close(&mut self, id: ChannelId, _: &mut Session) -> Result<(), Error> {
        // The task may be blocked on a command that does not read its input.
        if let Some(task) = self.sessions.remove(&id) {
            task.abort();
        }
        Ok(())
    }

    async fn channel_open_direct_tcpip(
        &mut self,
        channel: Channel<Msg>,
        host: &str,
        port: u32,
        _: &str,
        _: u32,
        reply: ChannelOpenHandle,
        _: &mut Session,
    ) -> Result<(), Error> {
        let (sandbox, host, warn) = (self.sandbox.clone(), host.to_owned(), self.warn);
        self.tasks.spawn("ssh port forwarding", OnExit::Log, async move {
            match forward::connect(&sandbox, &host, port).await {
                Ok(stream) => {
                    reply.accept().await;
                    forward::relay(channel, stream).await;
                }
                Err(reason) => {
                    warn(&format!("cannot forward to {host}:{port}: {reason}"));
                    reply.reject(ChannelOpenFailure::ConnectFailed).await;
                }
            }
        });
        Ok(())
    }

    async fn tcpip_forward(
        &mut self,
        address: &str,
        port: &mut u32,
        ssh: &mut Session,
    ) -> Result<bool, Error> {
        let listener = match forward::listen(&self.sandbox, *port).await {
            Ok(listener) => listener,
            Err(problem) => {
                (self.warn)(&problem);
                return Ok(false);
            }
        };
        *port = listener.forward().port();
        let serving = forward::serve_remote(listener, address.to_owned(), ssh.handle(), self.warn);
        let task = self.tasks.spawn("ssh remote forwarding", OnExit::Log, serving);
        self.remote_forwards.insert(*port, task);
        Ok(true)
    }

    async fn cancel_tcpip_forward(
        &mut self,
        _: &str,
        port: u32,
        _: &mut Session,
    ) -> Result<bool, Error> {
        Ok(self.remote_forwards.remove(&port).inspect(AbortHandle::abort).is_some())
    }

    async fn agent_request(&mut self, _: ChannelId, ssh: &mut Session) -> Result<bool, Error> {
        let Account { user, agent_socket, .. } = &self.account;
        if agent_socket.get().is_none() {
            match agent::start(&self.sandbox, user, ssh.handle()).await {
                Ok(path) => _ = agent_socket.set(path),
                Err(error) => (self.warn)(&format!("cannot forward the agent: {error}")),
            }
        }
        Ok(agent_socket.get().is_some())
    }

    async fn pty_request(
        &mut self,
        id: ChannelId,
        _: &str,
        _: u32,
        _: u32,
        _: u32,
        _: u32,
        _: &[(Pty, u32)],
        ssh: &mut Session,
    ) -> Result<(), Error> {
        Ok(ssh.channel_success(id)?)
    }

    async fn env_request(
        &mut self,
        id: ChannelId,
        _: &str,
        _: &str,
        ssh: &mut Session,
    ) -> Result<(), Error> {
        Ok(ssh.channel_success(id)?)
    }

    async fn shell_request(&mut self, id: ChannelId, ssh: &mut Session) -> Result<(), Error> {
        Ok(ssh.channel_success(id)?)
    }

    async fn exec_request(
        &mut self,
        id: ChannelId,
        _: &[u8],
        ssh: &mut Session,
    ) -> Result<(), Error> {
        Ok(ssh.channel_success(id)?)
    }

    async fn subsystem_request(
        &mut self,
        id: ChannelId,
        name: &str,
        ssh: &mut Session,
    ) -> Result<(), Error> {
        let replied =
            if name == session::SFTP { ssh.channel_success(id) } else { ssh.channel_failure(id) };
        Ok(replied?)
    }

    async fn x11_request(
        &mut self,
        id: ChannelId,
        _: bool,
        _: &str,
        _: &str,
        _: u32,
        ssh: &mut Session,
    ) -> Result<(), Error> {
        Ok(ssh.channel_failure(id)?)
    }
}
