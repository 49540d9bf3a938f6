//! A process's TLS identity and trusted CAs, loaded from PEM and reloadable while connections stay
//! open.

use std::{
    io,
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};

use arc_swap::ArcSwap;
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::{Resumption, WebPkiServerVerifier},
    server::{NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier},
    version::TLS13,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject};
use tokio::sync::watch;

use super::{
    ALPN, ALPN_HTTP1, BadCertificate, ClientAuth, PeerCertificate, PemSource, PemSources,
    TlsAcceptor, pem_sources::Labels, provider,
};
use crate::tasks::{OnExit, Tasks};

/// The paths of an identity's PEM files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Files {
    /// The certificate, followed by its intermediates.
    pub certificate: PathBuf,
    /// The private key.
    pub key: PathBuf,
    /// The trusted CA certificates.
    pub ca: PathBuf,
}

/// An identity's PEM data in memory.
#[derive(Clone)]
pub struct Pem {
    /// The certificate chain and its key. `None` for a client that authenticates by other means.
    pub own: Option<(Vec<u8>, Vec<u8>)>,
    /// The trusted CA certificates.
    pub ca: Vec<u8>,
}

/// An identity cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        /// The file's path.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A certificate or key is invalid.
    #[error("{label} is not usable: {problem}")]
    Unusable {
        /// The file, or the kind of document when there is no file.
        label: String,
        /// A description of the error.
        problem: String,
    },
}

/// The outcome of a reload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reloaded {
    /// The files have the same content as before.
    Unchanged,
    /// New connections use the new identity; those that are open keep theirs.
    Changed,
}

/// A certificate with its key, and the trusted CAs. Clones share their state, so a reload affects
/// all of them.
#[derive(Clone)]
pub struct Identity(Arc<IdentityInner>);

struct IdentityInner {
    sources: PemSources,
    loaded: ArcSwap<LoadedIdentity>,
    /// The generation, incremented by each reload that changes something.
    changes: watch::Sender<u64>,
}

/// One generation of an identity, with the precomputed configurations for handshakes.
pub(super) struct LoadedIdentity {
    pem: Pem,
    own: Option<Arc<PeerCertificate>>,
    servers: Option<Acceptors>,
    client_verifier: Arc<dyn ClientCertVerifier>,
    pub(super) client: Arc<ClientConfig>,
}

struct Acceptors {
    required: TlsAcceptor,
    optional: TlsAcceptor,
}

impl Identity {
    /// Loads and validates an identity from files. It can [`reload`](Identity::reload) later.
    pub fn load(files: &Files) -> Result<Self, Error> {
        Self::open(files.into())
    }

    /// Creates an identity from PEM data in memory.
    pub fn from_pem(pem: Pem) -> Result<Self, Error> {
        let in_memory =
            |(certificate, key)| (PemSource::Memory(certificate), PemSource::Memory(key));
        Self::open(PemSources { own: pem.own.map(in_memory), ca: PemSource::Memory(pem.ca) })
    }

    /// Loads and validates an identity. The parts that are files can [`reload`](Identity::reload)
    /// later.
    pub fn open(sources: PemSources) -> Result<Self, Error> {
        let loaded =
            ArcSwap::from_pointee(LoadedIdentity::new(sources.read()?, &sources.labels())?);
        Ok(Self(Arc::new(IdentityInner { sources, loaded, changes: watch::Sender::default() })))
    }

    /// Reads the files again. If they are invalid, the old identity stays in use.
    pub fn reload(&self) -> Result<Reloaded, Error> {
        let sources = &self.0.sources;
        let pem = sources.read()?;
        let current = self.0.loaded.load();
        if pem.own == current.pem.own && pem.ca == current.pem.ca {
            return Ok(Reloaded::Unchanged);
        }
        self.0.loaded.store(Arc::new(LoadedIdentity::new(pem, &sources.labels())?));
        self.0.changes.send_modify(|generation| *generation += 1);
        Ok(Reloaded::Changed)
    }

