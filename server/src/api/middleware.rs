//! Stands before every service: finds the door of the method that was dispatched and lets through whom it lets
//! through, in turn. What passes carries its identity with it.

mod audit_calls;
mod authorize;
mod call_metrics;
mod credential_expiry;
mod life;
mod message_size;
mod request_body;
mod stale_state;
mod stream_limits;
mod unauthenticated;
mod unread_answers;

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use boss_base::{cached, clock::Clock, tls::PeerInfo};
use boss_proto::{
    ids::{ClusterId, ServerId},
    limits::{POD_CONNECTIONS_PER_CALLER_MAX, STREAMS_PER_SUBJECT_MAX, WATCHES_PER_SUBJECT_MAX},
};
use http::{Extensions, HeaderMap, Request};

pub(super) use self::audit_calls::code_word;
pub use self::{authorize::Authorized, life::Now, stale_state::CatchUp};
use self::{
    call_metrics::Calls,
    life::Lives,
    request_body::Messages,
    stale_state::StaleState,
    stream_limits::{HEALTH, PORT_FORWARD, Place, Places, has_many_messages},
    unauthenticated::UnauthenticatedCalls,
    unread_answers::{Answers, Room},
};
use super::permissions::{self, Door, Pace};
use crate::error::Error;
use crate::{
    audit::Audit,
    auth::{self, Authenticator, Ends, Identity, Method, Principal, Role},
    flow_control::{FlowControl, Line, Purpose},
    metric_definitions as metric,
    pki::standing::Standing,
};

/// Which listener the calls come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// For clients and nodes.
    Clients,
    /// For the other servers.
    Servers,
}

/// The server that calls, on the listener for servers: what its certificate says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CallingServer(pub ServerId);

/// Whether a server may call with these headers: its certificate may still be good when it has no place any more.
pub type MayCall = Arc<dyn Fn(ServerId, &HeaderMap) -> Result<(), Error> + Send + Sync>;

/// Lets only calls reach a service whose callers are known and may make them.
#[derive(Clone)]
pub struct AuthorizeLayer {
    side: Side,
    authenticator: Authenticator,
    clock: Arc<dyn Clock>,
    flow_control: FlowControl,
    watches: Places,
    streams: Places,
    /// Apart from other streams, and above the limit of connections, which has an error of its own.
    port_forwards: Places,
    /// Of questions for the health, which anybody may ask: by address.
    health: Places,
    calls: Calls,
    messages: Messages,
    answers: Answers,
    newcomers: UnauthenticatedCalls,
    may_call: Option<MayCall>,
    ends: Ends,
    stale_state: StaleState,
    standing: Standing,
    lives: Lives,
    audit: Audit,
}

/// A call that may go on.
struct Admitted {
    method: &'static str,
    /// Where its message waits if it has one only: without it the call gets no place.
    messages: Option<Messages>,
    /// What it waits for, and under whose name.
    waits: Option<(Line, Arc<Identity>, Purpose)>,
    /// Among whom it needs a place, if it comes from somebody who is nobody yet.
    newcomers: Option<UnauthenticatedCalls>,
    /// Where its answer needs room until it is sent, if it may be a large one.
    unread: Option<Room>,
    /// Its place, if its answer may last.
    lasting: Option<Place>,
    /// What ends the answer; only where that may take long.
    until: Option<Until>,
}

/// What ends an answer that lasts.
enum Until {
    /// That this server may serve nobody any more.
    Server,
    /// That, or the end of the caller's credential.
    Credential(Arc<Identity>),
}

impl Admitted {
    fn at_once(method: &'static str) -> Self {
        Self {
            method,
            messages: None,
            waits: None,
            newcomers: None,
            unread: None,
            lasting: None,
            until: None,
        }
    }
}

