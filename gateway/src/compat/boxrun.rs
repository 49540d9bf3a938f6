//! BoxRun's REST API. A box is a pod with an idle main process, and an exec is a command with a
//! record on its node.

mod attach;
mod boxes;
mod events;
mod execs;
mod files;
mod pod;
mod problem;

use std::collections::BTreeMap;

use axum::body::Body;
use http::{Request, Response, StatusCode, request::Parts};
use percent_encoding::percent_decode_str;
use serde_json::Value;

pub use self::pod::IMAGE_ALIASES;
use self::{boxes::Boxes, execs::Execs, problem::Problem};
use super::{Api, body};

/// The value of the label that names the API.
const API: &str = "boxrun";
/// The number of hex digits after the prefix of an id.
const ID_DIGITS: usize = 12;

type Reply = Result<Response<Body>, Problem>;

pub(super) async fn serve(api: Api, request: Request<Body>) -> Response<Body> {
    Box::pin(route(&api, request)).await.unwrap_or_else(Problem::into_response)
}

async fn route(api: &Api, request: Request<Body>) -> Reply {
    let (parts, body) = request.into_parts();
    let boxes = Boxes { api, caller: api.authenticate(&parts).await? };
    let decode = |segment: &str| percent_decode_str(segment).decode_utf8_lossy().into_owned();
    let segments: Vec<String> = parts.uri.path().split('/').skip(2).map(decode).collect();
    let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
    let query = query(&parts);
    let value = match (parts.method.as_str(), &segments[..]) {
        ("GET", ["info"]) => boxes.info().await,
        ("POST", ["run"]) => Box::pin(boxes.run(body::json(body).await?)).await,
        ("POST", ["gc"]) => Box::pin(boxes.garbage_collect(body::json(body).await?)).await,
        ("POST", ["boxes"]) => {
            return created(boxes.create(body::json(body).await?).await?);
        }
        ("GET", ["boxes"]) => boxes.list(query.get("status").map(String::as_str)).await,
        ("GET", ["boxes", name]) => {
            boxes.find(strip_verb(name)).await.map(|found| pod::view(&found))
        }
        ("DELETE", ["boxes", name]) => {
            let is_forced = query.get("force").is_some_and(|force| force == "true");
            boxes.remove(strip_verb(name), is_forced).await
        }
        ("POST", ["boxes", name]) => match name.rsplit_once(':') {
            Some((name, "stop")) => boxes.stop(name).await,
            Some((name, "start")) => boxes.start(name).await,
            _ => Err(Problem::malformed("the path must end in :stop or :start")),
        },
        ("GET", ["boxes", name, "attach"]) => {
            let found = boxes.find_running(name).await;
            return attach::accept(api, &parts, &query, found.map(|pod| boxes.sandbox(pod)));
        }
        ("POST", ["boxes", name, "files", "upload"]) => {
            let found = boxes.find_running(name).await.map(|pod| boxes.sandbox(pod));
            files::upload(found, &parts, body, &random_digits(api)).await
        }
        (_, ["boxes", name, rest @ ..]) => {
            return route_in_box(&boxes, name, rest, &parts, body).await;
        }
        _ => Err(no_route()),
    };
    Ok(body::reply(StatusCode::OK, &value?))
}

/// Routes the requests for execs and downloads. Exec records can be read while the box is stopped.
async fn route_in_box(
    boxes: &Boxes<'_>,
    name: &str,
    rest: &[&str],
    parts: &Parts,
    body: Body,
) -> Reply {
    let method = parts.method.as_str();
    let pod = match (method, rest) {
        ("POST", ["exec"] | ["files", _]) => boxes.find_running(name).await?,
        _ => boxes.find(name).await?,
    };
    let execs = Execs { box_id: pod::id(&pod), sandbox: boxes.sandbox(pod) };
    let digits = random_digits(boxes.api);
    let value = match (method, rest) {
        ("POST", ["exec"]) => {
            return created(execs.start(body::json(body).await?, &digits).await?);
        }
        ("GET", ["execs"]) => execs.list().await,
        ("GET", ["exec", id]) => execs.get(strip_verb(id)).await,
        ("GET", ["exec", id, "events"]) => return events::follow(execs, id).await,
        ("POST", ["exec", id]) => match id.strip_suffix(":cancel") {
            Some(id) => execs.cancel(id).await,
            None => Err(Problem::malformed("the path must end in :cancel")),
        },
        ("POST", ["files", "download"]) => {
            return files::download(&execs.sandbox, body::json(body).await?).await;
        }
        _ => Err(no_route()),
    };
    Ok(body::reply(StatusCode::OK, &value?))
}

fn created(value: Value) -> Reply {
    Ok(body::reply(StatusCode::CREATED, &value))
}

fn no_route() -> Problem {
    Problem::new("NOT_FOUND", "unknown method or path in the BoxRun API")
}

fn query(request: &Parts) -> BTreeMap<String, String> {
    form_urlencoded::parse(request.uri.query().unwrap_or_default().as_bytes())
        .into_owned()
        .collect()
}

/// Strips a verb suffix. Any other colon is part of the name: a request for `job:1` must not reach
/// the box `job`.
fn strip_verb(segment: &str) -> &str {
    [":stop", ":start", ":cancel"]
        .into_iter()
        .find_map(|verb| segment.strip_suffix(verb))
        .unwrap_or(segment)
}

/// Generates the random part of an id.
fn random_digits(api: &Api) -> String {
    format!("{:012x}", api.clock().random_u64() >> 16)
}

fn is_id_suffix(text: &str) -> bool {
    text.len() == ID_DIGITS && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}
