//! The names of built images.

use boss_proto::{builds::tag_name, v1};

use crate::{Client, DeleteOptions, Detail, Error};

impl Client {
    /// Removes the name of a built image. The image is collected once it has no name.
    pub async fn untag_image(&self, namespace: &str, image: &str) -> Result<(), Error> {
        let unknown = || Error::NotFound(Detail::new(format!("no built image is named {image:?}")));
        let name = tag_name(image).ok_or_else(unknown)?;
        self.api::<v1::ImageTag>(namespace).delete(&name, &DeleteOptions::default()).await.map(drop)
    }
}
