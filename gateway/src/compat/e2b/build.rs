//! The endpoints that build a template with a Build. Until it starts, its settings and uploaded files
//! are stored in a staging pod: E2B's SDK uploads without credentials, and a sandbox token in the
//! URL grants nothing but that pod.

mod status;
mod steps;

use std::time::Duration;

use axum::body::Body;
use boss_client::{
    Error as ApiError, Sandbox, WriteOptions,
    build::{Build, BuildRequest, ContextUpload},
    sandbox::Error,
};
use boss_proto::{builds::STEP_CONTAINER, image::Reference, object::Resource, v1};
use futures_util::{StreamExt, TryStreamExt};
use http::StatusCode;
use serde::Deserialize;
use serde_json::json;

pub(super) use self::status::status;
use self::steps::{ARCHIVE_NAME, NEWLINE_ARG, Plan};
use super::{
    API, Problem, Reply, RestRequest, SandboxRequest, create,
    files::Download,
    templates::{self, Template, TemplateMetadata, tags},
    tokens, transfer,
};
use crate::{
    compat::{Access, body, pods},
    origin,
};

/// The name prefix of Builds, and of the source pods of the templates that release 0.3.0 has built.
pub(super) const BUILDER_PREFIX: &str = "e2b-build-";
const STAGING_PREFIX: &str = "e2b-files-";
/// How long a staging pod lives after its last use.
const STAGING_LIFETIME: Duration = Duration::from_secs(900);
/// How long it lives after its last build has started.
const RELEASE_DELAY: Duration = Duration::from_secs(3);
/// The directory of a staging pod with the settings of the builds that have not started.
const BUILDS_DIR: &str = "/e2b/builds";
const LAUNCH_ATTEMPTS_MAX: u32 = 40;
const LAUNCH_RETRY_DELAY: Duration = Duration::from_millis(250);
const SETTINGS_BYTES_MAX: usize = 1 << 20;

/// A template's staging pod, and the path of one build's settings in it.
struct Staging {
    sandbox: Sandbox,
    path: String,
}

impl Staging {
    fn new(call: &RestRequest, template: &str, build: &str) -> Result<Self, Problem> {
        let name = format!("{STAGING_PREFIX}{}", templates::id_of(template));
        let sandbox = Sandbox::named(&call.caller.client, &call.caller.namespace, &name);
        Ok(Self { sandbox, path: format!("{BUILDS_DIR}/{}", validate_id("buildID", build)?) })
    }

    /// Starts the pod, or extends the one that an earlier build has started.
    async fn launch(&self, call: &RestRequest, pod: v1::Pod) -> Result<(), Error> {
        let mut attempts = 1..LAUNCH_ATTEMPTS_MAX;
        loop {
            match pods::launch(&call.api, &call.caller.client, pod.clone()).await {
                Err(Error::Api(ApiError::AlreadyExists(_))) => {}
                launched => return launched.map(drop),
            }
            let reused = async {
                self.sandbox.extend(STAGING_LIFETIME).await?;
                self.sandbox.wait_started().await?;
                self.sandbox.files().user("0").stat("/").await.map(drop)
            };
            match reused.await {
                // It may have just expired.
                Err(_) if attempts.next().is_some() => tokio::time::sleep(LAUNCH_RETRY_DELAY).await,
                result => return result,
            }
        }
    }

