//! `bossctl txn`: evaluates comparisons, then atomically runs one of two lists of operations.

mod file;

use boss_proto::v1::{self, txn_result::Result as OperationResult};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, chain, manifests, terminal};

pub(super) async fn run(args: &args::Txn, session: &Session) -> Result<Exit, Failure> {
    let action = || format!("cannot use {}", args.file.display());
    let text = manifests::read_text(&args.file)
        .map_err(|error| Failure::new(Exit::BadInput, action(), chain(&error)))?;
    let txn = file::parse(&text, &session.namespace)
        .map_err(|problem| Failure::bad_input(action(), problem))?;
    let txn = v1::TxnRequest { dry_run: args.dry_run.is_enabled(), ..txn };
    let response =
        terminal::with_spinner("writing", Box::pin(session.client.txn(txn.clone()))).await;
    let response =
        response.map_err(|error| Failure::from_client("cannot run the transaction", &error))?;
    terminal::print(&format_result(&txn, &response, args.dry_run.suffix()));
    Ok(Exit::Ok)
}

/// Formats which branch ran and the result of each of its operations.
fn format_result(txn: &v1::TxnRequest, response: &v1::TxnResponse, suffix: &str) -> String {
    let (branch, operations) =
        if response.succeeded { ("then", &txn.success) } else { ("else", &txn.failure) };
    let mut text = format!("{branch} done at revision {}{suffix}\n", response.revision);
    for (operation, result) in operations.iter().zip(&response.results) {
        let outcome = match &result.result {
            Some(OperationResult::Written(_)) => "written",
            Some(OperationResult::Deleted(deleted)) if deleted.gone => "deleted",
            Some(OperationResult::Deleted(_)) => "deletion asked for",
            Some(OperationResult::Got(got)) if got.object.is_some() => "is there",
            Some(OperationResult::Got(_)) => "is not there",
            None => "unknown",
        };
        text.push_str(&format!("{} {outcome}{suffix}\n", file::name(operation)));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_of_each_operation_of_the_branch_is_printed() {
        let text =
            "then: [{delete: {kind: Pod, name: web}}]\nelse: [{get: {kind: Pod, name: web}}]\n";
        let txn = file::parse(text, "default").unwrap();
        let printed = |succeeded, result| {
            let results = vec![v1::TxnResult { result: Some(result) }];
            format_result(&txn, &v1::TxnResponse { succeeded, revision: 7, results }, " (dry run)")
        };
        let deleted =
            OperationResult::Deleted(v1::DeleteResponse { gone: true, ..Default::default() });
        assert_eq!(
            printed(true, deleted),
            "then done at revision 7 (dry run)\npods/web deleted (dry run)\n"
        );
        let absent = OperationResult::Got(v1::GetResponse::default());
        assert_eq!(
            printed(false, absent),
            "else done at revision 7 (dry run)\npods/web is not there (dry run)\n"
        );
    }
}
