//! `bossctl image`: manages built images, and the images on the named nodes, or on all ready nodes.

mod archive;
mod built;
mod login;
mod prepare;

use std::{
    collections::BTreeMap,
    future::Future,
    sync::{Mutex, PoisonError},
};

use boss_client::{Error, platform::ARCHITECTURE_LABEL};
use boss_proto::{
    image::Reference,
    quantity::Bytes,
    v1::{self, NodeImage, pull_image_response::Body as Pulled},
};
use bossctl_args::{self as args, NodeSelection, ReportFormat};
use bossctl_runtime::{
    Exit, Failure, Session,
    output::{self, node_is_ready},
    terminal,
};
use futures_util::future::join_all;

pub(super) use self::login::registry_credentials;

const HEADERS: [&str; 5] = ["NODE", "IMAGE", "DIGEST", "SIZE", "LAZY"];
/// The length of a digest prefix that is enough to distinguish images.
const DIGEST_LEN: usize = "sha256:".len() + 12;

pub(super) async fn run(args: args::Image, session: &Session) -> Result<Exit, Failure> {
    match args {
        args::Image::Ls(args) if args.aliases => Ok(list_aliases(args.output)),
        args::Image::Ls(args) => list(&args, session).await,
        args::Image::Import(args) => import(&args, session).await,
        args::Image::Pull(args) => pull(&args, session).await,
        args::Image::Prepare(args) => prepare::run(&args, session).await,
        args::Image::Rm(args) => remove(&args, session).await,
        args::Image::Prune(args) if args.build_cache => built::prune_cache(session).await,
        args::Image::Prune(args) => prune(&args, session).await,
    }
}

fn list_aliases(format: ReportFormat) -> Exit {
    let aliases = boss_gateway::compat::BOXRUN_IMAGE_ALIASES;
    terminal::print(&match format {
        ReportFormat::Table => {
            let rows = aliases.map(|(alias, image)| vec![alias.to_owned(), image.to_owned()]);
            output::plain(&["ALIAS", "IMAGE"], &rows)
        }
        ReportFormat::Json => {
            let items =
                aliases.map(|(alias, image)| serde_json::json!({ "alias": alias, "image": image }));
            format!("{:#}\n", serde_json::json!({ "items": items }))
        }
    });
    Exit::Ok
}

async fn list(args: &args::ListImages, session: &Session) -> Result<Exit, Failure> {
    let built =
        if args.selection.node.is_empty() { built::list(session).await? } else { Vec::new() };
    // A tenant may list its built images, but not the images of nodes.
    let is_tenant = |failure: &Failure| failure.exit == Exit::Forbidden && !built.is_empty();
    let nodes = match select_nodes(&args.selection, session).await {
        Err(failure) if is_tenant(&failure) => Vec::new(),
        nodes => nodes?,
    };
    let request = |node: String| async move { session.client.image_list(&node).await };
    let (mut node_images, failure) =
        request_on_each_node(&nodes, "cannot list the images", request).await;
    let failure = failure.filter(|failure| !is_tenant(failure));
    node_images.push((built::ANY_NODE.to_owned(), stored(built)));
    match args.output {
        ReportFormat::Table => terminal::print(&table(&node_images)),
        ReportFormat::Json => {
            let items: Vec<_> =
                node_images.iter().flat_map(|(node, images)| json(node, images)).collect();
            terminal::print(&format!("{:#}\n", serde_json::json!({ "items": items })));
        }
    }
    finish(failure)
}

async fn import(args: &args::ImportImages, session: &Session) -> Result<Exit, Failure> {
    let nodes = select_nodes(&args.selection, session).await?;
    let mut archives: BTreeMap<String, archive::Archive> =
        nodes.iter().cloned().zip(archive::open(&args.archive, nodes.len())?).collect();
    let import_to = |node: String| {
        let archive = archives.remove(&node);
        let start = v1::ImportImagesStart { node_name: node, names: args.name.clone() };
        async move {
            match archive {
                Some(archive) => session.client.import_images(start, archive).await,
                None => Ok(Vec::new()),
            }
        }
    };
    let importing = request_on_each_node(&nodes, "cannot import the images", import_to);
    let (node_images, failure) = terminal::with_spinner("importing", importing).await;
    print_images(node_images);
    finish(failure.map(conflict_as_failure))
}

