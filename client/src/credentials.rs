//! The credential that a client presents on each request and connection, and its reloading.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use boss_base::tls::{Error as TlsError, Identity, PemSource, PemSources, Reloaded};
use boss_proto::{POD_UID_HEADER, ids::Uid};
use boss_trace::TraceContext;
use http::{Extensions, HeaderMap, header::AUTHORIZATION};
use tonic::{
    Request,
    metadata::{Ascii, MetadataMap, MetadataValue},
};

use crate::{Caller, Config, Credentials, Error, Source};

/// A bearer token as an `authorization` header value.
pub(crate) type TokenHeader = MetadataValue<Ascii>;

/// The caller's credential, with the sources from which it can be reloaded.
#[derive(Clone, Default)]
pub(crate) struct CallerCredential {
    /// The TLS identity. `None` for an in-process client, which has no TLS.
    identity: Option<Identity>,
    token: Option<Arc<Token>>,
    /// Information about the caller's connection, for an in-process server.
    extensions: Extensions,
    /// Restricts pod requests to the pod with this uid.
    pod_uid: Option<MetadataValue<Ascii>>,
    /// The parent of requests from tasks that have no trace context of their own.
    pub(crate) trace: Option<TraceContext>,
}

struct Token {
    /// `None` for a token forwarded on behalf of another caller, which cannot be reloaded.
    source: Option<Source>,
    header: ArcSwapOption<TokenHeader>,
}

impl CallerCredential {
    pub(crate) fn load(config: &Config) -> Result<(Self, Identity), Error> {
        let identity = load_identity(config).map_err(|error| tls_config_error(&error))?;
        let token = match &config.credentials {
            Credentials::Token(source) => Some(Arc::new(Token::load(source.clone())?)),
            Credentials::Anonymous | Credentials::Certificate { .. } => None,
        };
        Ok((Self { identity: Some(identity.clone()), token, ..Self::default() }, identity))
    }

    /// Returns a credential with this token and the same TLS identity.
    pub(crate) fn with_token(&self, token: &str) -> Result<Self, Error> {
        let token = Token::load(Source::Inline(token.to_owned()))?;
        Ok(Self { token: Some(Arc::new(token)), ..self.clone() })
    }

    /// Returns another caller's credential, which keeps only the TLS identity.
    pub(crate) fn for_caller(&self, caller: Caller) -> Self {
        let token = caller.authorization.and_then(|mut header| {
            header.set_sensitive(true);
            let headers =
                MetadataMap::from_headers(HeaderMap::from_iter([(AUTHORIZATION, header)]));
            let header = ArcSwapOption::from_pointee(headers.get("authorization")?.clone());
            Some(Arc::new(Token { source: None, header }))
        });
        let identity = self.identity.clone();
        Self { identity, token, extensions: caller.extensions, pod_uid: None, trace: None }
    }

    /// Returns the same credential, restricted to one pod.
    pub(crate) fn with_pod_uid(&self, uid: &Uid) -> Self {
        // A uid that is not a valid header value matches no pod.
        let uid = uid.as_str().parse().unwrap_or(MetadataValue::from_static("-"));
        Self { pod_uid: Some(uid), ..self.clone() }
    }

    pub(crate) fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    /// Adds the credential to a request, and returns the token that was used, if any.
    pub(crate) fn sign<T>(&self, request: &mut Request<T>) -> Option<Arc<TokenHeader>> {
        request.extensions_mut().extend(self.extensions.clone());
        if let Some(uid) = &self.pod_uid {
            request.metadata_mut().insert(POD_UID_HEADER, uid.clone());
        }
        if let Some(context) = TraceContext::current().or(self.trace)
            && let Ok(traceparent) = context.to_string().parse::<MetadataValue<Ascii>>()
        {
            request.metadata_mut().insert(boss_trace::HEADER, traceparent);
        }
        let header = self.token.as_ref()?.header.load_full()?;
        request.metadata_mut().insert("authorization", TokenHeader::clone(&header));
        Some(header)
    }

    /// Reloads the token, and returns whether it differs from the rejected one. Another request may
    /// have just reloaded it.
    pub(crate) fn renew(&self, rejected: Option<&TokenHeader>) -> bool {
        self.token.as_ref().is_some_and(|token| token.renew(rejected))
    }

    /// Returns a counter that increases whenever the TLS files are reloaded with changes.
    pub(crate) fn generation(&self) -> u64 {
        self.identity.as_ref().map_or(0, |identity| *identity.changes().borrow())
    }

    /// Reloads the certificate and the CA bundle after a trust failure. Returns whether they are
    /// newer than `failed_generation`. Another request may have just reloaded them.
    pub(crate) fn reload_after_trust_failure(&self, failed_generation: u64) -> bool {
        self.reload().unwrap_or(false) || self.generation() != failed_generation
    }

    pub(crate) fn reload(&self) -> Result<bool, Error> {
        let Some(identity) = &self.identity else { return Ok(false) };
        let reloaded = identity.reload().map_err(|error| tls_config_error(&error))?;
        Ok(reloaded == Reloaded::Changed)
    }
}

impl Token {
    fn load(source: Source) -> Result<Self, Error> {
        let header = ArcSwapOption::from_pointee(read_header(&source)?);
        Ok(Self { source: Some(source), header })
    }

    fn renew(&self, rejected: Option<&TokenHeader>) -> bool {
        if let Some(Ok(header)) = self.source.as_ref().map(read_header) {
            self.header.store(Some(Arc::new(header)));
        }
        self.header.load_full().as_deref() != rejected
    }
}

fn read_header(source: &Source) -> Result<TokenHeader, Error> {
    let token = source.read()?;
    let token = token.trim();
    if token.is_empty() {
        return Err(Error::config(format!("the token ({source:?}) is empty")));
    }
    let mut header: TokenHeader = format!("Bearer {token}").parse().map_err(|_| {
        Error::config(format!("the token ({source:?}) contains invalid characters"))
    })?;
    header.set_sensitive(true);
    Ok(header)
}

/// Loads the TLS identity. Files are reloaded at run time even for a client that authenticates with
/// a token.
fn load_identity(config: &Config) -> Result<Identity, TlsError> {
    let key_pair = match &config.credentials {
        Credentials::Anonymous | Credentials::Token(_) => None,
        Credentials::Certificate { certificate, key } => {
            Some((PemSource::File(certificate.clone()), PemSource::File(key.clone())))
        }
    };
    let ca = match &config.ca {
        Source::File(path) => PemSource::File(path.clone()),
        Source::Inline(pem) => PemSource::Memory(pem.clone().into_bytes()),
    };
    Identity::open(PemSources { own: key_pair, ca })
}

fn tls_config_error(error: &TlsError) -> Error {
    Error::config(match std::error::Error::source(error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    })
}
