//! Signs an event and posts it to a webhook's URL.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    sync::Arc,
    time::Duration,
};

use base64::{
    Engine,
    engine::general_purpose::{STANDARD, STANDARD_NO_PAD},
};
use boss_compat::e2b_events;
use boss_proto::{
    ids::Uid,
    key::Key,
    kind::Kind,
    lifecycle::{self, Format, SECRET_KEY, SECRET_TYPE},
    object::Resource,
    v1::{LifecycleEvent, LifecycleWebhookSpec, NetworkPolicy, ObjectMeta, Secret},
};
use boss_proxy::{
    Socket,
    upstream::{Trust, connect_tls},
};
use boss_server_access::audit::truncate;
use boss_server_objects::webhook_url::Target;
use bytes::Bytes;
use http::{StatusCode, header::RETRY_AFTER, response::Parts};
use ring::{digest, hmac};
use serde_json::json;
use tokio::sync::{Mutex, Semaphore, watch};

use super::{
    Dispatcher,
    egress::{self, Resolved},
    pacing::{Receiver, parse_retry_after},
};

/// The number of concurrent requests to one webhook.
const REQUESTS_MAX: usize = 16;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The number of those that may be retries, so that new events do not wait behind failing ones.
const RETRIES_MAX: usize = 8;
const GONE: &str = "the receiver responded with 410 Gone: change the webhook to send again";
/// The time after which the host's next address is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the result of a DNS lookup is used.
const LOOKUP_LIFETIME: Duration = Duration::from_secs(10);
/// The size limit of an error, which may quote the receiver's certificate.
const MESSAGE_BYTES_MAX: usize = 512;

pub(super) struct Sender {
    dispatcher: Arc<Dispatcher>,
    metadata: ObjectMeta,
    spec: LifecycleWebhookSpec,
    requests: Semaphore,
    retries: Semaphore,
    receiver: watch::Sender<Receiver>,
    /// The host's addresses, and the time until which they are used.
    lookup: Mutex<(Vec<Resolved>, Duration)>,
}

impl Sender {
    pub(super) fn new(
        dispatcher: Arc<Dispatcher>,
        metadata: ObjectMeta,
        spec: LifecycleWebhookSpec,
    ) -> Self {
        let requests = Semaphore::new(REQUESTS_MAX);
        Self {
            dispatcher,
            metadata,
            spec,
            requests,
            retries: Semaphore::new(RETRIES_MAX),
            receiver: watch::Sender::default(),
            lookup: Mutex::default(),
        }
    }

    fn is_e2b(&self) -> bool {
        self.spec.format == Format::E2b.as_str()
    }

