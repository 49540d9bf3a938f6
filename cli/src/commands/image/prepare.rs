//! `bossctl image prepare`: indexes a list of images. One that fails does not stop the others.

use std::{collections::HashSet, fs, io::Read, path::Path};

use boss_client::Error;
use boss_proto::{image::Reference, quantity::Bytes, snapshots, v1};
use bossctl_args::PrepareImages;
use bossctl_runtime::{Exit, Failure, Session, output::clean, terminal};
use futures_util::{StreamExt, stream};

use super::{registry_credentials, size};

const ACTION: &str = "cannot prepare the images";
/// The requests in flight for each node, so that downloads overlap with indexing.
const REQUESTS_PER_NODE: usize = 3;

pub(super) async fn run(args: &PrepareImages, session: &Session) -> Result<Exit, Failure> {
    let mut images = args.images.clone();
    for path in &args.filename {
        images.extend(read_list(path).map_err(|problem| {
            Failure::bad_input(ACTION, format!("{}: {problem}", path.display()))
        })?);
    }
    let mut seen = HashSet::new();
    images.retain(|image| seen.insert(image.clone()));
    if images.is_empty() {
        return Err(Failure::bad_input(ACTION, "the list is empty: write one image on each line"));
    }
    // The requests below have no short deadline that would reveal an unreachable cluster.
    session.client.who_am_i().await.map_err(|error| Failure::from_client(ACTION, &error))?;
    let total = images.len();
    let nodes = if args.node.is_empty() { vec![String::new()] } else { args.node.clone() };
    let prepare = |(image, node_name): (String, String)| async move {
        let docker_config = match image.parse() {
            Ok(name) => registry_credentials(&name).await,
            Err(_) => Vec::new(),
        };
        let request = v1::PrepareImageRequest {
            node_name,
            image: image.clone(),
            docker_config: docker_config.into(),
            namespace: session.namespace.to_string(),
        };
        (image, session.client.prepare_image(request).await)
    };
    let concurrency = REQUESTS_PER_NODE * nodes.len();
    let requests = stream::iter(images.into_iter().zip(nodes.into_iter().cycle()));
    let mut results = requests.map(prepare).buffer_unordered(concurrency).enumerate();
    let (mut failed, mut bytes) = (0, 0);
    while let Some((index, (image, result))) =
        terminal::with_spinner("preparing", results.next()).await
    {
        let prefix = format!("[{}/{total}] {}", index + 1, clean(&image));
        match result {
            Ok(prepared) if prepared.unchanged => terminal::print(&format!("{prefix} unchanged\n")),
            Ok(prepared) => {
                bytes += prepared.size.parse::<Bytes>().unwrap_or_default().0;
                terminal::print(&format!("{prefix} prepared, {} added\n", size(&prepared.size)));
            }
            Err(error @ (Error::Precondition(_) | Error::NotFound(_) | Error::Invalid { .. })) => {
                failed += 1;
                terminal::note(&format!("{prefix} failed: {}", clean(&error.to_string())));
            }
            // The remaining images would fail in the same way.
            Err(error) => return Err(Failure::from_client(ACTION, &error)),
        }
    }
    if failed > 0 {
        let reason = format!("{failed} of {total} failed");
        return Err(Failure::new(Exit::Failed, ACTION, reason)
            .with_hint("run the command again: it skips the images that are prepared"));
    }
    if total > 1 {
        terminal::note(&format!("{total} images are prepared, {} added", size(&bytes.to_string())));
    }
    Ok(Exit::Ok)
}

fn read_list(path: &Path) -> Result<Vec<String>, String> {
    let mut bytes = Vec::new();
    let read = if path == Path::new("-") {
        std::io::stdin().read_to_end(&mut bytes)
    } else {
        fs::File::open(path).and_then(|mut file| file.read_to_end(&mut bytes))
    };
    read.map_err(|error| error.to_string())?;
    parse_list(&boss_base::text::decode(bytes).map_err(|error| error.to_string())?)
}

/// Parses a JSON array, or one image on each line, with comments and the punctuation of YAML and CSV.
fn parse_list(text: &str) -> Result<Vec<String>, String> {
    if let Ok(images) = serde_json::from_str(text) {
        return Ok(images);
    }
    let mut images = Vec::new();
    for (number, line) in (1..).zip(text.lines().flat_map(|line| line.split('\r'))) {
        let line = line.split('#').next().unwrap_or_default().trim().trim_start_matches("- ");
        let image = line.trim_matches([' ', '"', '\'', ',']);
        match image.parse::<Reference>() {
            _ if matches!(image, "" | "---") => {}
            Err(problem) if snapshots::name_of(image).is_none() => {
                return Err(format!("line {number}: {problem}"));
            }
            _ => images.push(image.to_owned()),
        }
    }
    Ok(images)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_may_be_text_yaml_csv_or_json_and_an_error_names_its_line() {
        for text in [
            "# tasks\r\n a:1 # first\r\n\r\nb",
            "---\n- a:1\n- 'b'\n",
            "\"a:1\",\rb,",
            r#"["a:1", "b"]"#,
        ] {
            assert_eq!(parse_list(text).unwrap(), ["a:1", "b"], "{text}");
        }
        assert!(parse_list("a\r\n\r\nb c").unwrap_err().starts_with("line 3: "));
    }
}
