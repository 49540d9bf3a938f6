//! The requests to the bucket. Each has a timeout, and moves one object of bounded size.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use boss_base::{
    clock::SystemClock,
    retry::{Retries, TRANSFER_PATIENCE},
};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, future::BoxFuture, stream};
use object_store::{
    GetOptions, ObjectStore, ObjectStoreExt, PutOptions, PutResult, RetryConfig,
    aws::{AmazonS3Builder, Checksum},
    path::Path,
};

use crate::{
    Error, Repository, Settings, credentials::CredentialsFile, signing::RingProvider,
    transport::Transport,
};

/// The size of the largest object that can be written or read.
pub(crate) const OBJECT_BYTES_MAX: usize = 64 << 20;
/// The number of small requests that one operation has in flight.
pub(crate) const CONCURRENT_REQUESTS: usize = 8;

/// How long a transfer in the background waits for a bucket that is unavailable.
const OUTAGE_MAX: Duration = Duration::from_secs(600);
const OUTAGE_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Tells why a transfer is waiting for the bucket. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct Outage(Arc<Mutex<Option<Error>>>);

impl Outage {
    /// Returns the error that the transfer is waiting out, if any.
    #[must_use]
    pub fn error(&self) -> Option<Error> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set(&self, error: Option<Error>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = error;
    }
}

/// One cluster's part of a bucket. Cheap to clone.
#[derive(Clone)]
pub struct Bucket {
    store: Arc<dyn ObjectStore>,
    /// Sends a checksum with each object. Object Lock requires one, and some services reject it.
    store_with_checksums: Arc<dyn ObjectStore>,
    needs_checksums: Arc<AtomicBool>,
    pub(crate) cluster_id: Arc<str>,
    timeout: Duration,
    outage: Option<Outage>,
}

impl Bucket {
    /// Creates the client. It sends no request yet.
    pub fn new(settings: &Settings, cluster_id: &str) -> Result<Self, Error> {
        let builder = AmazonS3Builder::new()
            .with_endpoint(&settings.endpoint)
            .with_bucket_name(&settings.name)
            .with_region(&settings.region)
            .with_credentials(Arc::new(CredentialsFile(settings.credentials.clone())))
            .with_crypto_provider(Arc::new(RingProvider))
            .with_http_connector(Transport::new(settings.ca.as_deref()).map_err(Error::Other)?)
            .with_disable_bulk_delete(true)
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
        let build = |builder: AmazonS3Builder| {
            let invalid = |error| Error::Other(format!("the [bucket] section is invalid: {error}"));
            builder.build().map(Arc::new).map_err(invalid)
        };
        Ok(Self {
            store: build(builder.clone())?,
            store_with_checksums: build(builder.with_checksum_algorithm(Checksum::SHA256))?,
            needs_checksums: Arc::default(),
            cluster_id: cluster_id.into(),
            timeout: settings.timeout,
            outage: None,
        })
    }

    /// Returns a client whose requests wait out an outage of minutes, so that a transfer continues
    /// where it was. They report it to `outage` meanwhile.
    #[must_use]
    pub fn waiting_out(&self, outage: &Outage) -> Self {
        Self { outage: Some(outage.clone()), ..self.clone() }
    }

    /// Returns the snapshot data of a namespace.
    #[must_use]
    pub fn namespace(&self, name: &str) -> Repository {
        Repository::new(self.clone(), &format!("namespaces/{name}"))
    }

    /// Returns the content of indexed images.
    #[must_use]
    pub fn images(&self) -> Repository {
        Repository::new(self.clone(), "images")
    }

    /// Lists the namespaces that have data, including deleted ones.
    pub async fn namespaces(&self) -> Result<Vec<String>, Error> {
        self.directories("namespaces").await
    }

    /// Checks that this server can write. Returns whether the bucket keeps old versions of objects.
    pub async fn probe_write(&self, server_id: u64) -> Result<bool, Error> {
        let written =
            self.write(&format!("probes/{server_id}"), Bytes::from_static(b"ok\n")).await?;
        Ok(written.version.is_some_and(|version| version != "null"))
    }

    /// Checks that this server can read what [`Self::probe_write`] has written.
    pub async fn probe_read(&self, server_id: u64) -> Result<(), Error> {
        self.get(&format!("probes/{server_id}"), None).await.map(drop)
    }

    pub(crate) async fn put(&self, path: &str, data: Bytes) -> Result<(), Error> {
        self.write(path, data).await.map(drop)
    }

