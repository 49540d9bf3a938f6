//! The `audit` method: the latest audit records about one object. Records of writes are available
//! on every server; other requests are recorded only by the server that handled them.

use std::collections::VecDeque;

use boss_client::{Client, Error};
use boss_proto::{
    audit::{is_refused, operations, text},
    v1::{AuditFilter, ReadAuditRequest},
};
use serde_json::{Value, json};

use super::{calls::MethodResult, params::Params};

const RECORDS_MAX: usize = 200;

pub(super) async fn records(client: &Client, params: Params) -> MethodResult {
    let key = params.key()?;
    // Records of commands and file operations name the object as `pods/web in namespace default`;
    // records of writes use `pods/default/web`.
    let mut records = records_about(client, key.to_string()).await?;
    if !key.namespace.is_empty() {
        let path = format!("{}/{}/{}", key.kind.plural(), key.namespace, key.name);
        records.extend(records_about(client, path).await?);
    }
    records.sort_by_key(|record| record["time"].as_u64());
    let latest = records.split_off(records.len().saturating_sub(RECORDS_MAX));
    Ok(json!({ "records": latest }))
}

async fn records_about(client: &Client, object: String) -> Result<Vec<Value>, Error> {
    let filter = Some(AuditFilter { object: object.clone(), ..AuditFilter::default() });
    let mut responses =
        client.read_audit(ReadAuditRequest { filter, ..Default::default() }).await?;
    let mut records = VecDeque::new();
    while let Some(response) =
        responses.message().await.map_err(|status| Error::from_status(&status))?
    {
        for line in &response.lines {
            let record: Value = serde_json::from_str(line).unwrap_or_default();
            if !is_routine(&record) && is_about(&record, &object) {
                records.push_back(record);
            }
            if records.len() > RECORDS_MAX {
                records.pop_front();
            }
        }
    }
    Ok(records.into())
}

/// Status updates and the keystrokes of a terminal would crowd out everything else.
fn is_routine(record: &Value) -> bool {
    let is_input = text(record, "method") == "/boss.v1.Commands/Control"
        && text(record, "object").ends_with(" bytes");
    (is_input || text(record, "verb") == "update status") && !is_refused(record)
}

/// Whether the record is about exactly this object. The server's filter also matches longer names,
/// and paths in other pods that contain this name.
fn is_about(record: &Value, object: &str) -> bool {
    let refers_to_object = |entry: &Value| {
        let subject = text(entry, "object");
        let token_subject =
            subject.strip_prefix("token ").and_then(|token| token.split_once(" for "));
        let rest = token_subject.map_or(subject, |(_, subject)| subject).strip_prefix(object);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    };
    refers_to_object(record) || operations(record).iter().any(refers_to_object)
}
