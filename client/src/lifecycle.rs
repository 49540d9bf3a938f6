//! Reads the life cycle log.

use boss_proto::{
    limits::MESSAGE_BYTES_MAX,
    v1::{self, lifecycle_events_client::LifecycleEventsClient},
};

use crate::{Client, Error};

impl Client {
    /// Returns one page of the life cycle events of a namespace's pods, including deleted ones.
    pub async fn lifecycle_events(
        &self,
        request: v1::ListLifecycleEventsRequest,
    ) -> Result<v1::ListLifecycleEventsResponse, Error> {
        self.unary(request, |channel, request| async move {
            let client = LifecycleEventsClient::new(channel);
            client.max_decoding_message_size(MESSAGE_BYTES_MAX).list(request).await
        })
        .await
    }
}
