//! Builds what the Node status says about images. Pure: no I/O.

use boss_node_images::Image;
use boss_proto::v1::{Condition, NodeImage};
use prost::Message;

/// Every scheduler reads the Node object; more images would bloat it with ones that few pods use.
const IMAGES_MAX: usize = 50;
const NAMES_MAX: usize = 5;
const BYTES_MAX: usize = 24 * 1024;

/// Selects the images to report from a list that starts with the most recently used. The result is
/// sorted by digest, so that merely using an image does not change the status.
#[must_use]
pub(crate) fn select_reported(images: &[Image]) -> Vec<NodeImage> {
    let mut bytes = 0;
    // List imported images first, because other nodes can only discover them through this list.
    let (imported, pulled): (Vec<_>, Vec<_>) = images.iter().partition(|image| image.is_imported);
    let mut selected: Vec<_> =
        imported.into_iter().chain(pulled).take(IMAGES_MAX).map(to_proto_truncated).collect();
    selected.retain(|image| {
        bytes += image.encoded_len();
        bytes <= BYTES_MAX
    });
    selected.sort_by(|a, b| a.digest.cmp(&b.digest));
    selected
}

/// Reports why the node cannot load images on demand. A node that can has no such condition.
pub(super) fn write_condition(
    conditions: &mut Vec<Condition>,
    problem: Option<String>,
    now_seconds: i64,
) {
    const TYPE: &str = "LazyImageLoading";
    conditions.retain(|old| old.r#type != TYPE || Some(&old.message) == problem.as_ref());
    if let Some(message) = problem.filter(|_| conditions.iter().all(|old| old.r#type != TYPE)) {
        conditions.push(Condition {
            r#type: TYPE.to_owned(),
            status: "False".to_owned(),
            reason: "Unsupported".to_owned(),
            message,
            last_transition_time: Some(pbjson_types::Timestamp { seconds: now_seconds, nanos: 0 }),
            ..Condition::default()
        });
    }
}

/// Converts an image and truncates its names. Tags come before digests, since pods mostly use tags.
fn to_proto_truncated(image: &Image) -> NodeImage {
    let mut image = image.to_proto();
    image.names.sort_by_key(|name| name.contains('@'));
    image.names.truncate(NAMES_MAX);
    image
}

#[cfg(test)]
mod tests {
    use boss_node_images::ImageConfig;

    use super::*;

    fn image(number: usize) -> Image {
        let name = |tag: usize| format!("docker.io/library/{}:{tag}", "a".repeat(100));
        Image {
            digest: format!("sha256:{number:064x}").parse().unwrap(),
            names: (0..number).map(name).collect(),
            config: ImageConfig::default(),
            layers: Vec::new(),
            size_bytes: 1 << 20,
            is_imported: false,
            saved: None,
        }
    }

    #[test]
    fn the_reported_list_is_limited_and_has_a_stable_order() {
        let images: Vec<_> = (0..100).rev().map(image).collect();
        let selected = select_reported(&images);
        assert!(selected.len() > 10 && selected.len() <= IMAGES_MAX);
        assert!(selected.iter().map(Message::encoded_len).sum::<usize>() <= BYTES_MAX);
        assert!(selected.iter().all(|image| image.names.len() <= NAMES_MAX && image.size == "1Mi"));
        let few = [image(1), image(2)];
        assert_eq!(select_reported(&few), select_reported(&[few[1].clone(), few[0].clone()]));
    }
}
