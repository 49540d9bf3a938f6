//! Manages the images of a node, and follows the output of a build.

use base64::{Engine, engine::general_purpose::STANDARD};
use boss_client::{
    Client,
    build::{Build, BuildEvent},
};
use boss_proto::v1::{self, pull_image_response::Body as Pulled};
use serde::Deserialize;
use serde_json::json;

use super::{calls::MethodResult, params::Params, problem::Problem, socket::Sink};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Image {
    image: String,
}

pub(super) async fn list(client: &Client, params: Params) -> MethodResult {
    let images = client.images(&params.name).await?;
    Ok(json!({ "images": images }))
}

pub(super) async fn pull(client: &Client, mut params: Params) -> MethodResult {
    let Image { image } = params.take_args()?;
    let request = v1::PullImageRequest { node_name: params.name, image, ..Default::default() };
    let mut pull = client.pull_image(request).await?;
    loop {
        if let Pulled::Image(image) = pull.next().await? {
            return Ok(json!(image));
        }
    }
}

pub(super) async fn remove(client: &Client, mut params: Params) -> MethodResult {
    let Image { image } = params.take_args()?;
    let removed =
        client.remove_image(v1::RemoveImageRequest { node_name: params.name, image }).await?;
    Ok(json!(removed))
}

pub(super) async fn prune(client: &Client, params: Params) -> MethodResult {
    let removed = client.prune_images(&params.name).await?;
    Ok(json!(removed))
}

/// Sends the output of a build's steps from the beginning, until the build has finished.
pub(super) async fn follow_build(
    client: &Client,
    params: Params,
    sink: &Sink,
) -> Result<(), Problem> {
    let mut build = Build::named(client, &params.namespace, &params.name);
    while let Some(event) = build.next().await? {
        if let BuildEvent::Output(output) = event {
            let data = json!({ "step": output.step, "data": STANDARD.encode(&output.data) });
            sink.data(data).await;
        }
    }
    Ok(())
}
