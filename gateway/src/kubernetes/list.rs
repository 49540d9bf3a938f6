//! GET of objects and of lists. A list is sent page by page, so its memory does not grow with its length.

use std::sync::Arc;

use axum::body::Body;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use boss_base::{
    shares::{Limits, Share},
    tasks::OnExit,
};
use boss_client::{Client, Error, Page, PageOptions, Query, Read};
use boss_proto::{
    ids::Revision,
    key::Key,
    limits::{
        LIST_PAGE_DEFAULT, MESSAGE_BYTES_MAX, UNREAD_BYTES_MAX, UNREAD_BYTES_PER_SUBJECT_MAX,
    },
};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{Response, StatusCode};
use serde_json::json;
use tokio::sync::oneshot;

use super::{
    ApiState, custom,
    representation::Representation,
    request::{ApiRequest, Params},
    response,
    route::Target,
    selectors,
    status::Status,
    write,
};

/// The memory limits for encoded pages that clients have not read yet.
pub(super) const LIMITS: Limits = Limits {
    per_subject: UNREAD_BYTES_PER_SUBJECT_MAX,
    total: UNREAD_BYTES_MAX,
    guaranteed: MESSAGE_BYTES_MAX,
};

/// Pages of one list that are encoded at the same time.
const PAGES_AHEAD: usize = 3;
/// Longer pages are encoded off the runtime's threads, which also serve heartbeats.
const INLINE_OBJECTS_MAX: usize = 32;

pub(super) async fn get(call: &ApiRequest, target: &Target) -> Result<Response<Body>, Status> {
    let representation = Representation::negotiate(call, target.form)?;
    let subresource = target.subresource.map_or("", |subresource| subresource.as_str());
    let object = call.client.get_subresource(&target.key, subresource).await;
    let mut object = object.map_err(|error| Status::for_object(&error, &target.key))?;
    custom::convert_response(call, target, &mut object).await?;
    Ok(response::json(StatusCode::OK, &write::response_body(call, target, representation, &object)))
}

pub(super) async fn list(call: &ApiRequest, target: &Target) -> Result<Response<Body>, Status> {
    let encoder = Encoder {
        api: call.api.clone(),
        caller: call.caller.clone(),
        representation: Representation::negotiate(call, target.form)?,
    };
    let (mut pages, at_least) = Pages::new(call, &target.key)?;
    let first = pages.fetch().await?;
    if first.page.revision < at_least {
        return Err(resource_version_too_large());
    }
    if first.is_last {
        return Ok(response::encoded(StatusCode::OK, encoder.encode(first).await?));
    }
    let rest = stream::try_unfold(Some(pages), |pages| async move {
        let Some(mut pages) = pages else { return Ok::<_, Status>(None) };
        let part = pages.fetch().await?;
        let pages = (!part.is_last).then_some(pages);
        Ok(Some((part, pages)))
    });
    let parts = stream::iter([Ok(first)]).chain(rest);
    let mut chunks =
        parts.map_ok(move |part| encoder.clone().encode(part)).try_buffered(PAGES_AHEAD).boxed();
    // Until the first chunk, an error is returned as a Status. Later it aborts the response, so
    // that no client mistakes a partial list for the whole.
    let head = chunks.try_next().await?;
    let chunks =
        stream::iter(head.map(Ok)).chain(chunks).map_err(|status| status.to_json().to_string());
    Ok(response::encoded(StatusCode::OK, Body::from_stream(chunks)))
}

/// Converts the error of a collection request, in which an invalid field is a parameter rather than
/// an object.
pub(super) fn collection_error(error: &Error, collection: &Key) -> Status {
    match error {
        Error::Invalid { field, .. } if field == "atRevision" => resource_version_too_large(),
        Error::Invalid { .. } => Status::from_error(error),
        _ => Status::for_object(error, collection),
    }
}

fn resource_version_too_large() -> Status {
    let message = "Too large resource version";
    Status::new(StatusCode::GATEWAY_TIMEOUT, "Timeout", format!("Timeout: {message}"))
        .with_cause("ResourceVersionTooLarge", message, "")
        .with_retry_after()
}

/// Fetches the server's pages that make up one response.
struct Pages {
    client: Client,
    collection: Key,
    query: Query,
    options: PageOptions,
    /// The number of objects that the client's limit still allows.
    limit_remaining: Option<usize>,
    fetched: Option<usize>,
}

/// One page, and its position in the response.
struct Part {
    page: Page,
    /// The number of objects before it. `None` in the first part.
    preceding: Option<usize>,
    is_last: bool,
}

impl Pages {
    /// Parses the list options. Also returns the revision that the list must have reached.
    fn new(call: &ApiRequest, collection: &Key) -> Result<(Self, Revision), Status> {
        let params = &call.params;
        let limit_remaining = params
            .number::<i64>("limit")?
            .and_then(|limit| usize::try_from(limit).ok())
            .filter(|limit| *limit > 0);
        let token = URL_SAFE_NO_PAD.decode(params.get("continue").unwrap_or_default());
        let token = token
            .map_err(|error| Status::bad_request(format!("invalid continue token: {error}")))?;
        let version = Revision(params.number("resourceVersion")?.unwrap_or_default());
        if !token.is_empty() && version.0 > 0 {
            return Err(Status::bad_request(
                "specifying resource version is not allowed when using continue",
            ));
        }
        let options = PageOptions {
            continue_token: token.into(),
            read: read_consistency(params, version, limit_remaining.is_some())?,
            ..PageOptions::default()
        };
        let query = selectors::read_query(collection, params);
        let client = call.client.clone();
        Ok((
            Self {
                client,
                collection: collection.clone(),
                query,
                options,
                limit_remaining,
                fetched: None,
            },
            version,
        ))
    }

