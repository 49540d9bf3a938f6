//! Authenticates a request into a sandbox, and resolves its user and its paths.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use boss_client::{
    Sandbox,
    sandbox::{Command, Error, Files},
};
use boss_proto::peer::v1::SignedLink;
use boss_proxy::sandbox::E2B_TOKEN_HEADER;
use http::{Method, StatusCode, header::AUTHORIZATION, request::Parts};

use super::{
    Problem, header, query,
    retry::retry,
    tokens::{self, Defaults},
};
use crate::compat::Api;

/// E2B's default user.
const USER: &str = "user";
/// The prefix of the extended attributes that hold a file's metadata.
pub(super) const METADATA_PREFIX: &str = "e2b.";
const PASSWD_BYTES_MAX: usize = 1 << 20;

/// A request into a sandbox, authenticated by a sandbox token.
pub(super) struct SandboxRequest {
    pub(super) api: Api,
    pub(super) parts: Parts,
    pub(super) sandbox: Sandbox,
    pub(super) defaults: Defaults,
}

impl SandboxRequest {
    pub(super) async fn authenticate(api: Api, parts: Parts) -> Result<Self, Problem> {
        let unauthorized = |reason: &str| Problem::new(StatusCode::UNAUTHORIZED, reason);
        let access_token = access_token(&api, &parts).await.map_err(unauthorized)?;
        let (token, scope, mut defaults) = tokens::split(&access_token)
            .ok_or_else(|| unauthorized("this is not a sandbox access token"))?;
        if header(&parts, "e2b-sandbox-id").is_some_and(|id| id != scope.name) {
            return Err(unauthorized("the access token belongs to another sandbox"));
        }
        let client = api.with_sandbox_token(&parts, token).await;
        let client = client.map_err(|error| Problem::in_sandbox(error.into()))?;
        let sandbox = Sandbox::named(&client, &scope.namespace, &scope.name)
            .with_uid(scope.uid.as_str().into());
        if let Some(user) = requested_user(&parts) {
            defaults.user = user;
        }
        defaults.look_up_home(&sandbox).await?;
        Ok(Self { api, parts, sandbox, defaults })
    }

    /// Builds a command with the variables that tell a program that it runs in an E2B sandbox.
    pub(super) fn command(&self, args: Vec<String>, workdir: &str) -> Command {
        let mut command = self.defaults.command(args, workdir);
        command.env.extend([
            ("E2B_SANDBOX".to_owned(), "true".to_owned()),
            ("E2B_SANDBOX_ID".to_owned(), self.sandbox.key().name.clone()),
        ]);
        command
    }

    /// Returns file access that acts as root, with created files owned by the request's user.
    pub(super) fn files(&self) -> Files {
        let files = self.sandbox.files().user("0").owner(self.defaults.user());
        files.attributes(METADATA_PREFIX, BTreeMap::new())
    }
}

impl Defaults {
    pub(super) fn user(&self) -> &str {
        if self.user.is_empty() { USER } else { &self.user }
    }

    /// Reads the home directory from `/etc/passwd`. Those of root and of the default user are
    /// known, which saves most requests a file operation.
    pub(super) async fn look_up_home(&mut self, sandbox: &Sandbox) -> Result<(), Problem> {
        if matches!(self.user(), USER | "root" | "0") {
            return Ok(());
        }
        let files = sandbox.files().user("0");
        let passwd = match retry(|| files.read("/etc/passwd", PASSWD_BYTES_MAX)).await {
            Err(Error::FileNotFound(_)) => Vec::new(),
            passwd => passwd.map_err(Problem::in_sandbox)?,
        };
        self.home = home_in(&String::from_utf8_lossy(&passwd), self.user());
        Ok(())
    }

    fn home(&self) -> String {
        if let Some(home) = &self.home {
            return home.clone();
        }
        match self.user() {
            "root" | "0" => "/root".to_owned(),
            user => format!("/home/{user}"),
        }
    }

