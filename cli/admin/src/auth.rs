//! `bossctl whoami` and `bossctl auth`: queries about identity and permissions.

use boss_proto::{kind::Kind, v1};
use bossctl_args::{self as args, ReportFormat};
use bossctl_runtime::{Exit, Failure, Global, Session, output, terminal};

pub(super) async fn whoami(args: &args::Whoami, session: &Session) -> Result<Exit, Failure> {
    let response = terminal::with_spinner("querying", session.client.who_am_i()).await;
    let identity =
        response.map_err(|error| Failure::from_client("cannot get your identity", &error))?;
    terminal::print(&match args.output {
        ReportFormat::Json => format!("{:#}\n", serde_json::json!(identity)),
        ReportFormat::Table => {
            let expires = i64::try_from(identity.expires_at)
                .ok()
                .filter(|seconds| *seconds != 0)
                .map_or("never".to_owned(), output::rfc3339);
            let rows = [
                ("User", identity.username.clone()),
                ("UID", identity.uid.clone()),
                ("Groups", identity.groups.join(", ")),
                ("Logged in with", identity.method.clone()),
                ("Until", expires),
            ];
            rows.iter()
                .map(|(label, text)| format!("{label:16}{}\n", output::clean(text)))
                .collect()
        }
    });
    Ok(Exit::Ok)
}

pub(super) async fn run(args: args::Auth, global: &Global) -> Result<Exit, Failure> {
    match args {
        // `fetch-keys` opens no session, because it runs on server machines, which have no bossctl
        // context.
        args::Auth::FetchKeys(args) => super::login::fetch_keys(&args).await,
        args => run_with_session(args, &Session::open(global)?).await,
    }
}

async fn run_with_session(args: args::Auth, session: &Session) -> Result<Exit, Failure> {
    match args {
        args::Auth::FetchKeys(args) => super::login::fetch_keys(&args).await,
        args::Auth::CanI { all_namespaces, list: true, .. } => {
            list(&namespace(session, all_namespaces), session).await
        }
        args::Auth::CanI { verb, resource, name, all_namespaces, list: false } => {
            let namespace = namespace(session, all_namespaces);
            let request = access_request(
                verb.unwrap_or_default(),
                &resource.unwrap_or_default(),
                name,
                namespace,
            );
            can_i(request, session).await
        }
        args::Auth::RevokeSubject(args) => super::token::revoke_subject(&args, session).await,
        args::Auth::Explain { verb, resource, name, all_namespaces, user, group } => {
            let request = access_request(verb, &resource, name, namespace(session, all_namespaces));
            let user = user.unwrap_or_default();
            explain(v1::ExplainRequest { question: Some(request), user, groups: group }, session)
                .await
        }
    }
}

fn namespace(session: &Session, all_namespaces: bool) -> String {
    if all_namespaces { String::new() } else { session.namespace.clone() }
}

/// The known subresources. Anything else after `KIND/` is an object's name.
const SUBRESOURCES: &[&str] = &[
    "attach",
    "binding",
    "claim",
    "ephemeralcontainers",
    "eviction",
    "exec",
    "finalizers",
    "images",
    "log",
    "resize",
    "scale",
    "status",
    "token",
    "*",
];

fn access_request(
    verb: String,
    resource: &str,
    name: Option<String>,
    namespace: String,
) -> v1::CanIRequest {
    let (resource, embedded_name) = match resource.split_once('/') {
        Some((kind, rest)) if !SUBRESOURCES.contains(&rest) => (kind, Some(rest.to_owned())),
        _ => (resource, None),
    };
    let name = name.or(embedded_name).unwrap_or_default();
    v1::CanIRequest { verb, resource: plural(resource), namespace, name }
}

async fn can_i(request: v1::CanIRequest, session: &Session) -> Result<Exit, Failure> {
    let response = terminal::with_spinner("querying", session.client.can_i(request)).await;
    let response =
        response.map_err(|error| Failure::from_client("cannot check your permission", &error))?;
    terminal::print(&format_decision(response.allowed, &response.reason));
    Ok(exit_for(response.allowed))
}

async fn list(namespace: &str, session: &Session) -> Result<Exit, Failure> {
    let response = terminal::with_spinner("querying", session.client.list_rights(namespace)).await;
    let response =
        response.map_err(|error| Failure::from_client("cannot list your permissions", &error))?;
    terminal::print(&output::permissions(&response.grants));
    note_truncation(response.truncated);
    Ok(Exit::Ok)
}

async fn explain(request: v1::ExplainRequest, session: &Session) -> Result<Exit, Failure> {
    let response = terminal::with_spinner("querying", session.client.explain(request)).await;
    let response =
        response.map_err(|error| Failure::from_client("cannot explain the decision", &error))?;
    terminal::print(&format_decision(response.allowed, &response.reason));
    if !response.grants.is_empty() {
        terminal::print(&format!("\n{}", output::permissions(&response.grants)));
    }
    if !response.roles.is_empty() {
        terminal::print("\nA binding to one of these roles would allow it:\n");
        terminal::print(
            &response
                .roles
                .iter()
                .map(|role| format!("  {}\n", output::role(role)))
                .collect::<String>(),
        );
    }
    note_truncation(response.truncated);
    Ok(exit_for(response.allowed))
}

fn format_decision(allowed: bool, reason: &str) -> String {
    let decision = if allowed { "yes" } else { "no" };
    let reason =
        if reason.is_empty() { String::new() } else { format!(": {}", output::clean(reason)) };
    format!("{decision}{reason}\n")
}

fn exit_for(allowed: bool) -> Exit {
    if allowed { Exit::Ok } else { Exit::Failed }
}

fn note_truncation(truncated: bool) {
    if truncated {
        terminal::note("the list is too long for one response and was truncated");
    }
}

/// Normalizes a resource, so that `pod/log` becomes `pods/log`. An unknown kind stays unchanged.
fn plural(resource: &str) -> String {
    let (kind, rest) = resource.split_once('/').map_or((resource, ""), |(kind, rest)| (kind, rest));
    let kind = match Kind::from_user(kind) {
        Some(kind) => kind.plural(),
        None => kind,
    };
    if rest.is_empty() { kind.to_owned() } else { format!("{kind}/{rest}") }
}

#[cfg(test)]
mod tests {
    use super::{access_request, plural};

    #[test]
    fn an_object_can_be_given_as_kind_slash_name() {
        for (resource, name, expected) in [
            ("configmaps/conf", None, ("configmaps", "conf")),
            ("cm", Some("conf"), ("configmaps", "conf")),
            ("pods/log", Some("web"), ("pods/log", "web")),
            ("pods/log", None, ("pods/log", "")),
            ("pods/eviction", None, ("pods/eviction", "")),
            ("deploy/scale", None, ("deployments/scale", "")),
        ] {
            let request =
                access_request("get".into(), resource, name.map(str::to_owned), "default".into());
            assert_eq!((&*request.resource, &*request.name), expected, "{resource}");
        }
    }

    #[test]
    fn resources_are_normalized_to_their_plural() {
        for (text, expected) in
            [("pod", "pods"), ("po/log", "pods/log"), ("*", "*"), ("things", "things")]
        {
            assert_eq!(plural(text), expected);
        }
    }
}
