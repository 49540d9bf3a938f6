//! Looks up the home directory and the shell of the user who logs in.

use std::sync::{Arc, OnceLock};

use boss_client::{
    Sandbox,
    sandbox::{Command, Error},
};

use crate::DEFAULT_USER;

/// Prints the home directory, the user's name and the shell. Images often give their user no shell
/// or no home directory, so both have fallbacks.
const LOOKUP_SCRIPT: &str = r#"cd; echo "$PWD"; uid=$(id -u)
[ -r /etc/passwd ] && while IFS=: read -r name x id x x x shell && [ "$id" != "$uid" ]; do :; done </etc/passwd
echo "$name"
for shell in "$shell" /bin/bash /bin/sh; do
case $shell in */nologin|*/false) ;; *) [ -x "$shell" ] && echo "$shell" && break; esac
done"#;
/// The value of `SSH_CONNECTION`, by which nodes know to leave the session's jobs running. The
/// connection has no addresses.
const CONNECTION: &str = "127.0.0.1 0 127.0.0.1 22";
const LOOKUP_BYTES_MAX: usize = 16 * 1024;

/// An account in the sandbox. Fields are empty if they are unknown.
#[derive(Clone, Default)]
pub(crate) struct Account {
    /// The user to request; empty for the container's.
    pub(crate) user: String,
    pub(crate) home: String,
    name: String,
    shell: String,
    /// The socket of the forwarded agent, which all sessions of the connection share.
    pub(crate) agent_socket: Arc<OnceLock<String>>,
}

impl Account {
    /// Runs a command in the sandbox, which also checks the caller's permissions and wakes it.
    pub(crate) async fn look_up(sandbox: &Sandbox, user: &str) -> Result<Self, Error> {
        let user = if user == DEFAULT_USER { "" } else { user }.to_owned();
        let command = Command { user: user.clone(), ..Command::new(["sh", "-c", LOOKUP_SCRIPT]) };
        // The exit code is ignored, because SFTP and port forwarding work without a shell.
        let output = sandbox.run(command, LOOKUP_BYTES_MAX).await?;
        let output = String::from_utf8_lossy(&output.stdout);
        let mut lines = output.lines().map(str::to_owned);
        let mut next = || lines.next().unwrap_or_default();
        Ok(Self { user, home: next(), name: next(), shell: next(), ..Self::default() })
    }

    /// Returns the command that starts the shell. It is not a login shell, because `/etc/profile`
    /// would replace the image's `PATH`.
    pub(crate) fn shell(&self) -> Command {
        let env = [("USER", &self.name), ("LOGNAME", &self.name), ("SHELL", &self.shell)]
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| (name.to_owned(), value.clone()));
        Command {
            env: env.chain([("SSH_CONNECTION".to_owned(), CONNECTION.to_owned())]).collect(),
            user: self.user.clone(),
            working_dir: self.home.clone(),
            ..Command::new([if self.shell.is_empty() { "sh" } else { self.shell.as_str() }])
        }
    }
}
