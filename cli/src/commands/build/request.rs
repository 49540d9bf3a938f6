//! Turns the arguments of `bossctl build` into a request, and checks the Dockerfile before any upload.

use std::{
    collections::BTreeMap,
    env,
    fs::File,
    io::{self, Read},
    os::unix::ffi::OsStringExt,
    path::{Path, PathBuf},
};

use boss_client::build::BuildRequest;
use boss_dockerfile::{Dockerfile, Options, Planned};
use boss_proto::{image::Reference, intent::NetworkMode, v1};
use bossctl_args as args;
use bossctl_runtime::Failure;
use bytes::Bytes;

use super::ACTION;
use crate::commands::{image, pod_snapshot, run, variables};

/// No more is read of a Dockerfile or a secret. The limits of the cluster are lower.
const FILE_BYTES_MAX: u64 = 2 << 20;

pub(super) async fn from_args(args: &args::Build) -> Result<BuildRequest, Failure> {
    let directory = Some(args.directory.clone()).filter(|path| path != Path::new("-"));
    if let Some(path) = directory.as_ref().filter(|path| !path.is_dir()) {
        let reason = format!("the build context {path:?} is not a directory");
        return Err(Failure::bad_input(ACTION, reason).with_hint("bossctl build -f DOCKERFILE DIR"));
    }
    let path = args
        .file
        .clone()
        .or(directory.as_deref().map(find_dockerfile))
        .unwrap_or_else(|| "-".into());
    let spec = v1::BuildSpec {
        dockerfile: read_dockerfile(&path)?,
        tags: args.tag.clone(),
        build_args: assignments(&args.build_arg, variables::from_process),
        image_labels: assignments(&args.label, |_| Some(String::new())),
        target: args.target.clone().unwrap_or_default(),
        no_cache: args.no_cache,
        pull: args.pull,
        template: Some(template(args)),
        step_timeout_seconds: args.step_timeout.map(|limit| limit.as_secs_f64().ceil() as u32),
        ..Default::default()
    };
    let secrets = args.secret_sources.iter().map(|text| secret(text)).collect::<Result<_, _>>()?;
    let ignore_file = Some(path.with_added_extension("dockerignore"));
    let mut request = BuildRequest { spec, directory, ignore_file, secrets, ..Default::default() };
    let mut logins = Vec::new();
    for base in base_images(&request).map_err(|error| Failure::bad_input(ACTION, error))? {
        logins.push(image::registry_credentials(&base).await);
    }
    request.docker_config = pod_snapshot::merge_docker_configs(&logins).into();
    Ok(request)
}

fn find_dockerfile(directory: &Path) -> PathBuf {
    let paths = ["Dockerfile", "dockerfile", "Containerfile"].map(|name| directory.join(name));
    paths.iter().find(|path| path.exists()).unwrap_or(&paths[0]).clone()
}

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    let result = if path == Path::new("-") {
        io::stdin().take(FILE_BYTES_MAX).read_to_end(&mut bytes)
    } else {
        File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes))
    };
    result.map_err(|error| Failure::bad_input(format!("cannot read {}", path.display()), error))?;
    if bytes.len() as u64 == FILE_BYTES_MAX {
        return Err(Failure::bad_input(
            ACTION,
            format!("{path:?} is too large for a Dockerfile or a secret"),
        ));
    }
    Ok(bytes)
}

