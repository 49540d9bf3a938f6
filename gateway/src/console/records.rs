//! The console methods that read sandbox records.

use boss_client::Client;
use serde::Deserialize;
use serde_json::json;

use super::{calls::MethodResult, params::Params};

const RECORDS_MAX: usize = 200;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Selection {
    #[serde(default)]
    labels: String,
}

pub(super) async fn list(client: &Client, mut params: Params) -> MethodResult {
    let Selection { labels } = params.take_args()?;
    let mut records = client.history(&params.namespace, &labels, RECORDS_MAX + 1).await?;
    let has_more = records.len() > RECORDS_MAX;
    records.truncate(RECORDS_MAX);
    Ok(json!({ "records": records, "hasMore": has_more }))
}

pub(super) async fn get(client: &Client, params: Params) -> MethodResult {
    Ok(json!(client.sandbox_record(&params.namespace, &params.name).await?))
}
