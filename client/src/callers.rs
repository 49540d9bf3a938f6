//! Clones of a client for other callers, and for calls whose warnings are wanted. They share its connections.

use std::sync::{Arc, Mutex, PoisonError};

use boss_proto::{
    ids::Uid,
    v1::{self, create_token_request::Subject},
};
use http::{Extensions, HeaderValue};

use crate::{Client, Error, budget::RetryBudget, client::Shared, credentials::Shown};

/// Start of the user names of service accounts, before `NAMESPACE:NAME`.
const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";
/// Warnings beyond these are dropped until the collected ones are taken.
const WARNINGS_MAX: usize = 256;

/// Somebody whose requests are passed on to a server in this process.
#[derive(Clone, Default)]
pub struct Caller {
    /// The `Authorization` header as it came: the server judges it.
    pub authorization: Option<HeaderValue>,
    /// Put into each request: what the server knows of the caller's connection, such as its address and certificate.
    pub extensions: Extensions,
}

/// The warnings of one client's calls.
#[derive(Debug, Clone, Default)]
pub struct Warnings(Arc<Mutex<Vec<String>>>);

impl Warnings {
    /// Those since the last time, in order, each once.
    #[must_use]
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn add(&self, warning: &str) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // A call that is retried gets its warnings again.
        if all.len() < WARNINGS_MAX && !all.iter().any(|known| known == warning) {
            all.push(warning.to_owned());
        }
    }
}

impl Client {
    /// A client that authenticates with this bearer token.
    ///
    /// # Errors
    /// When the token is empty or cannot stand in a header.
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
        Ok(self.showing(self.shared().shown.with_token(token)?))
    }

    /// A client that calls as somebody else. It is meant for [`Client::in_process`]: over the network the extensions go nowhere,
    /// and a caller without a token would get this client's certificate.
    #[must_use]
    pub fn for_caller(&self, caller: Caller) -> Self {
        self.showing(self.shared().shown.for_caller(caller))
    }

    /// A client that acts as another user, with a token that the cluster issues for it with the default lifetime. That needs the
    /// permission to `impersonate` the user and each group; for `system:serviceaccount:NAMESPACE:NAME`, whose groups are fixed, the
    /// permission to create its tokens.
    pub async fn impersonate(&self, user: &str, groups: &[String]) -> Result<Self, Error> {
        let account = user.strip_prefix(SERVICE_ACCOUNT_PREFIX).and_then(|it| it.split_once(':'));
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

    /// The same client, whose warnings are collected instead of going to [`Config::on_warning`](crate::Config::on_warning), also
    /// those of calls that fail. Make one for each call whose warnings must be told from those of others.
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
        let shared = Shared {
            on_warning: Some(Arc::new(move |warning: &str| collector.add(warning))),
            ..self.shared().clone()
        };
        (Self::new(shared, self.deadlines()), warnings)
    }

    /// The same client, whose calls about a pod mean the one with this uid.
    pub(crate) fn about_pod(&self, uid: &Uid) -> Self {
        let shown = self.shared().shown.about_pod(uid);
        Self::new(Shared { shown, ..self.shared().clone() }, self.deadlines())
    }

    /// With another credential, and nothing that was learnt under this one.
    fn showing(&self, shown: Shown) -> Self {
        let own = self.shared();
        let is_in_process = own.local_revision.is_some();
        let retries = if is_in_process { RetryBudget::empty() } else { RetryBudget::default() };
        let shared = Shared {
            servers: Arc::clone(&own.servers),
            clock: Arc::clone(&own.clock),
            trouble: Arc::clone(&own.trouble),
            shown,
            retries: Arc::new(retries),
            seen: Arc::default(),
            on_warning: own.on_warning.clone(),
            local_revision: own.local_revision.clone(),
        };
        Self::new(shared, self.deadlines())
    }
}
