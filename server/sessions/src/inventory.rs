//! Asks an agent for the volumes and the pod records on its disk.

use std::sync::Arc;

use boss_client::tunnel::quota::StreamHolder;
use boss_proto::{
    ids::NodeName,
    recovery::InventoryItem,
    streams::{Inventory, Purpose},
};
use futures_util::{StreamExt, TryStreamExt, stream};
use tonic::Status;

use super::Sessions;

impl Sessions {
    /// Returns the node's inventory, or `None` if its agent is too old to have one.
    pub async fn inventory(
        self: &Arc<Self>,
        node: &NodeName,
    ) -> Result<Option<Vec<InventoryItem>>, Status> {
        let holder = StreamHolder {
            caller_uid: "system:controller:recovery".to_owned(),
            ..StreamHolder::default()
        };
        let Some(admitted) = self.request_stream(node, &holder, Inventory::NAME).await? else {
            return Ok(None);
        };
        let items = admitted.start::<Inventory>(self.tasks(), &(), stream::empty().boxed());
        items.try_collect().await.map(Some)
    }
}
