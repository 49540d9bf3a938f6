//! Runs a request of buildx as a Build.

use std::collections::BTreeMap;

use boss_client::build::BuildRequest;
use boss_dockerfile::Dockerfile;
use boss_proto::{snapshots, v1};
use futures_util::FutureExt;
use serde_json::json;

use super::{
    files::{self, Filter},
    messages::{SolveRequest, SolveResponse},
    progress::Progress,
    session::Session,
};
use crate::{
    engine::Engine,
    error::{Error, Result},
    images::{
        build::{self, IGNORE_FILE},
        names,
        store::{self, BuildGuard},
        upload::{self, Archive},
    },
    request::Params,
};

/// The client's side of one build.
struct Inputs<'a> {
    engine: &'a Engine,
    session: &'a Session,
    solve: &'a SolveRequest,
    params: Params,
}

/// Builds and tags the image. Dropping the future cancels the build.
pub(super) async fn run(
    engine: &Engine,
    session: &Session,
    solve: &SolveRequest,
    mut progress: Progress,
) -> Result<SolveResponse> {
    let inputs = Inputs { engine, session, solve, params: classic_params(solve)? };
    let mut request = build::options::request(engine, &inputs.params)?;
    let tags = request.spec.tags.iter().map(|tag| names::parse(tag)).collect::<Result<Vec<_>>>()?;
    let path = solve.options.get("filename").map_or("Dockerfile", String::as_str);
    let ignore_path = format!("{path}{IGNORE_FILE}");
    let paths = vec![path.to_owned(), path.to_lowercase(), ignore_path.clone()];
    let mut documents = inputs.copy("dockerfile", Filter::Only(paths)).await?;
    request.spec.dockerfile = build::take_dockerfile(&mut documents, path)?;
    let _context_builds = inputs.add_named_contexts(&mut request.spec).boxed().await?;
    add_secrets(session, &mut request).await?;
    request.docker_config = session.credentials(&build::base_images(&request)?).await?;
    request.spec.context = Some(inputs.context("context", documents.text(&ignore_path)).await?);

    let mut guard = BuildGuard::start(engine, request).boxed().await?;
    while let Some(event) = guard.build.next().boxed().await? {
        progress.report(event).await;
    }
    guard.is_kept = true;
    let (image, _) = guard.finish(&tags).boxed().await?;
    let exported = [
        ("containerimage.digest".to_owned(), image.id.clone()),
        ("containerimage.config.digest".to_owned(), image.id),
        ("image.name".to_owned(), inputs.params.all("t").join(",")),
    ];
    Ok(SolveResponse { exported: exported.into() })
}

impl Inputs<'_> {
    async fn copy(&self, name: &str, filter: Filter) -> Result<Archive> {
        let upload = build::start_upload(self.engine, &self.params)?;
        files::copy(self.session, name, filter, upload).boxed().await
    }

    /// Uploads a directory. `ignored` replaces its `.dockerignore`.
    async fn context(&self, name: &str, mut ignored: Option<String>) -> Result<v1::BuildContext> {
        if ignored.is_none() {
            let filter = Filter::Only(vec![IGNORE_FILE.to_owned()]);
            ignored = self.copy(name, filter).await?.text(IGNORE_FILE);
        }
        let patterns = ignored.unwrap_or_default().lines().filter_map(exclude_pattern).collect();
        self.copy(name, Filter::Except(patterns)).await?.into_context().await
    }

    /// Stores each directory of `--build-context` as an image, which its returned Build keeps.
    async fn add_named_contexts(&self, spec: &mut v1::BuildSpec) -> Result<Vec<BuildGuard>> {
        let mut builds = Vec::new();
        for (name, source) in with_prefix(self.solve, "context:") {
            let image = if let Some(directory) = source.strip_prefix("local:") {
                let mut request = store::request(self.engine, self.params.get("platform"))?;
                request.spec.dockerfile = "FROM scratch\nCOPY . /\n".to_owned();
                request.spec.context = Some(self.context(directory, None).await?);
                let mut guard = BuildGuard::start(self.engine, request).boxed().await?;
                let status = guard.build.wait().boxed().await?;
                builds.push(guard);
                snapshots::image(&status.snapshot_name)
            } else if let Some(image) = source.strip_prefix("docker-image://") {
                image.to_owned()
            } else {
                let option = format!("the source of the build context {name:?}");
                return Err(Error::unsupported(option, "use a directory or docker-image://NAME"));
            };
            spec.named_contexts.insert(name, image);
        }
        Ok(builds)
    }
}

/// A client does not list its secrets, so this asks for those that the Dockerfile mounts.
async fn add_secrets(session: &Session, request: &mut BuildRequest) -> Result<()> {
    let Ok(dockerfile) = Dockerfile::parse(&request.spec.dockerfile) else { return Ok(()) };
    loop {
        let known = request.secrets.len();
        for id in dockerfile.missing_secrets(&build::plan_options(request)) {
            request.secrets.extend(session.secret(&id).await?.map(|value| (id, value)));
        }
        if request.secrets.len() == known {
            return Ok(());
        }
    }
}

/// Translates the options to those of `/build`, so that both APIs accept and refuse the same.
fn classic_params(solve: &SolveRequest) -> Result<Params> {
    if !["", "moby"].contains(&solve.exporter.as_str()) {
        let option = format!("--output type={}", solve.exporter);
        return Err(Error::unsupported(option, "build an image, and use docker cp or docker save"));
    }
    if solve.source_policy.is_some() {
        return Err(Error::unsupported("a source policy", "leave it out"));
    }
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.append_pair("buildargs", &json!(with_prefix(solve, "build-arg:")).to_string());
    query.append_pair("labels", &json!(with_prefix(solve, "label:")).to_string());
    if let Some(tags) = solve.exporter_options.get("name") {
        query.extend_pairs(tags.split(',').map(|tag| ("t", tag)));
    }
    for (key, value) in &solve.options {
        match key.as_str() {
            "target" | "platform" | "memory" | "memswap" => query.append_pair(key, value),
            _ if key.starts_with("cpu") => query.append_pair(key, value),
            "no-cache" => query.append_pair("nocache", "1"),
            "image-resolve-mode" if value == "pull" => query.append_pair("pull", "1"),
            "force-network-mode" => query.append_pair("networkmode", value),
            "add-hosts" => query.extend_pairs(value.split(',').map(|host| ("extrahosts", host))),
            "shm-size" => query.append_pair("shmsize", value),
            "ulimit" => query.append_pair("ulimits", value),
            "cgroup-parent" => query.append_pair("cgroupparent", value),
            "context" | "input:context" => {
                let hint = "use a directory, or docker build with DOCKER_BUILDKIT=0";
                return Err(Error::unsupported(
                    "a URL or an archive as the context of buildx",
                    hint,
                ));
            }
            _ => continue,
        };
    }
    Ok(Params::parse(&query.finish()))
}

/// Returns the options whose keys have the prefix, without it.
fn with_prefix(solve: &SolveRequest, prefix: &str) -> BTreeMap<String, String> {
    let options = solve.options.iter();
    options
        .filter_map(|(key, value)| Some((key.strip_prefix(prefix)?.to_owned(), value.clone())))
        .collect()
}

/// Normalizes a line of `.dockerignore`, because the client matches relative paths.
fn exclude_pattern(line: &str) -> Option<String> {
    let pattern = (!line.starts_with('#')).then(|| line.trim())?;
    let (mark, path) = pattern.split_at(usize::from(pattern.starts_with('!')));
    let path = upload::clean(path.trim()).filter(|path| !path.is_empty())?;
    Some(format!("{mark}{path}"))
}