    /// A receiver that is notified whenever a reload changes the identity.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes.subscribe()
    }

    /// The paths of the identity, if all of its parts are files.
    #[must_use]
    pub fn files(&self) -> Option<Files> {
        self.0.sources.files()
    }

    /// The trusted CA certificates, as PEM.
    #[must_use]
    pub fn ca_pem(&self) -> String {
        String::from_utf8_lossy(&self.0.loaded.load().pem.ca).into_owned()
    }

    /// Polls the files' modification times every `interval` and reloads on a change. Invalid files
    /// are logged and retried.
    pub fn reload_on_change(&self, tasks: &Tasks, interval: Duration) {
        if self.0.sources.paths().is_empty() {
            return;
        }
        let watcher = Watcher {
            identity: self.clone(),
            modification_times: self.0.sources.modification_times(),
        };
        let token = tasks.token();
        tasks.spawn("tls-reload", OnExit::Log, async move {
            token.run_until_cancelled(watcher.run(interval)).await;
        });
    }

    /// Our own certificate, if we have one.
    #[must_use]
    pub fn certificate(&self) -> Option<Arc<PeerCertificate>> {
        self.0.loaded.load().own.clone()
    }

    /// Our current certificate and key, for a TLS client that trusts other CAs than ours.
    #[must_use]
    pub fn client_certificate(&self) -> Arc<dyn rustls::client::ResolvesClientCert> {
        Arc::clone(&self.loaded().client.client_auth_cert_resolver)
    }

    /// Verifies a client's chain (DER, leaf first) as the acceptor does, for a connection that
    /// another server terminated. `now` is in seconds since the Unix epoch. This does not prove
    /// possession of the key.
    pub fn verify_client<B: AsRef<[u8]>>(
        &self,
        chain: &[B],
        now: u64,
    ) -> Result<PeerCertificate, BadCertificate> {
        let chain: Vec<_> = chain.iter().map(|der| CertificateDer::from(der.as_ref())).collect();
        let empty_chain = || BadCertificate::Unreadable("the chain is empty".to_owned());
        let (leaf, intermediates) = chain.split_first().ok_or_else(empty_chain)?;
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now));
        self.loaded()
            .client_verifier
            .verify_client_cert(leaf, intermediates, now)
            .map_err(|error| classify_error(&error))?;
        PeerCertificate::from_der(leaf)
    }

    pub(super) fn loaded(&self) -> Arc<LoadedIdentity> {
        self.0.loaded.load_full()
    }
}

impl LoadedIdentity {
    fn new(pem: Pem, labels: &Labels) -> Result<Self, Error> {
        let roots = Arc::new(read_roots(&pem.ca, &labels.ca)?);
        let own = match &pem.own {
            Some((chain, key)) => Some(OwnCertificate::read(chain, key, labels)?),
            None => None,
        };
        let client = Arc::new(client_config(&roots, own.as_ref(), labels)?);
        let servers = match &own {
            Some(own) => Some(Acceptors {
                required: acceptor(&roots, own, ClientAuth::Required, labels)?,
                optional: acceptor(&roots, own, ClientAuth::Optional, labels)?,
            }),
            None => None,
        };
        let verifier = client_verifier(&roots, ClientAuth::Required, labels)?;
        Ok(Self {
            pem,
            own: own.map(|own| own.certificate),
            servers,
            client_verifier: verifier,
            client,
        })
    }

    /// The acceptor, or `None` if the identity has no certificate.
    pub(super) fn server(&self, client_auth: ClientAuth) -> Option<TlsAcceptor> {
        let servers = self.servers.as_ref()?;
        Some(match client_auth {
            ClientAuth::Required => servers.required.clone(),
            ClientAuth::Optional => servers.optional.clone(),
        })
    }
}

/// Classifies a certificate verification error.
pub(super) fn classify_error(error: &rustls::Error) -> BadCertificate {
    use rustls::CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    match error {
        rustls::Error::InvalidCertificate(Expired | ExpiredContext { .. }) => {
            BadCertificate::Expired
        }
        rustls::Error::InvalidCertificate(NotValidYet | NotValidYetContext { .. }) => {
            BadCertificate::NotYetValid
        }
        other => BadCertificate::Untrusted(other.to_string()),
    }
}