impl AuthorizeLayer {
    /// For one listener.
    #[must_use]
    pub fn new(
        side: Side,
        authenticator: Authenticator,
        flow_control: FlowControl,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            side,
            authenticator,
            clock,
            flow_control,
            watches: Places::new("watches", WATCHES_PER_SUBJECT_MAX),
            streams: Places::new("streams", STREAMS_PER_SUBJECT_MAX),
            port_forwards: Places::new("port forwards", 2 * POD_CONNECTIONS_PER_CALLER_MAX),
            health: Places::within("calls for its health", HEALTH),
            calls: Calls::new(),
            messages: Messages::new(),
            answers: Answers::new(),
            newcomers: UnauthenticatedCalls::new(),
            may_call: None,
            ends: Ends::default(),
            stale_state: StaleState::none(),
            standing: Standing::default(),
            lives: Lives::default(),
            audit: Audit::default(),
        }
    }

    /// The same, cutting streams when it is told there that their credentials end.
    #[must_use]
    pub fn cutting(self, ends: Ends) -> Self {
        Self { ends, ..self }
    }

    /// The same, asking for what the cluster knows before it refuses what only this server does not know.
    #[must_use]
    pub fn catching_up(self, catch_up: CatchUp) -> Self {
        Self { stale_state: StaleState::from(catch_up), ..self }
    }

    /// The same, serving nobody while this server may not speak for the cluster.
    #[must_use]
    pub(crate) fn standing(self, standing: Standing) -> Self {
        Self { standing, ..self }
    }

    /// The same, telling which life of the cluster answers, and refusing those who know a newer one.
    #[must_use]
    pub fn living(self, cluster_id: ClusterId, now: Now) -> Self {
        Self { lives: Lives::of(cluster_id, now), ..self }
    }

    /// The same, closed to servers that may not call.
    #[must_use]
    pub fn asking(self, may_call: MayCall) -> Self {
        Self { may_call: Some(may_call), ..self }
    }

    /// The same, keeping what is refused and read.
    #[must_use]
    pub fn auditing(self, audit: Audit) -> Self {
        Self { audit, ..self }
    }

    /// Lets the call through, with the caller in its extensions, or says why not.
    fn admit<B>(&self, request: &mut Request<B>) -> Result<Admitted, Error> {
        message_size::check_headers(request.headers())?;
        match self.side {
            Side::Clients => self.admit_client(request),
            Side::Servers => self.admit_server(request),
        }
    }

    /// Nothing may happen that could not be kept, if that is what was configured.
    fn audit_allows(&self) -> Result<(), Error> {
        match self.audit.blocks() {
            Some(problem) if self.side == Side::Clients => Err(Error::Exhausted(problem)),
            _ => Ok(()),
        }
    }

    fn admit_client<B>(&self, request: &mut Request<B>) -> Result<Admitted, Error> {
        let found = permissions::door(request.uri().path());
        let messages = Some(self.messages.clone());
        if let Some((method, Door::Open)) = found {
            let lasting = Some(self.health.open(&source(request.extensions()).to_string())?);
            return Ok(Admitted { messages, lasting, ..Admitted::at_once(method) });
        }
        self.standing.check()?;
        if let Some((method, Door::Secret)) = found {
            let newcomers = Some(self.newcomers.clone());
            return Ok(Admitted { messages, newcomers, ..Admitted::at_once(method) });
        }
        let identity = self
            .authenticator
            .identify(request.headers(), request.extensions().get::<PeerInfo>())?;
        // Before anything is refused: the audit says who it was.
        request.extensions_mut().insert(identity.clone());
        self.authenticator.check_counts(&identity)?;
        self.lives.check(request.headers())?;
        if let Some(scope) = &identity.scope
            && (scope.port.is_some() || !permissions::takes_sandbox_tokens(request.uri().path()))
        {
            return Err(Error::Forbidden(
                "a sandbox token allows only its pod's commands, files and ports, and a link only HTTP requests".to_owned(),
            ));
        }
        match found {
            None | Some((_, Door::Server)) => {
                return Err(Error::Unimplemented(format!(
                    "there is no method {}",
                    request.uri().path()
                )));
            }
            // Its rights are those of the control plane itself, and nobody asks here whether it is still a member.
            Some(_) if matches!(identity.role, Role::Server(_)) => {
                return Err(Error::Forbidden(
                    "a server speaks to other servers only, on their port for peers".to_owned(),
                ));
            }
            Some((_, Door::Agent)) if identity.node().is_none() => {
                return Err(Error::Forbidden("only the agent of a node may do that".to_owned()));
            }
            Some((_, Door::Holder))
                if identity.role != Role::User || identity.method != Method::Certificate =>
            {
                return Err(Error::Forbidden(
                    "only a user with a client certificate may do that".to_owned(),
                ));
            }
            Some((method, _)) => {
                auth::node_authorizer::check_call(&identity, method).map_err(Error::Forbidden)?
            }
        }
        let method = found.map_or("", |(method, _)| method);
        // An agent's session outlives its certificate if the node has another one: it asks by itself.
        let until = permissions::is_stream(method).then(|| match found {
            Some((_, Door::Agent)) => Until::Server,
            _ => Until::Credential(identity.clone()),
        });
        let messages = messages.filter(|_| !has_many_messages(method));
        let unread = self.answers.room_for(method, &identity.uid);
        Ok(Admitted { until, messages, unread, ..self.pace(method, &identity)? })
    }

    fn pace(&self, method: &'static str, identity: &Arc<Identity>) -> Result<Admitted, Error> {
        let waits = |line: &Line, purpose| Some((line.clone(), identity.clone(), purpose));
        let admitted = Admitted::at_once(method);
        Ok(match permissions::pace(method) {
            Pace::Write => {
                Admitted { waits: waits(&self.flow_control.writes, Purpose::Other), ..admitted }
            }
            Pace::Delete => {
                Admitted { waits: waits(&self.flow_control.writes, Purpose::Delete), ..admitted }
            }
            Pace::Read => {
                Admitted { waits: waits(&self.flow_control.reads, Purpose::Other), ..admitted }
            }
            Pace::Watch => Admitted { lasting: Some(self.open_watch(identity)?), ..admitted },
            Pace::Free if method == PORT_FORWARD => {
                Admitted { lasting: Some(self.port_forwards.open(&identity.uid)?), ..admitted }
            }
            // It may come without a message, and stay.
            Pace::Free if has_many_messages(method) => {
                Admitted { lasting: Some(self.streams.open(&identity.uid)?), ..admitted }
            }
            Pace::Free => admitted,
        })
    }

    fn open_watch(&self, identity: &Identity) -> Result<Place, Error> {
        let place = self.watches.open(&identity.uid);
        if place.is_err() {
            cached!(counter metric::WATCHES_REFUSED).increment(1);
        }
        place
    }

    /// Resolves when the answer has to end.
    fn end_of(&self, until: Until) -> credential_expiry::End {
        let ends = self.ends.clone();
        let authenticator = self.authenticator.clone();
        let standing = self.standing.clone();
        Box::pin(async move {
            match until {
                Until::Server => standing.until_lost().await,
                Until::Credential(identity) => tokio::select! {
                    error = ends.wait(&authenticator, &identity) => error.into(),
                    error = standing.until_lost() => error,
                },
            }
        })
    }

    fn admit_server<B>(&self, request: &mut Request<B>) -> Result<Admitted, Error> {
        let certificate =
            request.extensions().get::<PeerInfo>().and_then(|peer| peer.certificate.clone());
        let certificate = certificate.ok_or(auth::Error::Missing)?;
        let principal = Principal::of(&certificate, self.authenticator.cluster_id())
            .map_err(auth::Error::Certificate)?;
        let Role::Server(id) = principal.role else {
            return Err(Error::Forbidden("only servers of the cluster may speak here".to_owned()));
        };
        let Some((method, Door::Server)) = permissions::door(request.uri().path()) else {
            return Err(Error::Unimplemented(format!(
                "there is no method {}",
                request.uri().path()
            )));
        };
        self.authenticator.check_server(&certificate)?;
        // The consensus service says it in a way that the removed server heeds: it ends.
        if !permissions::is_consensus(method)
            && let Some(may_call) = &self.may_call
        {
            may_call(id, request.headers())?;
        }
        request.extensions_mut().insert(CallingServer(id));
        Ok(Admitted::at_once(method))
    }
}

/// The address that a call comes from, in one form; that of nobody where no connection is.
fn source(call: &Extensions) -> IpAddr {
    call.get::<PeerInfo>()
        .map_or(Ipv4Addr::UNSPECIFIED.into(), |peer| peer.remote.ip().to_canonical())
}