fn read_dockerfile(path: &Path) -> Result<String, Failure> {
    let bytes = read(path).map_err(|failure| failure.with_hint("name the Dockerfile with -f"))?;
    let bytes = boss_base::text::normalize(bytes);
    // Comments may be in any encoding.
    let is_invalid =
        |line: &[u8]| str::from_utf8(line).is_err() && !line.trim_ascii().starts_with(b"#");
    if let Some(index) = bytes.split(|byte| *byte == b'\n').position(is_invalid) {
        let reason = format!("line {}: invalid text: save the Dockerfile as UTF-8", index + 1);
        return Err(Failure::bad_input(ACTION, reason));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn assignments(
    texts: &[String],
    default: impl Fn(&str) -> Option<String>,
) -> BTreeMap<String, String> {
    let pair = |text: &String| match text.split_once('=') {
        Some((name, value)) => Some((name.to_owned(), value.to_owned())),
        None => Some((text.clone(), default(text)?)),
    };
    texts.iter().filter_map(pair).collect()
}

/// Reads one `--secret`. Without a source, its id names a variable or else a file, as in Docker.
fn secret(text: &str) -> Result<(String, Bytes), Failure> {
    // The text is not repeated, because it may be the secret itself.
    let invalid =
        || Failure::bad_input("invalid --secret", "use id=NAME,src=FILE or id=NAME,env=VARIABLE");
    let fields =
        text.split(',').map(|field| field.split_once('=')).collect::<Option<BTreeMap<_, _>>>();
    let mut fields = fields.ok_or_else(invalid)?;
    let id = fields.remove("id").ok_or_else(invalid)?;
    let source = fields.remove("src").or(fields.remove("source"));
    let variable = match (fields.remove("type"), fields.remove("env")) {
        _ if !fields.is_empty() => return Err(invalid()),
        (None | Some("env"), Some(name)) => Some(name),
        (Some("env"), None) => source.or(Some(id)),
        (None, None) if source.is_none() && env::var_os(id).is_some() => Some(id),
        (None | Some("file"), None) => None,
        _ => return Err(invalid()),
    };
    let unset =
        || Failure::bad_input(format!("cannot read the secret {id}"), "its variable is not set");
    let value = match variable {
        Some(name) => env::var_os(name).ok_or_else(unset)?.into_vec(),
        None => read(Path::new(source.unwrap_or(id)))?,
    };
    Ok((id.to_owned(), value.into()))
}

fn template(args: &args::Build) -> v1::PodTemplateSpec {
    let limits = v1::ResourceList {
        cpu: args.cpus.clone().unwrap_or_default(),
        ephemeral_storage: args.disk.as_deref().map(run::byte_quantity).unwrap_or_default(),
        memory: args.memory.as_deref().map(run::byte_quantity).unwrap_or_default(),
        ..Default::default()
    };
    let resources = (limits != v1::ResourceList::default())
        .then_some(v1::Resources { limits: Some(limits), requests: None });
    let mode = match args.network.as_deref() {
        None | Some("default") if args.egress.is_empty() => None,
        None | Some("default" | "bridge") => Some(NetworkMode::Nat.to_string()),
        Some(mode) => Some(mode.to_owned()),
    };
    let spec = v1::PodSpec {
        containers: vec![v1::Container {
            name: "step".to_owned(),
            resources,
            ..Default::default()
        }],
        network: mode.map(|mode| v1::Network {
            mode,
            egress: args.egress.clone(),
            ..Default::default()
        }),
        sandbox_class: args.class.clone().unwrap_or_default(),
        node_selector: boss_client::platform::node_selector(args.platform.clone()),
        runtime_class_name: args.runtime.clone().unwrap_or_default(),
        ..Default::default()
    };
    v1::PodTemplateSpec { metadata: None, spec: Some(spec) }
}

/// The images that the Dockerfile names. Only their credentials are sent.
fn base_images(request: &BuildRequest) -> Result<Vec<Reference>, boss_dockerfile::Error> {
    let options = Options {
        build_args: request.spec.build_args.clone(),
        target: request.spec.target.clone(),
        secrets: request.secrets.keys().cloned().collect(),
        ..Options::default()
    };
    Ok(match Dockerfile::parse(&request.spec.dockerfile)?.plan(&options, &BTreeMap::new())? {
        Planned::NeedsImages(images) => {
            images.iter().filter_map(|image| image.reference.parse().ok()).collect()
        }
        Planned::Ready(_) => Vec::new(),
    })
}
