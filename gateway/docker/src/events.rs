//! The `/events` route. Like dockerd, this process keeps the latest events in memory.

mod watch;

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use axum::{Router, extract::State, response::Response, routing::get};
use futures_util::{StreamExt, future::ready, stream};
use serde_json::{Value, json};
use tokio::sync::broadcast;

pub(crate) use self::watch::start;
use crate::{
    container::Container,
    containers,
    engine::Engine,
    error::Result,
    filters::{Filters, Labels},
    request::Params,
    response,
};

/// The number of events that are kept. A client that falls further behind is disconnected.
const HISTORY_MAX: usize = 1_024;
const FILTERS: [&str; 8] =
    ["container", "event", "image", "label", "network", "scope", "type", "volume"];

pub(crate) struct Shared {
    history: Mutex<VecDeque<Arc<Event>>>,
    live: broadcast::Sender<Arc<Event>>,
}

impl Default for Shared {
    fn default() -> Self {
        Self { history: Mutex::default(), live: broadcast::Sender::new(HISTORY_MAX) }
    }
}

struct Event {
    kind: &'static str,
    action: String,
    id: String,
    attributes: Labels,
    /// The time since the Unix epoch.
    time: Duration,
}

impl Event {
    fn attribute(&self, name: &str) -> &str {
        self.attributes.get(name).map_or("", String::as_str)
    }

    fn matches(&self, filters: &Filters) -> bool {
        let is_about = |kind: &str, name: &str| {
            self.kind == kind && (self.id.starts_with(name) || self.attribute("name") == name)
        };
        // Both `health_status: healthy` and `alpine:3` also match without their second part.
        let is_or_extends = |text: &str, wanted: &str| {
            text.strip_prefix(wanted).is_some_and(|rest| rest.is_empty() || rest.starts_with(':'))
        };
        let image = self.attribute(if self.kind == "image" { "name" } else { "image" });
        ["container", "network", "volume"]
            .into_iter()
            .all(|kind| filters.matches(kind, |name| is_about(kind, name)))
            && filters
                .matches("image", |name| is_about("image", name) || is_or_extends(image, name))
            && filters.matches("event", |action| is_or_extends(&self.action, action))
            && filters.matches("type", |kind| kind == self.kind)
            && filters.matches("scope", |scope| scope == "local")
            && filters.matches_labels(&self.attributes)
    }

    fn describe(&self) -> Value {
        let nanos = u64::try_from(self.time.as_nanos()).unwrap_or(u64::MAX);
        let mut description = json!({
            "Type": self.kind, "Action": self.action, "scope": "local",
            "Actor": {"ID": self.id, "Attributes": self.attributes},
            "time": self.time.as_secs(), "timeNano": nanos,
        });
        if matches!(self.kind, "container" | "image") {
            description["status"] = json!(self.action);
            description["id"] = json!(self.id);
            description["from"] = json!(self.attribute("image"));
        }
        description
    }
}

pub(crate) fn routes() -> Router<Engine> {
    Router::new().route("/events", get(follow))
}

pub(crate) fn attributes(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

pub(crate) fn emit(
    engine: &Engine,
    kind: &'static str,
    action: &str,
    id: &str,
    attributes: Labels,
) {
    let mut history = engine.events.history.lock().unwrap_or_else(PoisonError::into_inner);
    let time = Duration::from_millis(engine.clock.unix_millis());
    let event =
        Arc::new(Event { kind, action: action.to_owned(), id: id.to_owned(), attributes, time });
    if history.len() == HISTORY_MAX {
        history.pop_front();
    }
    history.push_back(Arc::clone(&event));
    // This fails if no client is listening.
    let _ = engine.events.live.send(event);
}

/// Emits an event about a container, with its labels and these further attributes.
pub(crate) fn container(
    engine: &Engine,
    container: &Container,
    action: &str,
    extra: &[(&str, &str)],
) {
    let mut all = container.labels();
    all.extend(attributes(&[("image", container.image()), ("name", &container.name)]));
    all.extend(attributes(extra));
    emit(engine, "container", action, &container.id, all);
}

async fn follow(State(engine): State<Engine>, params: Params) -> Result<Response> {
    let filters = Filters::parse(&params, &FILTERS)?;
    let (since, until) = (params.time("since")?, params.time("until")?);
    let history = engine.events.history.lock().unwrap_or_else(PoisonError::into_inner);
    let past = if params.get("since").is_some() || until.is_some() {
        history.clone()
    } else {
        VecDeque::new()
    };
    let live = stream::unfold(engine.events.live.subscribe(), |mut events| async move {
        Some((events.recv().await.ok()?, events))
    });
    drop(history);
    let period = since.unwrap_or_default()..=until.unwrap_or(Duration::MAX);
    let remaining = period.end().saturating_sub(Duration::from_millis(engine.clock.unix_millis()));
    let end = engine.tasks.token().run_until_cancelled_owned(tokio::time::sleep(remaining));
    let is_wanted =
        move |event: &Arc<Event>| period.contains(&event.time) && event.matches(&filters);
    let past: Vec<_> = past.into_iter().filter(&is_wanted).collect();
    let live = live.take_until(end).filter(move |event| ready(is_wanted(event)));
    let live = live.then(move |event| after_output(Arc::clone(&engine), event));
    Ok(response::json_lines(stream::iter(past).chain(live).map(|event| event.describe())))
}

/// Delays the event `die`, at which Compose exits without reading the rest of the output.
async fn after_output(engine: Engine, event: Arc<Event>) -> Arc<Event> {
    if event.action == "die" {
        containers::wait_for_output(&engine, &event.id).await;
    }
    event
}