    /// Whether the webhook has subscribed to the event's type.
    pub(super) fn wants(&self, event: &LifecycleEvent) -> bool {
        let name = if self.is_e2b() { e2b_events::type_of(event) } else { Some(&*event.r#type) };
        let types = &self.spec.types;
        name.is_some_and(|name| types.is_empty() || types.iter().any(|wanted| wanted == name))
    }

    /// Returns the number of events that the receiver has accepted.
    pub(super) fn accepted(&self) -> u64 {
        self.receiver.borrow().accepted
    }

    /// Makes one attempt. The error never quotes the secret, an address or the response's body.
    pub(super) async fn send(&self, event: &LifecycleEvent) -> Result<(), String> {
        let clock = &self.dispatcher.log.0.clock;
        let _permit = self.requests.acquire().await;
        loop {
            let Receiver { paused_until, is_gone, .. } = *self.receiver.borrow();
            match paused_until.checked_sub(clock.monotonic()) {
                // A change of the webhook starts a new worker.
                _ if is_gone => std::future::pending().await,
                Some(pause) if !pause.is_zero() => tokio::time::sleep(pause).await,
                _ => break,
            }
        }
        let (problem, retry_after) = match self.attempt(event).await {
            Ok(head) if head.status.is_success() => {
                self.receiver.send_modify(Receiver::record_success);
                return Ok(());
            }
            Ok(head) if head.status == StatusCode::GONE => {
                self.receiver.send_modify(|receiver| receiver.is_gone = true);
                (GONE.to_owned(), None)
            }
            Ok(Parts { status, headers, .. }) => {
                let text = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok());
                let retry_after =
                    text.and_then(|text| parse_retry_after(text, clock.unix_millis()));
                (format!("the response has status {status}"), retry_after)
            }
            Err(problem) => (problem, None),
        };
        let (now, retry_after) = (clock.monotonic(), retry_after.unwrap_or_default());
        self.receiver.send_modify(|receiver| receiver.record_failure(now, retry_after));
        Err(if self.receiver.borrow().is_gone { GONE.to_owned() } else { problem })
    }

    /// Like [`Self::send`], for an event that has failed before. Another failure is followed by a
    /// pause, which ends when the receiver accepts any event.
    pub(super) async fn retry(&self, event: &LifecycleEvent) -> Result<(), String> {
        let _permit = self.retries.acquire().await;
        let result = self.send(event).await;
        if result.is_err() {
            let (mut receiver, accepted) = (self.receiver.subscribe(), self.accepted());
            let pause = receiver.borrow().retry_pause(self.dispatcher.log.0.clock.monotonic());
            let recovered = receiver.wait_for(|receiver| receiver.accepted > accepted);
            let _ = tokio::time::timeout(pause, recovered).await;
        }
        result
    }

    async fn attempt(&self, event: &LifecycleEvent) -> Result<Parts, String> {
        let target = Target::parse(&self.spec.url)?;
        // Outside the timeout: an abandoned lookup would keep its thread.
        let addresses = self.allowed_addresses(&target).await?;
        tokio::time::timeout(REQUEST_TIMEOUT, Box::pin(self.post(event, &target, &addresses)))
            .await
            .unwrap_or_else(|_| Err(format!("no response within {REQUEST_TIMEOUT:?}")))
            .map_err(|problem| truncate(problem, MESSAGE_BYTES_MAX))
    }

    async fn post(
        &self,
        event: &LifecycleEvent,
        target: &Target,
        addresses: &[SocketAddr],
    ) -> Result<Parts, String> {
        let payload = if self.is_e2b() {
            e2b_events::payload(event)
        } else {
            let data = serde_json::to_value(event).map_err(|error| error.to_string())?;
            let name = format!("sandbox.{}", event.r#type.to_ascii_lowercase());
            json!({ "type": name, "timestamp": data["time"], "data": data })
        };
        let body = payload.to_string();
        let headers = self.headers(lifecycle::event_id(event), &body)?;
        // A connection is reused only while the webhook and its allowed addresses are unchanged.
        let key = format!("{} {} {addresses:?}", self.metadata.uid, self.metadata.resource_version);
        let connect = Box::pin(self.connect(target, addresses));
        self.dispatcher.http.notify(key, &target.url, &headers, body.into(), connect).await
    }

    fn headers(&self, id: String, body: &str) -> Result<Vec<(&'static str, String)>, String> {
        let secret = self.secret()?;
        let seconds = self.dispatcher.log.0.clock.unix_millis() / 1_000;
        // The libraries of Standard Webhooks take a secret in this form.
        let encoded = str::from_utf8(&secret).ok().and_then(|text| text.strip_prefix("whsec_"));
        let decoded = encoded.map(|key| STANDARD_NO_PAD.decode(key.trim_end_matches(['=', '\n'])));
        let key = decoded.and_then(Result::ok).unwrap_or_else(|| secret.to_vec());
        let key = hmac::Key::new(hmac::HMAC_SHA256, &key);
        let signature = hmac::sign(&key, format!("{id}.{seconds}.{body}").as_bytes());
        let mut headers = vec![
            ("user-agent", "boss-server".to_owned()),
            ("webhook-id", id),
            ("webhook-timestamp", seconds.to_string()),
            ("webhook-signature", format!("v1,{}", STANDARD.encode(signature))),
        ];
        if self.is_e2b() {
            let hash = digest::digest(&digest::SHA256, &[&secret[..], body.as_bytes()].concat());
            headers.extend([
                ("e2b-webhook-id", self.metadata.name.clone()),
                ("e2b-delivery-id", Uid::random().to_string()),
                ("e2b-signature-version", "v1".to_owned()),
                ("e2b-signature", STANDARD_NO_PAD.encode(hash)),
            ]);
        }
        Ok(headers)
    }

    fn secret(&self) -> Result<Bytes, String> {
        let name = &self.spec.secret_name;
        let missing = || {
            format!("create the Secret {name:?} with type {SECRET_TYPE} and the key {SECRET_KEY:?}")
        };
        let view = self.dispatcher.raft.view();
        let record = view.get(&Key::new(Kind::Secret, &*self.metadata.namespace, &**name));
        let sealed = record.and_then(|record| Secret::from_object(&record.object));
        let sealed = sealed.filter(|secret| secret.r#type == SECRET_TYPE).ok_or_else(missing)?;
        let mut secret = self.dispatcher.sealer.open(sealed).map_err(|error| error.to_string())?;
        secret.data.remove(SECRET_KEY).filter(|value| !value.is_empty()).ok_or_else(missing)
    }

    async fn allowed_addresses(&self, target: &Target) -> Result<Vec<SocketAddr>, String> {
        let mut resolved = self.resolve(target).await;
        resolved.retain(|found| egress::list_allows(&self.dispatcher.egress, &target.host, *found));
        if resolved.is_empty() {
            // One message for both cases, so that a tenant cannot probe for internal names.
            return Err(
                "the host has no address that lifecycle.webhook_egress in server.toml allows"
                    .to_owned(),
            );
        }
        let view = self.dispatcher.raft.view();
        resolved.retain(|found| {
            let policies = view
                .list(Kind::NetworkPolicy, Some(&self.metadata.namespace))
                .filter_map(|record| NetworkPolicy::from_object(&record.object)?.spec.as_ref());
            egress::policies_allow(policies, &self.metadata.labels, found.address)
        });
        if resolved.is_empty() {
            return Err("the NetworkPolicies of the namespace deny egress to the host".to_owned());
        }
        Ok(resolved.iter().map(|found| found.address).collect())
    }

    async fn resolve(&self, target: &Target) -> Vec<Resolved> {
        let clock = &self.dispatcher.log.0.clock;
        let mut lookup = self.lookup.lock().await;
        if clock.monotonic() >= lookup.1 {
            let found = tokio::net::lookup_host((target.host.clone(), target.port)).await;
            let classify = |address| Resolved { address, is_local: is_local(address) };
            let resolved = found.into_iter().flatten().map(classify).collect();
            *lookup = (resolved, clock.monotonic() + LOOKUP_LIFETIME);
        }
        lookup.0.clone()
    }

    /// Connects to a checked address, never to the name, which could resolve differently now.
    async fn connect(
        &self,
        target: &Target,
        addresses: &[SocketAddr],
    ) -> Result<Box<dyn Socket>, String> {
        let mut problem = "timed out".to_owned();
        for address in addresses {
            let ip = address.ip().to_string();
            let connecting = self.dispatcher.network.connect(&ip, address.port());
            match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
                Ok(Ok(socket)) if target.is_tls => {
                    let trust = Trust::Bundle(&self.spec.ca_bundle);
                    return connect_tls(Box::new(socket), &target.host, trust, None).await;
                }
                Ok(Ok(socket)) => return Ok(Box::new(socket)),
                Ok(Err(error)) => problem = error.to_string(),
                Err(_) => {}
            }
        }
        Err(format!("failed to connect: {problem}"))
    }
}

/// Whether the route to the address starts at that address. Connecting a UDP socket sends nothing.
fn is_local(address: SocketAddr) -> bool {
    let ip = address.ip().to_canonical();
    let any: IpAddr =
        if ip.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let source = UdpSocket::bind((any, 0)).and_then(|socket| {
        socket.connect((ip, address.port()))?;
        socket.local_addr()
    });
    source.is_ok_and(|source| source.ip() == ip)
}