    async fn fetch(&mut self) -> Result<Part, Status> {
        let limit = self
            .limit_remaining
            .map_or(LIST_PAGE_DEFAULT, |limit_remaining| limit_remaining.min(LIST_PAGE_DEFAULT));
        self.options.limit = u32::try_from(limit).unwrap_or_default();
        self.options.count_remaining = self.limit_remaining == Some(limit);
        let page = self.client.list_page(&self.query, &self.options).await;
        let page = page.map_err(|error| collection_error(&error, &self.collection))?;
        self.limit_remaining = self
            .limit_remaining
            .map(|limit_remaining| limit_remaining.saturating_sub(page.objects.len()));
        self.options.continue_token = page.continue_token.clone().unwrap_or_default();
        // The token pins the revision, so the leader need not confirm each page.
        self.options.read = Read::Local { at_least: page.revision };
        let preceding = self.fetched.replace(self.fetched.unwrap_or_default() + page.objects.len());
        Ok(Part {
            is_last: page.continue_token.is_none() || self.limit_remaining == Some(0),
            preceding,
            page,
        })
    }
}

/// Chooses the read consistency. Unless an exact version is requested, reads are linearizable,
/// which satisfies "not older than".
fn read_consistency(params: &Params, version: Revision, has_limit: bool) -> Result<Read, Status> {
    let invalid = |problem| Status::invalid_option("ListOptions", "resourceVersionMatch", problem);
    let has_version = params.get("resourceVersion").is_some_and(|text| !text.is_empty());
    match params.get("resourceVersionMatch").unwrap_or_default() {
        "" if has_limit && version.0 > 0 => Ok(Read::At(version)),
        "" => Ok(Read::Linearizable),
        _ if !has_version => Err(invalid("Forbidden: requires a resourceVersion")),
        "NotOlderThan" => Ok(Read::Linearizable),
        "Exact" if version.0 > 0 => Ok(Read::At(version)),
        "Exact" => Err(invalid("Forbidden: Exact is not allowed for resourceVersion 0")),
        _ => Err(invalid("Unsupported value: use Exact or NotOlderThan")),
    }
}

/// Turns pages into JSON.
#[derive(Clone)]
struct Encoder {
    api: Arc<ApiState>,
    caller: String,
    representation: Representation,
}

impl Encoder {
    async fn encode(self, mut part: Part) -> Result<Bytes, Status> {
        custom::convert(&self.api, self.representation.custom.as_ref(), &mut part.page.objects)
            .await?;
        if part.page.objects.len() <= INLINE_OBJECTS_MAX {
            return self.encode_now(part);
        }
        let api = self.api.clone();
        let (sender, encoded) = oneshot::channel();
        // Use a separate task. This future is not polled while the client is not reading, so it
        // would hold the permit and block other requests.
        api.config.tasks.spawn("encode-list", OnExit::Log, async move {
            let api = self.api.clone();
            let _permit = api.encoders.acquire().await;
            if !sender.is_closed() {
                let work = move || drop(sender.send(self.encode_now(part)));
                let _ = api.config.tasks.run_blocking("encode-list", work).await;
            }
        });
        encoded.await.map_err(|_| Status::internal("failed to encode the list"))?
    }

    /// The list's metadata comes last, because only the last page knows the continue token.
    fn encode_now(&self, Part { page, preceding, is_last }: Part) -> Result<Bytes, Status> {
        let now_ms = self.api.config.clock.unix_millis();
        let mut bytes = match preceding {
            None => self.representation.list_head().into_bytes(),
            Some(_) => Vec::new(),
        };
        for (index, object) in (preceding.unwrap_or_default()..).zip(page.objects) {
            if index > 0 {
                bytes.push(b',');
            }
            match self.representation.full_object_form() {
                Some(form) => self.api.exports.write(&mut bytes, &object, form),
                None => response::write(&mut bytes, &self.representation.item(&object, now_ms)),
            }
        }
        if is_last {
            let mut metadata = json!({ "resourceVersion": page.revision.0.to_string() });
            if let Some(token) = page.continue_token {
                metadata["continue"] = URL_SAFE_NO_PAD.encode(token).into();
            }
            if let Some(remaining) = page.remaining {
                metadata["remainingItemCount"] = remaining.into();
            }
            bytes.extend_from_slice(format!("],\"metadata\":{metadata}}}\n").as_bytes());
        }
        let mut share = self.api.unsent.share_for(&self.caller);
        if !share.grow_to(bytes.len()) {
            return Err(Status::too_many_requests(
                "unread list responses exceed the per-caller memory limit: read them first",
            ));
        }
        Ok(Bytes::from_owner(UnsentChunk { bytes, _share: share }))
    }
}

/// A chunk that counts against its caller's share until the connection has sent it.
struct UnsentChunk {
    bytes: Vec<u8>,
    _share: Share,
}

impl AsRef<[u8]> for UnsentChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
