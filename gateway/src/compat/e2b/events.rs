//! E2B's sandbox events: their form in webhooks, and the endpoints that list them.

use boss_compat::{
    e2b_events::{TYPES, payload, sources, type_of},
    pods::API_LABEL,
};
use boss_proto::{
    lifecycle::EventType,
    v1::{LifecycleEvent, ListLifecycleEventsRequest},
};
use http::StatusCode;
use serde_json::Value;

use super::{API, Problem, Reply, RestRequest, number, query};
use crate::compat::body;

const LIMIT_DEFAULT: usize = 10;
const LIMIT_MAX: usize = 100;
/// Every skipped event must be read.
const OFFSET_MAX: usize = 100_000;
const PAGE_EVENTS_MAX: u32 = 1_000;

/// Returns an event as the REST API shows it: the fields of a webhook's body, in camel case.
fn listed(event: &LifecycleEvent) -> Value {
    let camel_case = |name: &str| {
        let mut words = name.split('_');
        let first = words.next().unwrap_or_default().to_owned();
        words.fold(first, |name, word| name + &word[..1].to_ascii_uppercase() + &word[1..])
    };
    let payload = payload(event);
    let fields = payload.as_object().into_iter().flatten();
    Value::Object(fields.map(|(name, value)| (camel_case(name), value.clone())).collect())
}

/// Lists the events of one sandbox, or of all if `id` is empty.
pub(super) async fn list(call: &RestRequest, id: &str) -> Reply {
    let query = query(&call.parts);
    let mut offset = number(&query, "offset")?.unwrap_or(0);
    let limit = number(&query, "limit")?.unwrap_or(LIMIT_DEFAULT);
    if !(1..=LIMIT_MAX).contains(&limit) {
        return Err(Problem::invalid(format!("limit: must be between 1 and {LIMIT_MAX}")));
    }
    if offset > OFFSET_MAX {
        return Err(Problem::invalid(format!("offset: must be at most {OFFSET_MAX}")));
    }
    let is_ascending: bool = query
        .get("orderAsc")
        .map_or(Ok(false), |text| text.to_ascii_lowercase().parse())
        .map_err(|_| Problem::invalid("orderAsc: must be true or false"))?;
    let types: Vec<&str> =
        query.get("types").map_or(TYPES.to_vec(), |list| list.split(',').collect());
    check_types("types", &types)?;
    let mut request = ListLifecycleEventsRequest {
        namespace: call.caller.namespace.clone(),
        sandbox: id.to_owned(),
        label_selector: format!("{API_LABEL}={API}"),
        newest_first: !is_ascending,
        limit: PAGE_EVENTS_MAX,
        ..Default::default()
    };
    if id.is_empty() {
        request.types =
            types.iter().flat_map(|name| sources(name)).map(EventType::to_string).collect();
    }
    let mut found = Vec::new();
    let mut exists = id.is_empty();
    loop {
        let page = call.caller.client.lifecycle_events(request.clone()).await?;
        exists |= !page.events.is_empty();
        let mut events = page.events;
        events.retain(|event| type_of(event).is_some_and(|name| types.contains(&name)));
        found.extend(events.iter().skip(offset).take(limit - found.len()).map(listed));
        offset = offset.saturating_sub(events.len());
        request.from_revision = page.next_revision;
        if found.len() == limit || page.next_revision == 0 {
            break;
        }
    }
    if !exists {
        super::sandboxes::find(call, id).await?;
    }
    Ok(body::reply(StatusCode::OK, &found))
}

pub(super) fn check_types(field: &str, types: &[impl AsRef<str>]) -> Result<(), Problem> {
    if !types.is_empty() && types.iter().all(|name| TYPES.contains(&name.as_ref())) {
        return Ok(());
    }
    Err(Problem::invalid(format!("{field}: must be one or more of {}", TYPES.join(", "))))
}
