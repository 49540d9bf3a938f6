//! Derived clients that act for other callers or collect warnings. They share the original's
//! connections.

use std::sync::{Arc, Mutex, PoisonError};

use boss_proto::{
    ids::Uid,
    v1::{self, create_token_request::Subject},
};
use http::{Extensions, HeaderValue};

use crate::{
    Client, Error, budget::RetryBudget, client::ClientState, credentials::CallerCredential,
};

/// The prefix of service account user names, before `NAMESPACE:NAME`.
const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";
/// Warnings beyond these are dropped until the collected ones are taken.
const WARNINGS_MAX: usize = 256;

/// A caller whose requests are forwarded to a server in this process.
#[derive(Clone, Default)]
pub struct Caller {
    /// The unmodified `Authorization` header, which the server verifies.
    pub authorization: Option<HeaderValue>,
    /// Extensions for each request that describe the caller's connection, such as its address and
    /// certificate.
    pub extensions: Extensions,
}

/// The warnings collected from one client's requests.
#[derive(Debug, Clone, Default)]
pub struct Warnings(Arc<Mutex<Vec<String>>>);

impl Warnings {
    /// Removes and returns the collected warnings, in order and without duplicates.
    #[must_use]
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn add(&self, warning: &str) {
        let mut warnings = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // A retried request receives its warnings again.
        if warnings.len() < WARNINGS_MAX && !warnings.iter().any(|collected| collected == warning) {
            warnings.push(warning.to_owned());
        }
    }
}

impl Client {
    /// A client that authenticates with this bearer token.
    ///
    /// # Errors
    /// Fails if the token is empty or is not a valid header value.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: &boss_client::Client, token: &str) -> Result<(), boss_client::Error> {
    /// use boss_proto::v1::Pod;
    ///
    /// // Shares the connections of `client`, and has only the permissions of the token.
    /// let tenant = client.with_token(token)?;
    /// let pods = tenant.api::<Pod>("team-a").list().await?;
    /// println!("{} pods", pods.items.len());
    /// # Ok(()) }
    /// ```
    pub fn with_token(&self, token: &str) -> Result<Self, Error> {
        Ok(self.with_credential(self.shared().credential.with_token(token)?))
    }

    /// Returns a client that acts for another caller. It is meant for [`Client::in_process`]: over
    /// the network the extensions are lost, and a caller without a token would get this client's
    /// certificate.
    #[must_use]
    pub fn for_caller(&self, caller: Caller) -> Self {
        self.with_credential(self.shared().credential.for_caller(caller))
    }

    /// A client that acts as another user, with a token that the cluster issues for it with the default lifetime. That needs the
    /// permission to `impersonate` the user and each group; for `system:serviceaccount:NAMESPACE:NAME`, whose groups are fixed, the
    /// permission to create its tokens.
    pub async fn impersonate(&self, user: &str, groups: &[String]) -> Result<Self, Error> {
        let account =
            user.strip_prefix(SERVICE_ACCOUNT_PREFIX).and_then(|account| account.split_once(':'));
        let subject = match account {
            Some((namespace, name)) if groups.is_empty() => {
                Subject::ServiceAccount(v1::TokenServiceAccount {
                    namespace: namespace.to_owned(),
                    name: name.to_owned(),
                    ..Default::default()
                })
            }
            _ => Subject::User(v1::TokenUser { name: user.to_owned(), groups: groups.to_vec() }),
        };
        let request = v1::CreateTokenRequest { subject: Some(subject), ..Default::default() };
        self.with_token(&self.create_token(request).await?.token)
    }

    /// Returns a client that collects its warnings, including those of failed requests, instead of
    /// passing them to [`Config::on_warning`](crate::Config::on_warning). Create one for each
    /// request whose warnings must be kept separate.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: &boss_client::Client, object: boss_proto::v1::Object) -> Result<(), boss_client::Error> {
    /// let (client, warnings) = client.collect_warnings();
    /// let created = client.create(object).await;
    /// for warning in warnings.take() {
    ///     eprintln!("warning: {warning}");
    /// }
    /// created?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn collect_warnings(&self) -> (Self, Warnings) {
        let warnings = Warnings::default();
        let collector = warnings.clone();
        let shared = ClientState {
            on_warning: Some(Arc::new(move |warning: &str| collector.add(warning))),
            ..self.shared().clone()
        };
        (Self::new(shared, self.deadlines()), warnings)
    }

    /// Like [`Client::collect_warnings`], but the warnings are also passed to
    /// [`Config::on_warning`](crate::Config::on_warning).
    #[must_use]
    pub fn copy_warnings(&self) -> (Self, Warnings) {
        let warnings = Warnings::default();
        let (collector, original) = (warnings.clone(), self.shared().on_warning.clone());
        let on_warning = move |warning: &str| {
            collector.add(warning);
            original.iter().for_each(|original| original(warning));
        };
        let shared =
            ClientState { on_warning: Some(Arc::new(on_warning)), ..self.shared().clone() };
        (Self::new(shared, self.deadlines()), warnings)
    }

    /// Returns a client whose requests continue a trace, including those of its sandboxes.
    /// `traceparent` is a W3C trace context; an invalid one is ignored.
    #[must_use]
    pub fn with_traceparent(&self, traceparent: &str) -> Self {
        let mut shared = self.shared().clone();
        shared.credential.trace = boss_trace::TraceContext::parse(traceparent);
        Self::new(shared, self.deadlines())
    }

    /// Returns a client whose pod requests apply only to the pod with this uid.
    pub(crate) fn with_pod_uid(&self, uid: &Uid) -> Self {
        let credential = self.shared().credential.with_pod_uid(uid);
        Self::new(ClientState { credential, ..self.shared().clone() }, self.deadlines())
    }

    /// Returns a client with another credential, and none of the state learned under this one.
    fn with_credential(&self, credential: CallerCredential) -> Self {
        let state = self.shared();
        let is_in_process = state.local_revision.is_some();
        let retries = if is_in_process { RetryBudget::empty() } else { RetryBudget::default() };
        let shared = ClientState {
            servers: Arc::clone(&state.servers),
            clock: Arc::clone(&state.clock),
            all_servers_failed: Arc::clone(&state.all_servers_failed),
            credential,
            retries: Arc::new(retries),
            last_revision: Arc::default(),
            on_warning: state.on_warning.clone(),
            local_revision: state.local_revision.clone(),
        };
        Self::new(shared, self.deadlines())
    }
}