    async fn read(&self) -> Result<TemplateMetadata, Problem> {
        match self.sandbox.files().user("0").read(&self.path, SETTINGS_BYTES_MAX).await {
            Ok(text) => Ok(body::parse(&text)?),
            Err(Error::FileNotFound(_) | Error::NotFound(_)) => {
                Err(Problem::not_found("build not found"))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Lets the pod expire, unless another build of the template has yet to start. A deletion would
    /// race with a new build, which extends the pod before it writes its settings.
    async fn release(&self) -> Result<(), Error> {
        let files = self.sandbox.files().user("0");
        files.remove(&self.path, false).await?;
        if files.list(BUILDS_DIR, 1).await?.is_empty() {
            self.sandbox.set_expiry(Some(expiry(RELEASE_DELAY))).await?;
        }
        Ok(())
    }

    /// Opens an uploaded archive, without compression.
    async fn archive(&self, hash: &str) -> Result<transfer::Chunks<'static>, Problem> {
        let files = self.sandbox.files().user("0");
        let path = upload_path(hash)?;
        let magic = files.open(&path, 0, Some(2)).await?.next().await?;
        let reader = Download::open(&files, &path, 0, None).await?;
        let archive = reader.into_stream().map_err(Problem::from).boxed();
        Ok(if magic.as_deref() == Some(&[0x1f, 0x8b][..]) {
            transfer::gunzip(archive)
        } else {
            archive
        })
    }

    /// Makes a build context with one directory for each archive of the plan.
    async fn context(&self, call: &RestRequest, plan: &Plan) -> Result<v1::BuildContext, Problem> {
        let key = format!("{API}/{}", self.sandbox.key().name);
        let mut upload = ContextUpload::new(&call.caller.client, &call.caller.namespace, &key);
        let mut entries = Vec::new();
        for hash in plan.uploads() {
            let archive = self.archive(hash).await?;
            let digest = upload.add(archive).await?;
            let path = format!("{hash}/{ARCHIVE_NAME}");
            entries.push(v1::ContextEntry {
                path: hash.to_owned(),
                mode: 0o755,
                ..Default::default()
            });
            entries.push(v1::ContextEntry { path, mode: 0o644, digest, ..Default::default() });
        }
        Ok(upload.finish(entries).await?)
    }
}

/// Validates an id that is used as a file name.
fn validate_id<'t>(field: &str, id: &'t str) -> Result<&'t str, Problem> {
    let is_plain = (1..=128).contains(&id.len())
        && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if is_plain {
        Ok(id)
    } else {
        Err(format!("{field}: must be letters, digits and hyphens").into())
    }
}

fn upload_path(hash: &str) -> Result<String, Problem> {
    Ok(format!("/e2b/files/{}", validate_id("filesHash", hash)?))
}

pub(super) async fn request(call: &RestRequest, body: Body) -> Reply {
    #[derive(Default, Deserialize)]
    #[serde(default, deny_unknown_fields, rename_all = "camelCase")]
    struct Request {
        #[serde(alias = "alias")]
        name: String,
        tags: Option<Vec<String>>,
        cpu_count: Option<u32>,
        #[serde(rename = "memoryMB")]
        memory_mb: Option<u32>,
    }
    let Request { name, tags, cpu_count: cpus, memory_mb: memory_mib } = body::json(body).await?;
    let tags = tags.unwrap_or_default();
    let base = name.split(':').next().unwrap_or_default();
    if base.is_empty() {
        return Err(Problem::invalid("name: is missing"));
    }
    templates::check_name(name.strip_suffix(":default").unwrap_or(&name))?;
    tags::check(&tags)?;
    let tagged = tags.iter().map(|tag| format!("{base}:{tag}"));
    let names: Vec<String> = [name.clone()].into_iter().chain(tagged).collect();
    let id = templates::id_of(&name);
    let build = new_build_id(call);
    let staging = Staging::new(call, &id, &build)?;
    let small = Template { cpus: Some(1), memory_mib: Some(256), ..Template::default() };
    let image = &call.api.settings().e2b_image;
    let mut pod = create::build_pod(call, &staging.sandbox.key().name, image, &small, Vec::new());
    pod.spec.get_or_insert_default().expiry = Some(expiry(STAGING_LIFETIME));
    Box::pin(staging.launch(call, pod)).await?;
    let template = Template { cpus, memory_mib, ..Template::default() };
    let published = TemplateMetadata { names: names.clone(), template, build_id: build.clone() };
    let settings = serde_json::to_vec(&published).expect("the template is serializable");
    staging.sandbox.files().user("0").write(&staging.path, settings).await?;
    let reply = json!({ "templateID": id, "buildID": build, "public": false, "names": names, "tags": tags, "aliases": [base] });
    Ok(body::reply(StatusCode::ACCEPTED, &reply))
}

