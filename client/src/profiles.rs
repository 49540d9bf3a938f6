//! CPU and heap profiles of servers and agents.

use boss_proto::v1::{self, profiles_client::ProfilesClient};
use tonic::Streaming;

use crate::{Client, Error};

impl Client {
    /// Profiles the contacted server or the agent of a node, and streams the result in pprof
    /// format. Dropping the stream stops the sampling.
    pub async fn collect_profile(
        &self,
        request: v1::CollectProfileRequest,
    ) -> Result<Streaming<v1::ProfileChunk>, Error> {
        let send =
            |channel, request| async move { ProfilesClient::new(channel).collect(request).await };
        self.open_stream(request, send).await
    }
}