    /// Makes a path absolute. `~` is the user's home, and a relative path starts at the working
    /// directory.
    pub(super) fn resolve(&self, path: &str) -> String {
        let (base, rest) = match path.strip_prefix('~') {
            _ if path.starts_with('/') => return path.to_owned(),
            Some(rest) if rest.is_empty() || rest.starts_with('/') => (self.home(), rest),
            _ if self.workdir.is_empty() => (self.home(), path),
            _ => (self.workdir.clone(), path),
        };
        let parts = rest.split('/').filter(|part| !matches!(*part, "" | "."));
        parts.fold(base, |path, part| format!("{}/{part}", path.trim_end_matches('/')))
    }

    /// Builds a command for this user, with the variables that a login would set.
    pub(super) fn command(&self, args: Vec<String>, workdir: &str) -> Command {
        let user = self.user();
        let env = [("HOME", &*self.home()), ("USER", user), ("LOGNAME", user)]
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        Command {
            env: env.into(),
            working_dir: self.resolve(workdir),
            user: user.to_owned(),
            ..Command::new(args)
        }
    }
}

/// Finds the home directory of `USER` or `USER:GROUP`, given by name or number.
fn home_in(passwd: &str, user: &str) -> Option<String> {
    let user = user.split(':').next();
    let by_column = |column| passwd.lines().find(|line| line.split(':').nth(column) == user);
    let home = by_column(0).or_else(|| by_column(2))?.split(':').nth(5)?;
    home.starts_with('/').then(|| home.to_owned())
}

pub(super) fn token_header(request: &Parts) -> Option<&str> {
    header(request, "x-access-token").or(header(request, E2B_TOKEN_HEADER))
}

async fn access_token(api: &Api, request: &Parts) -> Result<String, &'static str> {
    if let Some(token) = token_header(request) {
        return Ok(token.to_owned());
    }
    let mut query = query(request);
    if let Some(token) = query.remove("token").filter(|_| request.method == Method::PUT) {
        return Ok(token);
    }
    let signature = query.get("signature").filter(|_| request.uri.path() == "/files");
    let signature = signature.ok_or("the header X-Access-Token is missing")?;
    let link = SignedLink {
        // An unescaped plus sign has been decoded as a space.
        signature: signature.replace(' ', "+"),
        path: query.remove("path").unwrap_or_default(),
        operation: if request.method.is_safe() { "read" } else { "write" }.to_owned(),
        user: query.remove("username").unwrap_or_default(),
        expiration: query.remove("signature_expiration"),
    };
    let now = api.clock().unix_seconds();
    if link.expiration.as_ref().is_some_and(|end| !end.parse::<u64>().is_ok_and(|end| end >= now)) {
        return Err("signature is already expired");
    }
    let token = api.0.e2b.tokens.find(link).await;
    token.ok_or("the signature is invalid, or no server has its token: reconnect to the sandbox")
}

/// Returns the user from the query, or from Basic authentication without a password.
fn requested_user(request: &Parts) -> Option<String> {
    let basic = || {
        let pair = header(request, AUTHORIZATION.as_str())?.strip_prefix("Basic ")?;
        let pair = String::from_utf8(STANDARD.decode(pair).ok()?).ok()?;
        Some(pair.split(':').next()?.to_owned())
    };
    query(request).remove("username").or_else(basic).filter(|user| !user.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_start_at_the_home_or_the_working_directory() {
        let plain = Defaults::default();
        let built = Defaults { user: "root".to_owned(), workdir: "/".to_owned(), home: None };
        for (path, expected_plain, expected_built) in [
            ("", "/home/user", "/"),
            ("./a/b/", "/home/user/a/b", "/a/b"),
            ("~", "/home/user", "/root"),
            ("~/a", "/home/user/a", "/root/a"),
            ("~a", "/home/user/~a", "/~a"),
            ("/tmp/a", "/tmp/a", "/tmp/a"),
        ] {
            assert_eq!(
                (&*plain.resolve(path), &*built.resolve(path)),
                (expected_plain, expected_built)
            );
        }
    }
}