/// Returns a random id in the form of a UUID, which the SDKs parse.
fn new_build_id(call: &RestRequest) -> String {
    let clock = call.api.clock();
    let hex = format!("{:016x}{:016x}", clock.random_u64(), clock.random_u64());
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

fn expiry(lifetime: Duration) -> v1::Expiry {
    v1::Expiry { after_seconds: lifetime.as_secs() as u32, ..v1::Expiry::default() }
}

pub(super) async fn upload_link(call: &RestRequest, template: &str, hash: &str) -> Reply {
    let sandbox = Staging::new(call, template, hash)?.sandbox;
    sandbox.extend(STAGING_LIFETIME).await?;
    let present = sandbox.files().user("0").stat(&upload_path(hash)?).await.is_ok();
    let signed = sandbox.token(STAGING_LIFETIME).await?.token.unwrap_or_default();
    let token = tokens::join(&signed.token, &tokens::Defaults::default());
    let scheme = match call.api.0.config.access {
        Access::Owner { .. } => "http",
        Access::Callers(_) => "https",
    };
    let host = origin::authority(&call.parts).unwrap_or_default();
    let url = format!("{scheme}://{host}/uploads/{hash}?token={token}");
    Ok(body::reply(StatusCode::CREATED, &json!({ "present": present, "url": url })))
}

pub(super) async fn upload(context: &SandboxRequest, hash: &str, body: Body) -> Reply {
    let files = context.sandbox.files().user("0");
    let chunks = transfer::body_chunks(body);
    super::upload::write(&context.api, &files, &upload_path(hash)?, None, chunks).await?;
    Ok(body::empty(StatusCode::OK))
}

pub(super) async fn start(call: &RestRequest, template: &str, build: &str, body: Body) -> Reply {
    let plan: Plan = body::json(body).await?;
    let staging = Staging::new(call, template, build)?;
    let mut published = staging.read().await?;
    let (image, base) = match (&plan.from_image, &plan.from_template) {
        (Some(image), _) if image != "e2bdev/base" => (image.clone(), Template::default()),
        (_, base) => templates::resolve(call, base.as_deref().unwrap_or_default()).await?,
    };
    let reference =
        image.parse::<Reference>().map_err(|problem| format!("fromImage: {problem}"))?;
    let Template { cpus, memory_mib, .. } = published.template;
    published.template = Template { cpus, memory_mib, ..base };
    let mut dockerfile = plan.dockerfile(&image, &mut published.template)?;
    let mut step_template = step_template(call, &image, &published.template);
    if allow_all_ids(call, &image, &mut step_template).await {
        dockerfile += &steps::renumber_owners();
    }
    let docker_config = plan.docker_config(reference.registry())?.into();
    let context =
        if plan.uploads().is_empty() { None } else { Some(staging.context(call, &plan).await?) };
    let spec = v1::BuildSpec {
        dockerfile,
        context,
        tags: tags::images(&published),
        tag_labels: tags::labels(&published),
        tag_annotations: tags::annotations(&published),
        build_args: [(NEWLINE_ARG.to_owned(), "\n".to_owned())].into(),
        no_cache: plan.skips_cache(),
        template: Some(step_template),
        ..Default::default()
    };
    let request = BuildRequest {
        name: format!("{BUILDER_PREFIX}{build}"),
        spec,
        docker_config,
        ..Default::default()
    };
    match Box::pin(Build::start(&call.caller.client, &call.caller.namespace, request)).await {
        Ok(_) | Err(ApiError::AlreadyExists(_)) => {
            // If this fails, the pod expires later.
            let _ = staging.release().await;
            Ok(body::empty(StatusCode::ACCEPTED))
        }
        Err(error) => Err(error.into()),
    }
}

/// Steps run with the class, the network rules and the limits of the template's sandboxes.
fn step_template(call: &RestRequest, image: &str, template: &Template) -> v1::PodTemplateSpec {
    let pod = create::build_pod(call, STEP_CONTAINER, image, template, vec!["internet".to_owned()]);
    let v1::PodSpec { sandbox_class, host_users, network, mut containers, .. } =
        pod.spec.unwrap_or_default();
    let resources = containers.pop().and_then(|container| container.resources);
    let containers =
        vec![v1::Container { name: STEP_CONTAINER.to_owned(), resources, ..Default::default() }];
    let spec = v1::PodSpec { sandbox_class, host_users, network, containers, ..Default::default() };
    let annotations = pod.metadata.unwrap_or_default().annotations;
    let metadata = v1::ObjectMeta { annotations, ..Default::default() };
    v1::PodTemplateSpec { metadata: Some(metadata), spec: Some(spec) }
}

/// Lets steps run without a user namespace, as those of other builds do, unless admission requires
/// one. It has only 65,536 IDs, and archives often have higher ones. Returns whether it was removed.
async fn allow_all_ids(
    call: &RestRequest,
    image: &str,
    template: &mut v1::PodTemplateSpec,
) -> bool {
    let Some(spec) = template.spec.as_mut().filter(|spec| spec.host_users == Some(false)) else {
        return false;
    };
    let name = format!("{BUILDER_PREFIX}{}", new_build_id(call));
    let mut pod = create::build_pod(call, &name, image, &Template::default(), Vec::new());
    let options = WriteOptions { dry_run: true, ..WriteOptions::default() };
    let client = &call.caller.client;
    let original = pod.clone();
    pod.spec.get_or_insert_default().host_users = None;
    // The second request tells this refusal from others, such as a full quota.
    let is_required = client.create_with(pod.into_object(), &options).await.is_err()
        && client.create_with(original.into_object(), &options).await.is_ok();
    spec.host_users.take_if(|_| !is_required).is_some()
}