async fn pull(args: &args::PullImage, session: &Session) -> Result<Exit, Failure> {
    let name: Reference = args
        .image
        .parse()
        .map_err(|problem| Failure::bad_input("cannot pull the image", problem))?;
    let docker_config = registry_credentials(&name).await;
    let nodes = select_nodes(&args.selection, session).await?;
    let progress = Progress::default();
    let fetch = |node_name: String| {
        let progress = &progress;
        let node = node_name.clone();
        let request = v1::PullImageRequest {
            node_name,
            image: name.to_string(),
            docker_config: docker_config.clone().into(),
        };
        async move {
            let mut pull = session.client.pull_image(request).await?;
            loop {
                match pull.next().await? {
                    Pulled::Progress(update) => progress.show(&node, update),
                    Pulled::Image(image) => return Ok(vec![image]),
                }
            }
        }
    };
    let (mut node_images, failure) =
        request_on_each_node(&nodes, "cannot pull the image", fetch).await;
    progress.bar.finish();
    // Show only the requested name, not the image's other names.
    let requested_name = name.to_string();
    for image in node_images.iter_mut().flat_map(|(_, images)| images) {
        image.names.retain(|name| *name == requested_name);
    }
    print_images(node_images);
    finish(failure.map(conflict_as_failure))
}

/// Remaps the exit code: a registry's rejection or a corrupt archive is not a conflict.
fn conflict_as_failure(failure: Failure) -> Failure {
    match failure.exit {
        Exit::Conflict => Failure { exit: Exit::Failed, ..failure },
        _ => failure,
    }
}

async fn remove(args: &args::RemoveImages, session: &Session) -> Result<Exit, Failure> {
    let is_all_nodes = args.selection.node.is_empty();
    let images = if is_all_nodes {
        built::remove(&args.images, session).await?
    } else {
        args.images.clone()
    };
    if images.is_empty() {
        return Ok(Exit::Ok);
    }
    let nodes = select_nodes(&args.selection, session).await?;
    let mut failure = None;
    for image in &images {
        let remove_from = |node_name: String| async move {
            let request = v1::RemoveImageRequest { node_name, image: image.clone() };
            match session.client.remove_image(request).await {
                // Without `--node`, it is enough that some node had the image.
                Err(Error::NotFound(_)) if is_all_nodes => Ok(v1::RemovedImages::default()),
                response => response,
            }
        };
        let (removed, failed) =
            request_on_each_node(&nodes, "cannot remove the image", remove_from).await;
        let was_removed =
            removed.iter().any(|(_, removed)| *removed != v1::RemovedImages::default());
        if is_all_nodes && failed.is_none() && !was_removed {
            let reason = format!("no node has an image {image}");
            failure = Some(Failure::new(Exit::NotFound, "cannot remove the image", reason));
        }
        terminal::print(&format_removed(&removed));
        failure = failure.or(failed);
    }
    finish(failure)
}

async fn prune(args: &args::PruneImages, session: &Session) -> Result<Exit, Failure> {
    let nodes = select_nodes(&args.selection, session).await?;
    let request = |node: String| async move {
        if args.all {
            session.client.prune_images(&node).await
        } else {
            remove_dangling(node, session).await
        }
    };
    let pruning = request_on_each_node(&nodes, "cannot remove unused images", request);
    let (removed, failure) = terminal::with_spinner("removing", pruning).await;
    terminal::print(&format_removed(&removed));
    finish(failure)
}

