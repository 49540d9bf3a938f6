//! Code shared by joining as a server and as a node: reads the token from a file, and trusts
//! servers only under the CAs that it names.

use std::{
    io::{self, Read},
    path::Path,
};

use boss_base::{files, text};
use boss_client::{Client, Config, Credentials, Deadlines, Endpoint, Error, Source};
use boss_proto::{join_token, v1::JoinTokenContents};
use bossctl_bootstrap::{
    context,
    provision::{Joining, ca_bundle_pem},
};
use bossctl_runtime::{Failure, Global};

pub(super) const ACTION: &str = "cannot join";
/// The size limit of a token file: several times the size of the longest token.
const TOKEN_FILE_BYTES_MAX: usize = 128 << 10;

pub(super) fn read_token(path: &Path) -> Result<JoinTokenContents, Failure> {
    let failed =
        |error: io::Error| Failure::bad_input(ACTION, format!("{}: {error}", path.display()));
    let bytes = if path == Path::new("-") {
        let mut bytes = Vec::new();
        let limit = u64::try_from(TOKEN_FILE_BYTES_MAX).unwrap_or(u64::MAX);
        io::stdin().take(limit).read_to_end(&mut bytes).map_err(failed)?;
        bytes
    } else {
        let bytes = files::read_bounded(path, TOKEN_FILE_BYTES_MAX).map_err(failed)?;
        context::require_private(path).map_err(|error| {
            let hint = format!("chmod 600 {}", path.display());
            Failure::bad_input(ACTION, format!("the join token: {error}")).with_hint(hint)
        })?;
        bytes
    };
    // Invalid text cannot be a token. The bytes are not echoed in the error.
    let text = text::decode(bytes).unwrap_or_default();
    join_token::decode(&text).map_err(|error| {
        Failure::bad_input(ACTION, format!("{}: {error}", path.display()))
            .with_hint("bossctl token create --node --out FILE, or --control-plane, with the context of an administrator")
    })
}

/// Creates an anonymous client that trusts only servers of the token's cluster, under the token's
/// CA.
pub(super) fn client(token: &JoinTokenContents, global: &Global) -> Result<Client, Failure> {
    let invalid = |error: &Error| Failure::bad_input(ACTION, error);
    let servers = if global.server.is_empty() { &token.servers } else { &global.server };
    let servers =
        servers.iter().map(|server| server.parse::<Endpoint>()).collect::<Result<Vec<_>, _>>();
    let ca = Source::Inline(ca_bundle_pem(token));
    let mut config =
        Config::new(servers.map_err(|error| invalid(&error))?, ca, Credentials::Anonymous);
    config.cluster_id = Some(token.cluster_id.clone().into());
    config.deadlines = Deadlines { overall: global.timeout(), ..config.deadlines };
    Client::connect(config).map_err(|error| invalid(&error))
}

/// Converts a join error to a failure. If it is unknown whether the token was consumed, the private
/// key is kept, so that the same command can resume.
pub(super) fn join_failure(joining: Joining, error: &Error) -> Failure {
    let failure = Failure::from_client(ACTION, error);
    let hint = match error {
        Error::Timeout(_) | Error::Unavailable(_) | Error::Overloaded(_) => {
            "run the same command again once the servers are reachable; it resumes the join"
        }
        Error::Untrusted(_) => {
            "use the token with the servers of its own cluster; these belong to another cluster, or the connection is intercepted"
        }
        Error::Forbidden(_) => {
            "fix the cause of the rejection, then get a new token: bossctl token create, with the context of an administrator"
        }
        Error::Invalid { .. } => return discard_and_fail(joining, failure),
        // Keep the private key: the token may already have been consumed, for example if no server
        // holds the CA key.
        _ => return failure,
    };
    let failure = Failure { hint: Some(hint.to_owned()), ..failure };
    match error {
        Error::Untrusted(_) | Error::Forbidden(_) => discard_and_fail(joining, failure),
        _ => failure,
    }
}

fn discard_and_fail(joining: Joining, failure: Failure) -> Failure {
    joining.discard();
    failure
}
