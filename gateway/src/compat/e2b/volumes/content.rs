//! The file calls of an E2B volume, authenticated by the volume's token.

use std::collections::BTreeMap;

use axum::body::Body;
use boss_client::{
    Sandbox,
    sandbox::{Command, CommandOptions, Error, Files},
};
use boss_compat::pods;
use boss_proto::v1::{self, file_info::Type};
use futures_util::FutureExt;
use http::{Request, Response, StatusCode, request::Parts};
use pbjson_types::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};

use super::MOUNT_PATH;
use crate::compat::{
    Api, body,
    e2b::{
        Reply,
        files::{self, Download},
        filesystem::name_of,
        header,
        problem::Problem,
        query,
        retry::retry,
        tokens, transfer, unsupported, upload,
    },
};

/// The uid and gid of new files: those of a sandbox's default user.
const OWNER_DEFAULT: u32 = 1_000;
const OUTPUT_BYTES_MAX: usize = 4_096;

/// The owner and permissions that a request sets.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Metadata {
    uid: Option<u32>,
    gid: Option<u32>,
    mode: Option<u32>,
}

pub(in crate::compat) async fn serve(api: Api, request: Request<Body>) -> Response<Body> {
    let (parts, body) = request.into_parts();
    dispatch(&api, &parts, body).boxed().await.unwrap_or_else(|problem| {
        if problem.status != StatusCode::BAD_GATEWAY {
            return problem.into_response();
        }
        let message = format!(
            "the volume was deleted, or the pod that serves its files is not running: call Volume.connect ({})",
            problem.message
        );
        Problem { message, ..problem }.into_response()
    })
}

async fn dispatch(api: &Api, parts: &Parts, body: Body) -> Reply {
    let segments: Vec<_> = parts.uri.path().split('/').skip(2).collect();
    let [id, resource] = segments[..] else { return Err(unsupported(parts)) };
    let sandbox = authenticate(api, parts, id).boxed().await?;
    let query = query(parts);
    let path = resolve(query.get("path").ok_or_else(|| Problem::invalid("path: is missing"))?)?;
    let metadata = Metadata {
        uid: number(&query, "uid")?,
        gid: number(&query, "gid")?,
        mode: number(&query, "mode")?,
    };
    let force = query.get("force").map(|value| value.eq_ignore_ascii_case("true"));
    let [uid, gid] = [metadata.uid, metadata.gid].map(|id| id.unwrap_or(OWNER_DEFAULT));
    let files = sandbox.files().user("0").owner(format!("{uid}:{gid}"));
    match (parts.method.as_str(), resource) {
        ("GET", "path") => Ok(body::reply(StatusCode::OK, &entry(&stat(&files, &path).await?))),
        ("GET", "dir") => {
            let depth = number(&query, "depth")?.unwrap_or(1);
            let listed = retry(|| files.list(&path, depth)).await;
            let entries: Vec<_> = listed.map_err(Problem::in_sandbox)?.iter().map(entry).collect();
            Ok(body::reply(StatusCode::OK, &entries))
        }
        ("GET", "file") => {
            let reader =
                Download::open(&files, &path, 0, None).await.map_err(Problem::in_sandbox)?;
            let contents = Body::from_stream(reader.into_stream());
            Ok(body::with_content_type("application/octet-stream", contents))
        }
        ("POST", "dir") => {
            let info = make_dir(&files, &path, metadata.checked_mode()?, force == Some(true));
            Ok(body::reply(StatusCode::CREATED, &entry(&info.boxed().await?)))
        }
        ("PUT", "file") => {
            if force == Some(false) && stat(&files, &path).await.is_ok() {
                return Err(Problem::new(StatusCode::CONFLICT, "the file exists: set force"));
            }
            let chunks = transfer::body_chunks(body);
            let write = upload::write(api, &files, &path, metadata.checked_mode()?, chunks);
            Ok(body::reply(StatusCode::CREATED, &entry(&write.boxed().await?)))
        }
        ("PATCH", "path") => {
            let metadata: Metadata = body::json(body).await?;
            stat(&files, &path).await?;
            metadata.apply(&sandbox, &path).boxed().await?;
            Ok(body::reply(StatusCode::OK, &entry(&stat(&files, &path).await?)))
        }
        ("DELETE", "path") if path == MOUNT_PATH => {
            Err(Problem::invalid("path: is the volume's root; destroy the volume instead"))
        }
        ("DELETE", "path") => {
            files::remove(&files, &path).await.map_err(Problem::in_sandbox)?;
            Ok(body::empty(StatusCode::NO_CONTENT))
        }
        _ => Err(unsupported(parts)),
    }
}

