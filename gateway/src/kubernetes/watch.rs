//! Watches, with one JSON event per line. The client resumes them, and the gateway buffers nothing.

use std::{convert::Infallible, pin::Pin, sync::Arc, time::Duration};

use axum::body::Body;
use boss_client::{
    Error,
    watch::{Event, EventKind, Events, Start},
};
use boss_proto::{ids::Revision, key::Key, v1::Object};
use futures_util::stream;
use http::{Response, StatusCode};
use serde_json::{Value, json};
use tokio::time::Sleep;

use super::{
    ApiState, custom,
    list::collection_error,
    representation::Representation,
    request::{ApiRequest, Params},
    response,
    route::Target,
    selectors,
    status::Status,
};

/// A watch without `timeoutSeconds` lasts between this and twice this, as in Kubernetes. The
/// timeout frees the resources of dead clients.
const TIMEOUT_SECONDS_MIN: u64 = 30 * 60;

/// The treatment of the objects that exist when the watch starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InitialEvents {
    /// Send an ADDED event for each.
    Send,
    /// Send them, followed by a bookmark that marks their end.
    SendAndMark,
    Skip,
}

pub(super) async fn watch(call: &ApiRequest, target: &Target) -> Result<Response<Body>, Status> {
    let representation = Representation::negotiate(call, target.form)?;
    let (start, initial) = start(&call.params)?;
    let clock = &call.api.config.clock;
    let seconds = call.params.number::<u32>("timeoutSeconds")?.filter(|seconds| *seconds > 0);
    let seconds = seconds
        .map_or_else(|| TIMEOUT_SECONDS_MIN + clock.random_u64() % TIMEOUT_SECONDS_MIN, u64::from);
    let events = match call
        .client
        .watch_stream(&selectors::read_query(&target.key, &call.params), start)
        .await
    {
        Ok(events) => events,
        // Clients expect this particular error as an event.
        Err(error @ Error::Expired { .. }) => {
            return Ok(response::encoded(
                StatusCode::OK,
                line("ERROR", &Status::from_error(&error).to_json()),
            ));
        }
        Err(error) => return Err(collection_error(&error, &target.key)),
    };
    let watch = Watch {
        events,
        collection: target.key.clone(),
        representation,
        initial: (start == Start::InitialEvents).then_some(initial),
        wants_bookmarks: call.params.flag("allowWatchBookmarks"),
        is_first: true,
        has_failed: false,
        timeout: Box::pin(tokio::time::sleep(Duration::from_secs(seconds))),
        api: call.api.clone(),
    };
    let lines = stream::unfold(watch, |mut watch| async move {
        Some((Ok::<_, Infallible>(watch.next().await?), watch))
    });
    Ok(response::encoded(StatusCode::OK, Body::from_stream(lines)))
}

fn start(params: &Params) -> Result<(Start, InitialEvents), Status> {
    let invalid = |problem| Status::invalid_option("ListOptions", "resourceVersionMatch", problem);
    let version = params.number("resourceVersion")?.filter(|version| *version > 0);
    let start = version.map_or(Start::InitialEvents, |version| Start::After(Revision(version)));
    let send = params.get("sendInitialEvents").map(|_| params.flag("sendInitialEvents"));
    match (send, params.get("resourceVersionMatch").unwrap_or_default()) {
        (None, "") => Ok((start, InitialEvents::Send)),
        (Some(true), "NotOlderThan") => Ok((Start::InitialEvents, InitialEvents::SendAndMark)),
        (Some(false), "NotOlderThan") => Ok((start, InitialEvents::Skip)),
        (None, _) => Err(invalid("Forbidden: requires sendInitialEvents in a watch")),
        (Some(_), _) => Err(invalid("Forbidden: sendInitialEvents requires NotOlderThan")),
    }
}

struct Watch {
    events: Events,
    collection: Key,
    representation: Representation,
    /// The treatment of initial events. `None` once they are over.
    initial: Option<InitialEvents>,
    wants_bookmarks: bool,
    is_first: bool,
    has_failed: bool,
    timeout: Pin<Box<Sleep>>,
    api: Arc<ApiState>,
}

impl Watch {
    /// Returns the next line, or `None` at the end.
    async fn next(&mut self) -> Option<Vec<u8>> {
        while !self.has_failed {
            let event = tokio::select! {
                // Prefer events to the timeout: a client cannot resume between two events of the
                // same revision.
                biased;
                event = self.events.next() => event,
                () = &mut self.timeout, if self.initial.is_none() => return None,
            };
            match event {
                Ok(event) => {
                    let mut event = event?;
                    if let Some(form) = &self.representation.custom {
                        match &mut event {
                            Event::Changed { object, .. } => {
                                let objects = std::slice::from_mut::<Object>(object);
                                if let Err(status) =
                                    custom::convert(&self.api, Some(form), objects).await
                                {
                                    self.has_failed = true;
                                    return Some(line("ERROR", &status.to_json()));
                                }
                            }
                            // The watch ends once its version is no longer served.
                            Event::Bookmark { .. } => {
                                custom::current_form(&self.api, form)?;
                            }
                        }
                    }
                    if let Some(line) = self.encode(event) {
                        return Some(line);
                    }
                }
                // The client resumes a watch that simply ends, but relists after an error.
                Err(Error::Unavailable(_)) if self.initial.is_none() => return None,
                Err(error) => {
                    self.has_failed = true;
                    return Some(line(
                        "ERROR",
                        &collection_error(&error, &self.collection).to_json(),
                    ));
                }
            }
        }
        None
    }

    /// Encodes an event. Returns `None` for one that the client has not requested.
    fn encode(&mut self, event: Event) -> Option<Vec<u8>> {
        match event {
            Event::Changed { .. } if self.initial == Some(InitialEvents::Skip) => None,
            Event::Changed { kind, mut object, revision } => {
                // Clients resume from the object's resource version, so set it to the event's
                // revision, even if the object no longer matches the selector.
                if let Some(metadata) = object.metadata_mut().filter(|_| self.initial.is_none()) {
                    metadata.resource_version = revision.0;
                }
                let event_type = match kind {
                    EventKind::Added => "ADDED",
                    EventKind::Modified => "MODIFIED",
                    EventKind::Deleted => "DELETED",
                };
                // Bypass the cache for a deleted object, which was never stored at this version.
                if let Some(form) =
                    self.representation.full_object_form().filter(|_| kind != EventKind::Deleted)
                {
                    return Some(line_with(event_type, |line| {
                        self.api.exports.write(line, &object, form)
                    }));
                }
                let is_first = std::mem::take(&mut self.is_first);
                let now_ms = self.api.config.clock.unix_millis();
                Some(line(event_type, &self.representation.single(&object, now_ms, is_first)))
            }
            Event::Bookmark { revision, initial_events_end } => {
                let mut metadata = json!({ "resourceVersion": revision.0.to_string() });
                let is_end_marker = self.initial.take_if(|_| initial_events_end)
                    == Some(InitialEvents::SendAndMark);
                if is_end_marker {
                    metadata["annotations"] = json!({ "k8s.io/initial-events-end": "true" });
                }
                self.wants_bookmarks.then(|| line("BOOKMARK", &self.representation.empty(metadata)))
            }
        }
    }
}

fn line(event_type: &str, object: &Value) -> Vec<u8> {
    line_with(event_type, |line| response::write(line, object))
}

fn line_with(event_type: &str, write_object: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut line = format!(r#"{{"type":"{event_type}","object":"#).into_bytes();
    write_object(&mut line);
    line.extend_from_slice(b"}\n");
    line
}
