//! Describes tokens and checks their IDs, for both `bossctl token` and the console. Pure.

use boss_kubernetes::columns::{clean, rfc3339};
use boss_proto::v1;

/// The column headers of a table of join tokens.
pub const JOIN_TOKEN_HEADERS: [&str; 6] = ["ID", "FOR", "STATE", "USED-BY", "UNTIL", "BY"];

/// Whether `id` is a complete bearer token jti: a UUID, or `login-` and a digest.
#[must_use]
pub fn is_complete_jti(id: &str) -> bool {
    let parts: Vec<&str> = id.split('-').collect();
    let has_digits = |part: &&str| part.bytes().all(|digit| digit.is_ascii_hexdigit());
    match &parts[..] {
        ["login", digest] => digest.len() == 32 && has_digits(digest),
        parts => {
            parts.iter().map(|part| part.len()).eq([8, 4, 4, 4, 12]) && parts.iter().all(has_digits)
        }
    }
}

/// Returns one cell for each of [`JOIN_TOKEN_HEADERS`].
#[must_use]
pub fn join_token_cells(token: &v1::JoinToken) -> Vec<String> {
    let expiry = token.expires_at.as_ref().map(|time| rfc3339(time.seconds)).unwrap_or_default();
    vec![
        token.id.clone(),
        clean(&purpose(token)),
        state(token),
        clean(&used_by(token)),
        expiry,
        clean(&token.created_by),
    ]
}

/// Describes the server or nodes that the token admits.
fn purpose(token: &v1::JoinToken) -> String {
    match &token.node {
        None if token.replaces_server_id != 0 => {
            format!("a server that replaces {}", token.replaces_server_id)
        }
        None => "a server".to_owned(),
        Some(scope) if !scope.name.is_empty() => format!("node {}", scope.name),
        Some(scope) if !scope.name_prefix.is_empty() => format!("nodes {}*", scope.name_prefix),
        Some(_) => "nodes".to_owned(),
    }
}

fn used_by(token: &v1::JoinToken) -> String {
    match &token.node {
        Some(scope) if scope.uses > 0 => format!("node {}", scope.last_node),
        None if token.server_id != 0 => format!("server {}", token.server_id),
        _ => String::new(),
    }
}

/// Returns the token's state. Expiry is not shown: only the leader decides that, by registry time.
fn state(token: &v1::JoinToken) -> String {
    match &token.node {
        _ if token.revoked => "revoked".to_owned(),
        Some(scope) => format!("used {}/{}", scope.uses, scope.uses_max),
        None if token.server_id != 0 => "used".to_owned(),
        None => "unused".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_used_token_names_its_server() {
        let token = v1::JoinToken {
            id: "t1".into(),
            server_id: 4,
            created_by: "admin".into(),
            ..Default::default()
        };
        assert_eq!(join_token_cells(&token), ["t1", "a server", "used", "server 4", "", "admin"]);
        assert_eq!(state(&v1::JoinToken { revoked: true, ..Default::default() }), "revoked");
        assert_eq!(state(&v1::JoinToken::default()), "unused");
    }

    #[test]
    fn a_node_token_shows_its_scope_and_use_count() {
        let scope = v1::NodeScope {
            name_prefix: "ci-".into(),
            uses_max: 5,
            uses: 2,
            last_node: "ci-2".into(),
            ..Default::default()
        };
        let token = v1::JoinToken { id: "t1".into(), node: Some(scope), ..Default::default() };
        assert_eq!(join_token_cells(&token)[..4], ["t1", "nodes ci-*", "used 2/5", "node ci-2"]);
    }

    #[test]
    fn only_a_complete_id_is_a_bearer_token_id() {
        let digest = "0123456789abcdef0123456789abcdef";
        assert!(is_complete_jti(&boss_proto::ids::Uid::random().to_string()));
        assert!(is_complete_jti(&format!("login-{digest}")));
        for part in ["", "0b0b7d8e", "0b0b7d8e-aaaa-4aaa-8aaa-00000000000", "login-0123", digest] {
            assert!(!is_complete_jti(part), "{part}");
        }
    }
}