struct OwnCertificate {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    certificate: Arc<PeerCertificate>,
}

impl OwnCertificate {
    fn read(chain: &[u8], key: &[u8], labels: &Labels) -> Result<Self, Error> {
        let chain = read_certificates(chain, &labels.certificate)?;
        let parsed = PeerCertificate::from_der(&chain[0])
            .map_err(|error| unusable(&labels.certificate, error))?;
        let key =
            PrivateKeyDer::from_pem_slice(key).map_err(|error| unusable(&labels.key, error))?;
        Ok(Self { chain, key, certificate: Arc::new(parsed) })
    }
}

fn client_config(
    roots: &Arc<RootCertStore>,
    own: Option<&OwnCertificate>,
    labels: &Labels,
) -> Result<ClientConfig, Error> {
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::clone(roots), provider())
        .build()
        .map_err(|error| unusable(&labels.ca, error))?;
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| unusable("TLS 1.3", error))?
        .with_webpki_verifier(verifier);
    let mut config = match own {
        Some(own) => builder
            .with_client_auth_cert(own.chain.clone(), own.key.clone_key())
            .map_err(|error| unusable(&labels.key, error))?,
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![ALPN.to_vec()];
    // A resumed session would skip verification against the currently trusted CAs.
    config.resumption = Resumption::disabled();
    Ok(config)
}

fn acceptor(
    roots: &Arc<RootCertStore>,
    own: &OwnCertificate,
    client_auth: ClientAuth,
    labels: &Labels,
) -> Result<TlsAcceptor, Error> {
    let verifier = client_verifier(roots, client_auth, labels)?;
    TlsAcceptor::new(|provider| {
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| unusable("TLS 1.3", error))?
            .with_client_cert_verifier(Arc::clone(&verifier))
            .with_single_cert(own.chain.clone(), own.key.clone_key())
            .map_err(|error| unusable(&labels.key, error))?;
        config.alpn_protocols = match client_auth {
            ClientAuth::Required => vec![ALPN.to_vec()],
            ClientAuth::Optional => vec![ALPN.to_vec(), ALPN_HTTP1.to_vec()],
        };
        // As for clients, disable resumption so that no session outlives a change of trust.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    })
}

fn client_verifier(
    roots: &Arc<RootCertStore>,
    client_auth: ClientAuth,
    labels: &Labels,
) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), provider());
    let verifier = match client_auth {
        ClientAuth::Required => verifier,
        ClientAuth::Optional => verifier.allow_unauthenticated(),
    };
    verifier.build().map_err(|error| unusable(&labels.ca, error))
}

fn read_roots(pem: &[u8], label: &str) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in read_certificates(pem, label)? {
        roots.add(certificate).map_err(|error| unusable(label, error))?;
    }
    Ok(roots)
}

/// Parses PEM certificates. Fails if there is none.
fn read_certificates(pem: &[u8], label: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(pem)
        .collect::<Result<_, _>>()
        .map_err(|error| unusable(label, error))?;
    if certificates.is_empty() {
        return Err(unusable(label, "no PEM certificate found"));
    }
    Ok(certificates)
}

fn unusable(label: &str, problem: impl ToString) -> Error {
    Error::Unusable { label: label.to_owned(), problem: problem.to_string() }
}

struct Watcher {
    identity: Identity,
    modification_times: Vec<Option<SystemTime>>,
}

impl Watcher {
    async fn run(mut self, interval: Duration) {
        let mut ticks = tokio::time::interval(interval);
        loop {
            ticks.tick().await;
            self.poll();
        }
    }

    fn poll(&mut self) {
        let sources = &self.identity.0.sources;
        let now = sources.modification_times();
        if now == self.modification_times {
            return;
        }
        match self.identity.reload() {
            Ok(reloaded) => {
                self.modification_times = now;
                tracing::info!(?reloaded, files = ?sources.paths(), "reloaded TLS files");
            }
            // Keep the old times, so that the next poll retries: files are often replaced one at a
            // time.
            Err(error) => {
                tracing::warn!(%error, "TLS files changed but are invalid, keeping the old ones")
            }
        }
    }
}