async fn authenticate(api: &Api, parts: &Parts, id: &str) -> Result<Sandbox, Problem> {
    let presented = header(parts, "authorization").and_then(|value| value.strip_prefix("Bearer "));
    let (token, scope, _) = (presented.and_then(tokens::split))
        .filter(|(_, scope, _)| scope.name == id)
        .ok_or_else(|| Problem::new(StatusCode::UNAUTHORIZED, "this is not the volume's token"))?;
    let client = api.with_sandbox_token(parts, token).await;
    let client = client.map_err(|error| Problem::in_sandbox(error.into()))?;
    Ok(Sandbox::named(&client, &scope.namespace, id).with_uid(scope.uid.as_str().into()))
}

async fn stat(files: &Files, path: &str) -> Result<v1::FileInfo, Problem> {
    retry(|| files.stat(path)).await.map_err(Problem::in_sandbox)
}

/// Creates a directory. With `force`, its parents are created too, and it may exist.
async fn make_dir(
    files: &Files,
    path: &str,
    mode: Option<u32>,
    force: bool,
) -> Result<v1::FileInfo, Problem> {
    if let Some((parent, _)) = path.rsplit_once('/').filter(|_| !force && path != MOUNT_PATH) {
        stat(files, parent).await?;
    }
    match files::make_dir(files, path, mode).await {
        Err(error @ Error::FileExists(_)) if force => {
            let existing = stat(files, path).await?;
            let is_directory = existing.r#type() == Type::Directory;
            if is_directory { Ok(existing) } else { Err(Problem::in_sandbox(error)) }
        }
        created => created.map_err(Problem::in_sandbox),
    }
}

impl Metadata {
    fn checked_mode(&self) -> Result<Option<u32>, Problem> {
        if self.mode.is_some_and(|mode| mode > 0o7777) {
            return Err(Problem::invalid("mode: must be at most 0o7777"));
        }
        Ok(self.mode)
    }

    /// Runs the image's chown and chmod, since no file operation changes an existing file.
    async fn apply(&self, sandbox: &Sandbox, path: &str) -> Result<(), Problem> {
        let changes = [
            ("chown", self.uid.map(|uid| uid.to_string())),
            ("chown", self.gid.map(|gid| format!(":{gid}"))),
            ("chmod", self.checked_mode()?.map(|mode| format!("{mode:05o}"))),
        ];
        for (program, value) in changes {
            let Some(value) = value else { continue };
            let command = Command { user: "0".to_owned(), ..Command::new([program, &value, path]) };
            let output = sandbox.run_command(command, CommandOptions::default(), OUTPUT_BYTES_MAX);
            let output = output.await.map_err(Problem::in_sandbox)?;
            if output.record.exit_code != Some(0) {
                return Err(Problem::invalid(String::from_utf8_lossy(&output.stderr).trim()));
            }
        }
        Ok(())
    }
}

fn number(query: &BTreeMap<String, String>, name: &str) -> Result<Option<u32>, Problem> {
    let parsed = query.get(name).map(|text| text.parse()).transpose();
    parsed.map_err(|_| Problem::invalid(format!("{name}: must be a number")))
}

/// Converts a path in the volume to one in its pod.
fn resolve(path: &str) -> Result<String, Problem> {
    let mut components = vec![MOUNT_PATH];
    for component in path.split('/') {
        match component {
            "" | "." => {}
            ".." if components.len() == 1 => {
                return Err(Problem::invalid("path: leads out of the volume"));
            }
            ".." => drop(components.pop()),
            name => components.push(name),
        }
    }
    Ok(components.join("/"))
}

fn entry(info: &v1::FileInfo) -> Value {
    let is_symlink = !info.symlink_target.is_empty();
    let kind = match info.r#type() {
        _ if is_symlink => "symlink",
        Type::Directory => "directory",
        Type::File => "file",
        _ => "unknown",
    };
    // A sandbox can set any time, but timestamps end with the year 9999.
    let modified = pods::rfc3339(&Timestamp {
        seconds: info.modified_seconds.clamp(0, 253_402_300_798),
        nanos: i32::try_from(info.modified_nanos.min(999_999_999)).unwrap_or_default(),
    });
    let path = info.path.strip_prefix(MOUNT_PATH).filter(|path| !path.is_empty()).unwrap_or("/");
    let mut entry = json!({
        "name": name_of(path), "path": path, "type": kind, "size": info.size,
        "mode": info.mode, "uid": info.uid, "gid": info.gid,
        "atime": modified, "mtime": modified, "ctime": modified,
    });
    if is_symlink {
        entry["target"] = info.symlink_target.as_str().into();
    }
    entry
}
