//! `bossctl node join`: creates a node's directory on the machine that it will run on. The private
//! key is generated locally and never sent. Starts no process.

mod autoscale;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use boss_proto::{
    labels,
    v1::{JoinNodeRequest, JoinNodeResponse, JoinTokenContents},
};
use bossctl_args as args;
use bossctl_bootstrap::provision::Joining;
use bossctl_runtime::{Exit, Failure, Global, Session, output, terminal};

use crate::joining::{ACTION, client, join_failure, read_token};

pub(super) async fn run(args: args::Node, global: &Global) -> Result<Exit, Failure> {
    match args {
        args::Node::Join(args) => join(&args, global).await,
        args::Node::Autoscale(args) => autoscale::run(&args, &Session::open(global)?).await,
    }
}

async fn join(args: &args::JoinNode, global: &Global) -> Result<Exit, Failure> {
    let labels = read_labels(&args.label)?;
    let token = read_token(&args.token_file)?;
    if !token.for_nodes {
        let reason = "the token is for a server, not for a node";
        return Err(Failure::bad_input(ACTION, reason)
            .with_hint("run bossctl cluster join on the server's machine"));
    }
    let name = name(args, &token)?;
    let Enrolled { response, config, is_rejoin } =
        enroll(name, &token, &args.dir, &labels, global).await?;
    if is_rejoin {
        let name = output::clean(&response.name);
        terminal::print(&format!(
            "node {name} has a new certificate, and keeps its configuration and its pods\n\n\
             Restart its agent: systemctl restart boss-node\n"
        ));
    } else {
        terminal::print(&next_steps(&token, &response, &config));
    }
    Ok(Exit::Ok)
}

/// A node that has joined.
pub(super) struct Enrolled {
    response: JoinNodeResponse,
    config: PathBuf,
    /// Whether the node had joined before, and only received a new certificate.
    is_rejoin: bool,
}

/// Joins the cluster and writes the node's files.
pub(super) async fn enroll(
    name: String,
    token: &JoinTokenContents,
    directory: &Path,
    labels: &BTreeMap<String, String>,
    global: &Global,
) -> Result<Enrolled, Failure> {
    let client = client(token, global)?;
    let joining = Joining::begin_node(directory, &token.cluster_id, &name)?;
    let is_rejoin = joining.is_rejoin();
    if is_rejoin && !labels.is_empty() {
        let failure = Failure::bad_input(ACTION, "--label: an existing node.toml is not modified");
        joining.discard();
        return Err(failure.with_hint("omit --label, and set labels under [labels] in node.toml"));
    }
    let request = JoinNodeRequest {
        token_id: token.token_id.clone(),
        secret: token.secret.clone(),
        certificate_request: joining.certificate_request().to_vec().into(),
        name,
        cluster_id: token.cluster_id.clone(),
    };
    let response = match terminal::with_spinner("joining", client.join_node(request)).await {
        Ok(response) => response,
        Err(error) => return Err(join_failure(joining, &error)),
    };
    let config = joining.finish_node(&response, labels)?;
    Ok(Enrolled { response, config, is_rejoin })
}

/// Returns the name from the command line, or else the one in the token.
fn name(args: &args::JoinNode, token: &JoinTokenContents) -> Result<String, Failure> {
    let name = match (&args.name, &*token.node_name) {
        (Some(name), _) => name.clone(),
        (None, "") => {
            let reason = "the token is not bound to a name, so the node's name must be given";
            return Err(Failure::bad_input(ACTION, reason)
                .with_hint("bossctl node join NAME --token-file FILE --dir DIR"));
        }
        (None, name) => name.to_owned(),
    };
    match labels::check_name(&name) {
        Ok(()) => Ok(name),
        Err(problem) => Err(Failure::bad_input(ACTION, format!("the node's name {problem}"))),
    }
}

fn read_labels(texts: &[String]) -> Result<BTreeMap<String, String>, Failure> {
    let invalid = |text: &str, problem: String| {
        Failure::bad_input(ACTION, format!("the label {text:?}: {problem}"))
    };
    let mut parsed = BTreeMap::new();
    for text in texts {
        let (key, value) =
            text.split_once('=').ok_or_else(|| invalid(text, "expected KEY=VALUE".to_owned()))?;
        labels::check_key(key).map_err(|problem| invalid(text, problem.to_string()))?;
        labels::check_value(value).map_err(|problem| invalid(text, problem.to_string()))?;
        parsed.insert(key.to_owned(), value.to_owned());
    }
    Ok(parsed)
}

fn next_steps(token: &JoinTokenContents, response: &JoinNodeResponse, config: &Path) -> String {
    format!(
        "node {} joins cluster {}\n\n\
         Start it here:   boss-node --config {}\n\
         Its certificate is short-lived; the agent renews it automatically while it can reach the cluster.\n",
        output::clean(&response.name),
        output::clean(&token.cluster_id),
        config.display(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_keys_and_values() {
        let read = |text: &str| read_labels(&[text.to_owned()]);
        assert_eq!(read("zone=a").unwrap()["zone"], "a");
        assert_eq!(read("zone=").unwrap()["zone"], "");
        for bad in ["zone", "=a", "zone=a b"] {
            assert_eq!(read(bad).unwrap_err().exit, Exit::BadInput, "{bad}");
        }
    }

    #[test]
    fn the_name_comes_from_the_command_line_or_the_token() {
        let resolve_name = |name: Option<&str>, token: &str| {
            let args =
                args::JoinNode { name: name.map(str::to_owned), ..args::JoinNode::default() };
            let token =
                JoinTokenContents { node_name: token.to_owned(), ..JoinTokenContents::default() };
            super::name(&args, &token).ok()
        };
        assert_eq!(resolve_name(Some("n1"), "").as_deref(), Some("n1"));
        assert_eq!(resolve_name(None, "n2").as_deref(), Some("n2"));
        assert_eq!(resolve_name(None, ""), None);
        assert_eq!(resolve_name(Some("N 1"), ""), None);
    }
}
