//! Lists containers.

use std::cmp::Reverse;

use axum::{extract::State, response::Response};
use boss_proto::lifetime;
use futures_util::future::join_all;
use pbjson_types::Timestamp;
use serde_json::{Value, json};

use super::{config, inspect::started_at};
use crate::{
    binds,
    container::{Container, Status, last_exit},
    engine::Engine,
    error::{Error, Result},
    filters::Filters,
    images, mounts, networks, ports,
    request::Params,
    response,
};

const FILTERS: [&str; 13] = [
    "ancestor", "before", "exited", "expose", "health", "id", "label", "name", "network",
    "publish", "since", "status", "volume",
];
const STATUSES: [&str; 7] =
    ["created", "restarting", "running", "removing", "paused", "exited", "dead"];

pub(super) async fn list(State(engine): State<Engine>, params: Params) -> Result<Response> {
    let filters = Filters::parse(&params, &FILTERS)?;
    if let Some(bad) = filters.values("status").iter().find(|s| !STATUSES.contains(&s.as_str())) {
        let choices = STATUSES.join(", ");
        return Err(Error::invalid(format!("invalid filter 'status={bad}': use {choices}")));
    }
    let limit = params.number::<isize>("limit")?.filter(|limit| *limit > 0);
    let is_all = params.flag("all") || limit.is_some() || !filters.values("status").is_empty();
    let mut all = Container::list(&engine).await?;
    all.retain(|one| matches(&filters, one));
    // A container that is left out as exited is reported too.
    join_all(all.iter().map(|one| binds::wait_for_copy(&engine, one))).await;
    all.retain(|one| is_all || one.status().is_running());
    retain_related(&engine, &filters, &mut all).await?;
    all.sort_by_key(|container| Reverse(container.created_ms()));
    let summaries = all.iter().map(|container| summary(&engine, container));
    let selected = summaries.filter(|summary| matches_summary(&filters, summary));
    Ok(response::ok(&selected.take(limit.map_or(usize::MAX, isize::unsigned_abs)).collect()))
}

fn matches(filters: &Filters, container: &Container) -> bool {
    let (name, status) = (&container.name, container.status());
    filters.matches_labels(&container.labels())
        && (filters.matches_name(name) || filters.matches_name(&format!("/{name}")))
        && filters.matches("id", |id| container.id.starts_with(id))
        && filters.matches("network", |wanted| networks::is_attached(container, wanted))
        && filters.matches("status", |wanted| wanted == status.as_str())
        && filters.matches("health", |wanted| wanted == container.health().unwrap_or("none"))
        && filters.matches("exited", |code| {
            status == Status::Exited && code.parse() == Ok(container.exit_code())
        })
}

/// Applies the filters that name another container or an image.
async fn retain_related(
    engine: &Engine,
    filters: &Filters,
    all: &mut Vec<Container>,
) -> Result<()> {
    for reference in filters.values("before") {
        let created = Container::find(engine, reference).await?.created_ms();
        all.retain(|container| container.created_ms() < created);
    }
    for reference in filters.values("since") {
        let created = Container::find(engine, reference).await?.created_ms();
        all.retain(|container| container.created_ms() > created);
    }
    let mut image_ids = Vec::new();
    for reference in filters.values("ancestor") {
        match images::resolve(engine, reference, None).await {
            Err(error) if error.is_not_found() => {}
            image => image_ids.push(image?.id),
        }
    }
    all.retain(|one| filters.matches("ancestor", |_| image_ids.contains(&one.image_id)));
    Ok(())
}

fn matches_summary(filters: &Filters, summary: &Value) -> bool {
    let items = |name: &str| summary[name].as_array().into_iter().flatten();
    let has_port = |field: &str, wanted: &str| {
        let (range, protocol) = wanted.split_once('/').unwrap_or((wanted, "tcp"));
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (Ok(first), Ok(last)) = (first.parse::<u64>(), last.parse()) else { return false };
        let ports = items("Ports").filter(|port| port["Type"] == protocol);
        ports.filter_map(|port| port[field].as_u64()).any(|port| (first..=last).contains(&port))
    };
    let has_volume = |wanted: &str| {
        items("Mounts")
            .any(|mount| ["Name", "Source", "Destination"].iter().any(|key| mount[key] == wanted))
    };
    filters.matches("expose", |wanted| has_port("PrivatePort", wanted))
        && filters.matches("publish", |wanted| has_port("PublicPort", wanted))
        && filters.matches("volume", has_volume)
}

pub(crate) fn summary(engine: &Engine, container: &Container) -> Value {
    let quote = |word: &str| if word.contains(' ') { format!("'{word}'") } else { word.to_owned() };
    let command: Vec<_> = config::command(&container.config).into_iter().map(quote).collect();
    let mode = container.config["HostConfig"]["NetworkMode"].as_str().unwrap_or("bridge");
    json!({
        "Id": container.id,
        "Names": [format!("/{}", container.name)],
        "Image": container.image(),
        "ImageID": container.image_id,
        "Command": command.join(" "),
        "Created": container.created_ms() / 1_000,
        "Ports": ports::summary(container),
        "Labels": container.labels(),
        "State": container.status().as_str(),
        "Status": status_text(container, engine.clock.unix_millis()),
        "HostConfig": { "NetworkMode": mode },
        "NetworkSettings": { "Networks": networks::settings(container)["Networks"] },
        "Mounts": mounts::describe(container),
    })
}

fn status_text(container: &Container, now_ms: u64) -> String {
    let since = |time: Option<&Timestamp>| {
        age(now_ms.saturating_sub(time.map_or(now_ms, lifetime::unix_ms)) / 1_000)
    };
    let up = since(started_at(container));
    let down = since(last_exit(&container.pod).and_then(|exit| exit.finished_at.as_ref()));
    match (container.status(), container.health()) {
        (Status::Created, _) => "Created".to_owned(),
        (Status::Running, None) => format!("Up {up}"),
        (Status::Running, Some("starting")) => format!("Up {up} (health: starting)"),
        (Status::Running, Some(health)) => format!("Up {up} ({health})"),
        (Status::Paused, _) => format!("Up {up} (Paused)"),
        (Status::Restarting, _) => format!("Restarting ({}) {down} ago", container.exit_code()),
        (Status::Exited, _) => format!("Exited ({}) {down} ago", container.exit_code()),
    }
}

fn age(seconds: u64) -> String {
    match seconds {
        0 => "Less than a second".to_owned(),
        1 => "1 second".to_owned(),
        2..120 => format!("{seconds} seconds"),
        120..7_200 => format!("{} minutes", seconds / 60),
        7_200..172_800 => format!("{} hours", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}