    async fn write(&self, path: &str, data: Bytes) -> Result<PutResult, Error> {
        let path = &self.locate(path);
        if data.len() > OBJECT_BYTES_MAX {
            return Err(Error::Other(format!("{path} exceeds {} MiB", OBJECT_BYTES_MAX >> 20)));
        }
        let options = PutOptions::default;
        if !self.needs_checksums.load(Ordering::Relaxed) {
            match self
                .send(path, || self.store.put_opts(path, data.clone().into(), options()))
                .await
            {
                Err(Error::InvalidRequest(_)) => {}
                result => return result,
            }
        }
        let store = &self.store_with_checksums;
        let written =
            self.send(path, || store.put_opts(path, data.clone().into(), options())).await?;
        self.needs_checksums.store(true, Ordering::Relaxed);
        Ok(written)
    }

    pub(crate) async fn get(&self, path: &str, range: Option<Range<u64>>) -> Result<Bytes, Error> {
        let path = &self.locate(path);
        let options = GetOptions { range: range.map(Into::into), ..GetOptions::default() };
        let request = |options| async move {
            // Not `bytes()`, which allocates whatever size the response announces.
            let chunks = self.store.get_opts(path, options).await?.into_stream();
            object_store::collect_bytes(chunks, None).await
        };
        self.send(path, || Box::pin(request(options.clone()))).await
    }

    pub(crate) async fn size(&self, path: &str) -> Result<u64, Error> {
        let located = self.locate(path);
        match self.send(&located, || Box::pin(self.store.head(&located))).await {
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
            match self.send(&path, || Box::pin(self.store.delete(&path))).await {
                Err(Error::Missing(_)) => Ok(()),
                result => result,
            }
        });
        deletions.buffer_unordered(CONCURRENT_REQUESTS).try_collect().await
    }

    /// Lists the objects below a directory, by their paths relative to it.
    pub(crate) async fn list(&self, directory: &str) -> Result<BTreeSet<String>, Error> {
        Ok(self.sizes(directory).await?.into_keys().collect())
    }

    /// Like [`Self::list`], with the size of each object.
    pub(crate) async fn sizes(&self, directory: &str) -> Result<BTreeMap<String, u64>, Error> {
        let path = self.locate(directory);
        let prefix = format!("{path}/");
        let mut objects = self.store.list(Some(&path));
        let mut sizes = BTreeMap::new();
        let mut last = None;
        let mut retries = self.retries();
        loop {
            match self.attempt(&path, Box::pin(objects.try_next())).await {
                Ok(None) => return Ok(sizes),
                Ok(Some(object)) => {
                    let name = object.location.as_ref().strip_prefix(&prefix);
                    if name.is_some_and(|name| sizes.insert(name.to_owned(), object.size).is_none())
                    {
                        retries.reset();
                    }
                    last = Some(object.location);
                }
                Err(error) if !is_retried(&error, &mut retries).await => return Err(error),
                Err(_) => {
                    objects = match &last {
                        Some(last) => self.store.list_with_offset(Some(&path), last),
                        None => self.store.list(Some(&path)),
                    };
                }
            }
        }
    }

    async fn directories(&self, directory: &str) -> Result<Vec<String>, Error> {
        let path = self.locate(directory);
        let listed = self.send(&path, || self.store.list_with_delimiter(Some(&path))).await?;
        Ok(listed.common_prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    pub(crate) fn corrupt(&self, path: &str) -> Error {
        Error::Corrupt(self.locate(path).to_string())
    }

    pub(crate) fn locate(&self, path: &str) -> Path {
        Path::from(format!("{}/{path}", self.cluster_id))
    }

    fn retries(&self) -> Retries {
        Retries::new(Arc::new(SystemClock)).with_patience(TRANSFER_PATIENCE.min(self.timeout))
    }

    /// Sends a request, and repeats it after transient failures. All our requests are idempotent.
    async fn send<'a, T: Send>(
        &self,
        path: &Path,
        request: impl Fn() -> BoxFuture<'a, object_store::Result<T>>,
    ) -> Result<T, Error> {
        let started = tokio::time::Instant::now();
        let mut retries = self.retries();
        loop {
            match (self.attempt(path, request()).await, &self.outage) {
                (Err(error), _) if is_retried(&error, &mut retries).await => {}
                (Err(error), Some(outage))
                    if error.is_transient() && started.elapsed() < OUTAGE_MAX =>
                {
                    outage.set(Some(error));
                    tokio::time::sleep(OUTAGE_POLL_INTERVAL).await;
                }
                (result, outage) => {
                    outage.iter().for_each(|outage| outage.set(None));
                    return result;
                }
            }
        }
    }

    async fn attempt<T>(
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

/// Waits before the next attempt, if the error allows one.
async fn is_retried(error: &Error, retries: &mut Retries) -> bool {
    match error {
        // `object_store` does not expose the headers of the response.
        Error::Busy(_) => retries.wait(Some(&http::HeaderMap::new())).await,
        Error::Unavailable(_) => retries.wait(None).await,
        _ => false,
    }
}
