//! The requests to the bucket. Each has a timeout, and moves one object of bounded size.

use std::{collections::BTreeSet, ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, future::BoxFuture, stream};
use object_store::{
    BackoffConfig, GetOptions, ObjectStore, ObjectStoreExt, PutOptions, RetryConfig,
    aws::AmazonS3Builder, path::Path,
};

use crate::{
    Error, Repository, Settings, credentials::CredentialsFile, signing::RingProvider,
    transport::Transport,
};

/// The size of the largest object that can be written or read.
pub(crate) const OBJECT_BYTES_MAX: usize = 64 << 20;
/// The number of small requests that one operation has in flight.
pub(crate) const CONCURRENT_REQUESTS: usize = 8;

/// One cluster's part of a bucket. Cheap to clone.
#[derive(Clone)]
pub struct Bucket {
    store: Arc<dyn ObjectStore>,
    pub(crate) cluster_id: Arc<str>,
    timeout: Duration,
}

impl Bucket {
    /// Creates the client. It sends no request yet.
    pub fn new(settings: &Settings, cluster_id: &str) -> Result<Self, Error> {
        let retry = RetryConfig {
            backoff: BackoffConfig {
                max_backoff: Duration::from_millis(400),
                ..BackoffConfig::default()
            },
            max_retries: 3,
            retry_timeout: settings.timeout,
        };
        let store = AmazonS3Builder::new()
            .with_endpoint(&settings.endpoint)
            .with_bucket_name(&settings.name)
            .with_region(&settings.region)
            .with_credentials(Arc::new(CredentialsFile(settings.credentials.clone())))
            .with_crypto_provider(Arc::new(RingProvider))
            .with_http_connector(Transport::new(settings.ca.as_deref()).map_err(Error::Other)?)
            .with_disable_bulk_delete(true)
            .with_retry(retry)
            .build()
            .map_err(|error| Error::Other(format!("the [bucket] section is invalid: {error}")))?;
        Ok(Self {
            store: Arc::new(store),
            cluster_id: cluster_id.into(),
            timeout: settings.timeout,
        })
    }

    /// Returns the snapshot data of a namespace.
    #[must_use]
    pub fn namespace(&self, name: &str) -> Repository {
        Repository::new(self.clone(), name)
    }

    /// Lists the namespaces that have data, including deleted ones.
    pub async fn namespaces(&self) -> Result<Vec<String>, Error> {
        self.directories("namespaces").await
    }

    /// Checks that this server can write and read.
    pub async fn probe(&self, server_id: u64) -> Result<(), Error> {
        let path = format!("probes/{server_id}");
        self.put(&path, Bytes::from_static(b"ok\n")).await?;
        self.get(&path, None).await.map(drop)
    }

    pub(crate) async fn put(&self, path: &str, data: Bytes) -> Result<(), Error> {
        let path = self.locate(path);
        if data.len() > OBJECT_BYTES_MAX {
            return Err(Error::Other(format!("{path} exceeds {} MiB", OBJECT_BYTES_MAX >> 20)));
        }
        let request = self.store.put_opts(&path, data.into(), PutOptions::default());
        self.send(&path, request).await.map(drop)
    }

    pub(crate) async fn get(&self, path: &str, range: Option<Range<u64>>) -> Result<Bytes, Error> {
        let path = self.locate(path);
        let options = GetOptions { range: range.map(Into::into), ..GetOptions::default() };
        let request = async {
            // Not `bytes()`, which allocates whatever size the response announces.
            let chunks = self.store.get_opts(&path, options).await?.into_stream();
            object_store::collect_bytes(chunks, None).await
        };
        self.send(&path, Box::pin(request)).await
    }

    pub(crate) async fn size(&self, path: &str) -> Result<u64, Error> {
        let located = self.locate(path);
        match self.send(&located, Box::pin(self.store.head(&located))).await {
            // The response to HEAD has no body to tell a missing object from a missing bucket.
            Err(Error::Missing(_)) => Ok(self.get(path, None).await?.len() as u64),
            result => Ok(result?.size),
        }
    }

    /// Reads an object with one name on each line.
    pub(crate) async fn get_lines(&self, path: &str) -> Result<Vec<String>, Error> {
        let bytes = self.get(path, None).await?;
        let text = std::str::from_utf8(&bytes).map_err(|_| self.corrupt(path))?;
        Ok(text.lines().map(str::to_owned).collect())
    }

    /// Deletes objects of a directory. Missing ones are ignored.
    pub(crate) async fn delete(&self, directory: &str, names: Vec<String>) -> Result<(), Error> {
        let deletions = stream::iter(names).map(|name| async move {
            let path = self.locate(&format!("{directory}/{name}"));
            match self.send(&path, Box::pin(self.store.delete(&path))).await {
                Err(Error::Missing(_)) => Ok(()),
                result => result,
            }
        });
        deletions.buffer_unordered(CONCURRENT_REQUESTS).try_collect().await
    }

    /// Lists the objects below a directory, by their paths relative to it.
    pub(crate) async fn list(&self, directory: &str) -> Result<BTreeSet<String>, Error> {
        let path = self.locate(directory);
        let prefix = format!("{path}/");
        let mut objects = self.store.list(Some(&path));
        let mut names = BTreeSet::new();
        while let Some(object) = self.send(&path, Box::pin(objects.try_next())).await? {
            names.extend(object.location.as_ref().strip_prefix(&prefix).map(str::to_owned));
        }
        Ok(names)
    }

    async fn directories(&self, directory: &str) -> Result<Vec<String>, Error> {
        let path = self.locate(directory);
        let listed = self.send(&path, self.store.list_with_delimiter(Some(&path))).await?;
        Ok(listed.common_prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    pub(crate) fn corrupt(&self, path: &str) -> Error {
        Error::Corrupt(self.locate(path).to_string())
    }

    pub(crate) fn locate(&self, path: &str) -> Path {
        Path::from(format!("{}/{path}", self.cluster_id))
    }

    async fn send<T>(
        &self,
        path: &Path,
        request: BoxFuture<'_, object_store::Result<T>>,
    ) -> Result<T, Error> {
        match tokio::time::timeout(self.timeout, request).await {
            Ok(result) => result.map_err(|error| Error::from_store(&error, path.as_ref())),
            Err(_elapsed) => Err(Error::Slow(self.timeout)),
        }
    }
}
