//! `bossctl cluster check-hashes`: reports whether the servers have the same state.

use boss_proto::v1;
use bossctl_args::ReportFormat;
use bossctl_runtime::{Exit, Failure, Session, output, terminal};

pub(super) async fn run(format: ReportFormat, session: &Session) -> Result<Exit, Failure> {
    let check = terminal::with_spinner("comparing", session.client.check_hashes()).await;
    let check = check
        .map_err(|error| Failure::from_client("cannot compare the servers' states", &error))?;
    terminal::print(&match format {
        ReportFormat::Json => format!("{:#}\n", serde_json::json!(check)),
        ReportFormat::Table => format_check(&check),
    });
    Ok(exit_of(&check))
}

/// Returns success only if no server differs, so that scripts can rely on it.
fn exit_of(check: &v1::CheckHashesResponse) -> Exit {
    match check.verdict.as_str() {
        "agreed" => Exit::Ok,
        "unknown" => Exit::Unavailable,
        _ => Exit::Failed,
    }
}

fn format_check(check: &v1::CheckHashesResponse) -> String {
    let explanation = match check.verdict.as_str() {
        "agreed" => "every server that responded has the same state",
        "odd" => {
            "a server's state differs from the majority's; it will replace its state with theirs"
        }
        "no-majority" => "the states differ and none has a majority: see the operations guide",
        _ => "too few servers responded",
    };
    let header = format!(
        "Entry:     {}\nVerdict:   {} ({explanation})\n\n",
        check.index,
        output::clean(&check.verdict)
    );
    let row = |server: &v1::HashAnswer| {
        let is_diverged = !server.hash.is_empty()
            && !check.agreed_hash.is_empty()
            && server.hash != check.agreed_hash;
        let problem =
            if is_diverged { "differs from the majority's" } else { server.error.as_str() };
        let role = if server.voter { "voter" } else { "learner" };
        vec![server.id.to_string(), role.to_owned(), server.hash.clone(), output::clean(problem)]
    };
    header
        + &output::plain(
            &["ID", "ROLE", "HASH", "PROBLEM"],
            &check.servers.iter().map(row).collect::<Vec<_>>(),
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_diverged_server_is_named_and_fails_the_command() {
        let server = |id, hash: &str| v1::HashAnswer {
            id,
            voter: true,
            hash: hash.to_owned(),
            ..Default::default()
        };
        let check = v1::CheckHashesResponse {
            index: 7,
            verdict: "odd".to_owned(),
            agreed_hash: "aa".to_owned(),
            servers: vec![server(1, "aa"), server(2, "bb"), server(3, "aa")],
        };
        let text = format_check(&check);
        let diverged: Vec<_> =
            text.lines().filter(|line| line.ends_with("differs from the majority's")).collect();
        assert_eq!(diverged.len(), 1, "{text}");
        assert!(diverged[0].starts_with('2'), "{text}");
        assert_eq!(exit_of(&check), Exit::Failed);
        assert_eq!(
            exit_of(&v1::CheckHashesResponse { verdict: "agreed".to_owned(), ..check }),
            Exit::Ok
        );
    }
}