/// Removes a node's dangling images, which have no tag.
async fn remove_dangling(node: String, session: &Session) -> Result<v1::RemovedImages, Error> {
    let mut all = v1::RemovedImages::default();
    let mut bytes = 0;
    let images = session.client.images(&node).await?;
    let is_named = |image: &NodeImage| image.names.iter().any(|name| !name.contains('@'));
    for image in images.into_iter().filter(|image| !is_named(image)) {
        let request = v1::RemoveImageRequest { node_name: node.clone(), image: image.digest };
        match session.client.remove_image(request).await {
            Ok(removed) => {
                bytes += removed.size.parse::<Bytes>().unwrap_or_default().0;
                all.names.extend(removed.names);
                all.digests.extend(removed.digests);
            }
            // A container uses the image, or another client removed it first.
            Err(Error::Precondition(_) | Error::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
    }
    all.size = Bytes(bytes).to_string();
    Ok(all)
}

/// Returns the named nodes, or else all ready nodes.
async fn select_nodes(
    selection: &NodeSelection,
    session: &Session,
) -> Result<Vec<String>, Failure> {
    if !selection.node.is_empty() {
        return Ok(selection.node.clone());
    }
    let nodes = session.client.api::<v1::Node>("");
    let label = selection.platform.as_ref().map(|value| format!("{ARCHITECTURE_LABEL}={value}"));
    let reason =
        if label.is_some() { "no node of this platform is Ready" } else { "no node is Ready" };
    let listed = nodes.list_by(&nodes.query().labels(label.unwrap_or_default())).await;
    let listed = listed.map_err(|error| Failure::from_client("cannot list the nodes", &error))?;
    let ready = listed.items.into_iter().filter(node_is_ready);
    let names: Vec<_> = ready.filter_map(|node| Some(node.metadata?.name)).collect();
    if names.is_empty() {
        return Err(Failure::new(Exit::Failed, "cannot select a node", reason)
            .with_hint("bossctl get nodes"));
    }
    Ok(names)
}

/// Sends a request to all nodes concurrently. A failure on one node does not affect the others, and
/// the first failure determines the command's result.
async fn request_on_each_node<T, F: Future<Output = Result<T, Error>>>(
    nodes: &[String],
    action: &str,
    request: impl FnMut(String) -> F,
) -> (Vec<(String, T)>, Option<Failure>) {
    let responses = join_all(nodes.iter().cloned().map(request)).await;
    let mut successes = Vec::new();
    let mut first_failure = None;
    for (node, response) in nodes.iter().zip(responses) {
        match response {
            Ok(response) => successes.push((node.clone(), response)),
            Err(error) => {
                let failure = Failure::from_client(format!("{action} of node {node}"), &error);
                match first_failure {
                    None => first_failure = Some(failure),
                    Some(_) => terminal::note(&format!("{action} of node {node}: {error}")),
                }
            }
        }
    }
    (successes, first_failure)
}

fn finish(failure: Option<Failure>) -> Result<Exit, Failure> {
    failure.map_or(Ok(Exit::Ok), Err)
}

/// Prints the table of images, unless every node failed.
fn print_images(node_images: Vec<(String, Vec<NodeImage>)>) {
    let lists: Vec<_> =
        node_images.into_iter().map(|(node, images)| (node, stored(images))).collect();
    if !lists.is_empty() {
        terminal::print(&table(&lists));
    }
}

fn stored(images: Vec<NodeImage>) -> v1::ImageList {
    v1::ImageList { images, lazy_digests: Vec::new() }
}

/// Formats one row per tag. An untagged image gets one row with only its digest.
fn table(node_images: &[(String, v1::ImageList)]) -> String {
    let mut rows = Vec::new();
    for (node, list) in node_images {
        for image in &list.images {
            let lazy = if list.lazy_digests.contains(&image.digest) { "yes" } else { "no" };
            let digest = image.digest.chars().take(DIGEST_LEN).collect::<String>();
            let mut tags: Vec<_> = image.names.iter().filter(|name| !name.contains('@')).collect();
            let no_tag = String::new();
            if tags.is_empty() {
                tags.push(&no_tag);
            }
            rows.extend(tags.into_iter().map(|tag| {
                vec![
                    node.clone(),
                    short_name(tag).to_owned(),
                    digest.clone(),
                    size(&image.size),
                    lazy.to_owned(),
                ]
            }));
        }
    }
    output::plain(&HEADERS, &rows)
}

fn json(node: &str, list: &v1::ImageList) -> Vec<serde_json::Value> {
    let item = |image: &NodeImage| {
        serde_json::json!({
            "node": node, "names": image.names, "digest": image.digest, "size": image.size,
            "lazy": list.lazy_digests.contains(&image.digest),
        })
    };
    list.images.iter().map(item).collect()
}

fn format_removed(removed: &[(String, v1::RemovedImages)]) -> String {
    let mut text = String::new();
    for (node, removed) in removed {
        let names = removed.names.iter().filter(|name| !name.contains('@'));
        for name in names {
            text.push_str(&format!(
                "{}: {} removed\n",
                output::clean(node),
                output::clean(short_name(name))
            ));
        }
        if !removed.digests.is_empty() {
            let count = removed.digests.len();
            let bytes = size(&removed.size);
            text.push_str(&format!(
                "{}: images removed: {count}, {bytes} freed\n",
                output::clean(node)
            ));
        }
    }
    text
}

/// Returns the short form of a Docker Hub image name.
fn short_name(name: &str) -> &str {
    let short = name.strip_prefix("docker.io/library/").or(name.strip_prefix("docker.io/"));
    short.unwrap_or(name)
}

/// Formats a byte quantity as a rounded, human-readable size.
pub(super) fn size(quantity: &str) -> String {
    let bytes = quantity.parse::<Bytes>().unwrap_or_default().0;
    match bytes {
        0..1_000_000 => format!("{} kB", bytes.div_ceil(1_000)),
        1_000_000..1_000_000_000 => format!("{} MB", bytes / 1_000_000),
        _ => format!("{}.{} GB", bytes / 1_000_000_000, bytes / 100_000_000 % 10),
    }
}

/// One progress bar for all nodes.
#[derive(Default)]
struct Progress {
    nodes: Mutex<BTreeMap<String, v1::PullProgress>>,
    bar: terminal::Bar,
}

impl Progress {
    fn show(&self, node: &str, update: v1::PullProgress) {
        let mut nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        nodes.insert(node.to_owned(), update);
        let sum = |count: fn(&v1::PullProgress) -> u64| nodes.values().map(count).sum::<u64>();
        let layers = format!(
            "{} of {} layers",
            sum(|node| node.layers_done.into()),
            sum(|node| node.layers.into())
        );
        self.bar.show(&layers, sum(|node| node.bytes_done), sum(|node| node.bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_listed_by_their_short_names() {
        let image = |names: &[&str]| NodeImage {
            names: names.iter().map(|&name| name.to_owned()).collect(),
            digest: format!("sha256:{}", "ab".repeat(32)),
            size: "48Mi".to_owned(),
            imported: false,
        };
        let names = ["docker.io/library/debian:12", "docker.io/library/debian@sha256:abab"];
        let found = [("n1".to_owned(), stored(vec![image(&names), image(&[])]))];
        assert_eq!(
            table(&found),
            "NODE   IMAGE       DIGEST                SIZE    LAZY\n\
             n1     debian:12   sha256:abababababab   50 MB   no\n\
             n1     -           sha256:abababababab   50 MB   no\n"
        );
    }

    #[test]
    fn sizes_are_short() {
        let sizes = ["0", "1", "1500k", "12345678901"].map(size);
        assert_eq!(sizes, ["0 kB", "1 kB", "1 MB", "12.3 GB"]);
    }
}
